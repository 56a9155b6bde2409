//! The settings that a member reports to `gravenctl doctor`. Any user may read them, so none contains a secret or a path.

use features::backup::Risk;
use server_base::admin_api::gravenpb::{MemberDetails, Setting};

use crate::config::{AuthTokens, AutoCompaction, Config};

/// The details that do not change while the member runs.
pub(super) fn fixed_details(config: &Config) -> MemberDetails {
    let directories = config.storage.wal_dir.iter().cloned().chain([config.storage.data_dir.join("member")]);
    let mut risks = directories.filter_map(|directory| Risk::of(&directory, &directory).ok().flatten());
    let ports = config.clients.listeners.iter().filter_map(|listener| listener.url.rsplit_once(':'));
    MemberDetails {
        settings: compared_settings(config),
        forces_new_cluster: config.cluster.force_new,
        temporary_file_system: risks.find(|risk| *risk != Risk::Data).map_or("", Risk::name).to_owned(),
        client_ports: ports.filter_map(|(_, port)| Some(format!(":{}", port.parse::<u16>().ok()?))).collect(),
        ..MemberDetails::default()
    }
}

/// Members of different releases compare these texts, so their form must not change.
fn compared_settings(config: &Config) -> Vec<Setting> {
    let Config { auth, clients, cluster, membership, .. } = config;
    let retention = match config.auto_compaction {
        AutoCompaction::Off => "0".to_owned(),
        AutoCompaction::Periodic(period) => format!("{}s", period.as_secs_f64()),
        AutoCompaction::Revisions(count) => format!("{count} revisions"),
    };
    let tokens = match &auth.tokens {
        AuthTokens::Jwt(options) => format!("jwt with {}", options.sign_method),
        AuthTokens::Simple => "simple".to_owned(),
        AuthTokens::None => "none".to_owned(),
    };
    let presence = |is_set| if is_set { "set" } else { "not set" }.to_owned();
    let mut settings = vec![
        ("heartbeat-interval", cluster.heartbeat.as_millis().to_string()),
        ("election-timeout", cluster.election.as_millis().to_string()),
        ("max-request-bytes", clients.max_request_bytes.to_string()),
        ("max-txn-ops", clients.max_txn_ops.to_string()),
        ("watch-progress-notify-interval", format!("{}s", clients.progress_interval.as_secs_f64())),
        ("auto-compaction-retention", retention),
        ("auto-compaction-before-quota", config.compact_before_quota.to_string()),
        ("auth-token", tokens),
        ("auth-token-ttl", auth.token_ttl.as_secs().to_string()),
        ("client-cert-auth", config.client_tls.settings.callers.is_some().to_string()),
        ("peer-client-cert-auth", config.peer_tls.settings.callers.is_some().to_string()),
        ("max-learners", membership.max_learners.to_string()),
        ("strict-reconfig-check", membership.strict_reconfig_check.to_string()),
        ("backup-url", presence(config.backup.is_some())),
    ];
    settings.extend(
        config.backup.as_ref().map(|backup| ("backup-key-file", presence(backup.key_file.is_some()))),
    );
    settings.into_iter().map(|(flag, value)| Setting { flag: flag.to_owned(), value }).collect()
}
