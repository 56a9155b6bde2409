//! etcd's log lines about a start. Start scripts wait for them, and support tools read the settings from them.

use base::files::Contents;
use base::text;
use base::threads::CoreCount;
use replication::Identity;
use tracing::info;

use super::has_log;
use crate::config::{AutoCompaction, Config, Flags, Listener, MemberSource, Tls};
use crate::version::ETCD_VERSION;

/// A list as a field value. The logger reads bytes as JSON.
fn list<'a>(items: impl IntoIterator<Item = &'a str>) -> Vec<u8> {
    serde_json::Value::from_iter(items).to_string().into_bytes()
}

fn advertised(urls: &[String]) -> Vec<u8> {
    list(urls.iter().map(String::as_str))
}

fn listening(listeners: &[Listener]) -> Vec<u8> {
    list(listeners.iter().map(|listener| listener.url.as_str()))
}

/// Logs `starting an etcd server` with the settings, and the lines that precede it. No secret is logged.
pub fn log_settings(flags: &Flags, config: &Config) {
    let Config { clients, cluster, storage, .. } = config;
    let (data_dir, member_initialized) = (storage.data_dir.display(), has_log(config));
    match member_initialized {
        true => info!(%data_dir, dir_type = "member", "server has already been initialized"),
        false => info!(%data_dir, dir_type = "empty", "Initialize and start etcd server"),
    }
    let (peer_urls, client_urls) = (listening(&cluster.listeners), listening(&clients.listeners));
    info!(listen_peer_urls = &peer_urls[..], "configuring peer listeners");
    info!(listen_client_urls = &client_urls[..], "configuring client listeners");

    let go = |duration: std::time::Duration| {
        text::format_duration(duration.as_nanos().try_into().unwrap_or(i64::MAX))
    };
    let duration = |name| go(flags.duration(name));
    let without_passwords = |name| net::discovery::redact_passwords(flags.text(name));
    let retention = match config.auto_compaction {
        AutoCompaction::Off => text::format_duration(0),
        AutoCompaction::Periodic(period) => go(period),
        // etcd stores this number as a duration too.
        AutoCompaction::Revisions(count) => text::format_duration(count),
    };
    // As in etcd, the bootstrap settings are empty if they are ignored.
    let (initial_cluster, token) = match &cluster.bootstrap.source {
        _ if member_initialized => (String::new(), ""),
        MemberSource::Listed(Ok(listed)) => (listed.to_string(), cluster.bootstrap.token.as_str()),
        _ => (String::new(), cluster.bootstrap.token.as_str()),
    };
    info!(
        etcd_version = ETCD_VERSION,
        graven_version = env!("CARGO_PKG_VERSION"),
        go_os = std::env::consts::OS,
        go_arch = crate::architectures::arch_name(),
        max_cpu_set = config.cores.get(),
        max_cpu_available = CoreCount::detected().get(),
        member_initialized,
        name = config.name,
        %data_dir,
        wal_dir = flags.text("wal-dir"),
        wal_dir_dedicated = flags.text("wal-dir"),
        member_dir = %base::files::member(&storage.data_dir).display(),
        force_new_cluster = cluster.force_new,
        heartbeat_interval = go(cluster.heartbeat),
        election_timeout = go(cluster.election),
        initial_election_tick_advance = cluster.advance_first_election,
        snapshot_count = storage.snapshot_count,
        max_wals = flags.uint("max-wals"),
        max_snapshots = flags.uint("max-snapshots"),
        snapshot_catchup_entries = cluster.catch_up_entries,
        initial_advertise_peer_urls = &advertised(&cluster.peer_urls)[..],
        listen_peer_urls = &peer_urls[..],
        advertise_client_urls = &advertised(&clients.advertise_urls)[..],
        listen_client_urls = &client_urls[..],
        listen_metrics_urls = &listening(&clients.metrics_listeners)[..],
        local_address = cluster.local_address.map(|address| address.to_string()).unwrap_or_default(),
        cors = &list(without_passwords("cors").split_terminator(','))[..],
        host_whitelist = &list(flags.text("host-whitelist").split(','))[..],
        initial_cluster,
        initial_cluster_state = flags.text("initial-cluster-state"),
        initial_cluster_token = token,
        quota_backend_bytes = storage.quota_bytes,
        max_request_bytes = clients.max_request_bytes,
        max_concurrent_streams = clients.max_concurrent_streams,
        pre_vote = true,
        feature_gates = flags.text("feature-gates"),
        initial_corrupt_check = cluster.initial_corrupt_check,
        corrupt_check_time_interval = duration("corrupt-check-time"),
        compact_check_time_interval = duration("compact-hash-check-time"),
        auto_compaction_mode = flags.text("auto-compaction-mode"),
        auto_compaction_retention = retention,
        auto_compaction_interval = retention,
        discovery_token = flags.text("discovery-token"),
        discovery_endpoints = without_passwords("discovery-endpoints"),
        discovery_dial_timeout = duration("discovery-dial-timeout"),
        discovery_request_timeout = duration("discovery-request-timeout"),
        discovery_keepalive_time = duration("discovery-keepalive-time"),
        discovery_keepalive_timeout = duration("discovery-keepalive-timeout"),
        discovery_insecure_transport = flags.bool("discovery-insecure-transport"),
        discovery_insecure_skip_tls_verify = flags.bool("discovery-insecure-skip-tls-verify"),
        discovery_cert = flags.text("discovery-cert"),
        discovery_key = flags.text("discovery-key"),
        discovery_cacert = flags.text("discovery-cacert"),
        // The flag may end with the password.
        discovery_user = flags.text("discovery-user").split(':').next(),
        downgrade_check_interval = duration("downgrade-check-time"),
        max_learners = config.membership.max_learners,
        v2_deprecation = "write-only",
        "starting an etcd server"
    );
}

/// `is_restart` says whether the log existed before this start.
pub(super) fn local_member(config: &Config, identity: Identity, is_restart: bool, is_forced: bool) {
    let (cluster_id, local_member_id) =
        (format!("{:x}", identity.cluster_id), format!("{:x}", identity.member_id));
    let message = match (is_restart, is_forced) {
        (false, _) => "starting local member",
        (true, false) => "restarting local member",
        (true, true) => "forcing restart member",
    };
    info!(cluster_id, local_member_id, "{message}");
    info!(
        local_member_id,
        local_server_version = config.membership.version,
        cluster_id,
        "starting etcd server"
    );
}

pub(super) fn now_serving(config: &Config, member_id: u64) {
    let Config { clients, cluster, .. } = config;
    info!(
        local_member_id = format!("{member_id:x}"),
        initial_advertise_peer_urls = &advertised(&cluster.peer_urls)[..],
        listen_peer_urls = &listening(&cluster.listeners)[..],
        advertise_client_urls = &advertised(&clients.advertise_urls)[..],
        listen_client_urls = &listening(&clients.listeners)[..],
        listen_metrics_urls = &listening(&clients.metrics_listeners)[..],
        "now serving peer/client/metrics"
    );
}

pub(super) fn published(config: &Config, identity: Identity) {
    let (name, urls) = (&config.name, config.clients.advertise_urls.join(" "));
    info!(
        local_member_id = format!("{:x}", identity.member_id),
        local_member_attributes = format!("{{Name:{name} ClientURLs:[{urls}]}}"),
        cluster_id = format!("{:x}", identity.cluster_id),
        publish_timeout = ?config.cluster.request_timeout(),
        "published local member to cluster through raft"
    );
}

/// Whether a failed start is logged at level `fatal`, as etcd logs every one.
///
/// Some start scripts read that level as "this member has left the cluster", and delete the data directory. So it is
/// used only if there is no data to lose, or if `error` is a missing certificate or key, where etcd stops too. A directory
/// that is etcd's, newer, corrupt or in use is reported at level `error`.
pub fn is_failed_start_fatal(config: &Config, error: &str) -> bool {
    let lacks_file = |tls: &Tls| {
        let files = [&tls.settings.certificate, &tls.settings.key];
        tls.made.is_none()
            && !tls.is_empty()
            && files.iter().any(|file| error.contains(&format!("open {}: no such file", file.display())))
    };
    match Contents::of(&config.storage.data_dir, config.storage.wal_dir.as_deref()) {
        Ok(Contents::Vacant) if !has_log(config) => true,
        Ok(Contents::Member { .. }) => lacks_file(&config.client_tls) || lacks_file(&config.peer_tls),
        _ => false,
    }
}
