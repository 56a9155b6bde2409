//! The configuration as two values: structs that programs may construct, which therefore cannot get new fields, and
//! `StartOptions` with the settings that they lack. Together they convert to a `MemberConfig`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use threads::CoreCount;

use crate::config::{AuditSettings, AutoJoinFlags};
use crate::*;

/// Defines a struct with fields of the same names as `$current`'s, and the conversions in both directions.
macro_rules! area {
    (
        #[deprecated(note = $note:literal)] $name:ident for $current:ident { $($field:ident: $type:ty),* $(,)? }
        renamed { $($old:ident => $new:ident: $old_type:ty),* }
        from $options:ident { $($added:ident: $value:expr),* $(,)? }
    ) => {
        #[deprecated(note = $note)]
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $name { $(pub $field: $type,)* $(pub $old: $old_type,)* }

        impl $name {
            fn of(current: $current) -> $name { $name { $($field: current.$field,)* $($old: current.$new,)* } }

            fn current(self, $options: StartOptions) -> $current {
                $current { $($field: self.$field,)* $($new: self.$old,)* $($added: $value,)* }
            }
        }
    };
}

area! {
    #[deprecated(note = "use `ClientConfig`")] Clients for ClientConfig {
        listeners: Vec<Listener>, http_listeners: Vec<Listener>, metrics_listeners: Vec<Listener>,
        advertise_urls: Vec<String>, max_txn_ops: usize, max_request_bytes: usize, max_concurrent_streams: u32,
        keepalive_min_time: Duration, keepalive_interval: Option<Duration>, keepalive_timeout: Option<Duration>,
        progress_interval: Duration, loops: usize,
    }
    renamed { browsers => http: HttpOptions }
    from options {
        console: options.console,
        has_forced_loops: options.has_forced_loops,
        response_memory_bytes: options.response_memory_bytes,
        count_requests: !options.skip_request_counts,
    }
}

area! {
    #[deprecated(note = "use `ClusterConfig`")] Cluster for ClusterConfig {
        listeners: Vec<Listener>, peer_urls: Vec<String>, bootstrap: Bootstrap, heartbeat: Duration, election: Duration,
        catch_up_entries: u64, advance_first_election: bool, read_timeout: Duration, write_timeout: Duration,
        bind_ids: bool, initial_corrupt_check: bool, local_address: Option<IpAddr>, force_new: bool,
    }
    renamed {}
    from options {
        allow_outdated_etcd: options.allow_outdated_etcd,
        has_reported_version: options.has_reported_version,
        auto_join: options.auto_join.cloned().unwrap_or_default(),
    }
}

area! {
    #[deprecated(note = "use `StorageConfig`")] Storage for StorageConfig {
        data_dir: PathBuf, wal_dir: Option<PathBuf>, snapshot_count: u64, quota_bytes: i64, quota_is_default: bool,
        wal_method: String, segment_bytes: u64, checkpoint_bytes: usize, lock_memory: bool, auto_defragment: bool,
        scrub_interval: Option<Duration>, disk_stall_warning: Option<Duration>,
    }
    renamed {}
    from options {
        adopt_etcd_data: options.adopt_etcd_data,
        // The program may have set the field, so it keeps its value when the memory changes.
        checkpoint_bytes_is_default: false,
        compression: state::compression::Compression::of_flags(!options.skip_compression, options.uncompressed_prefixes.unwrap_or("")),
    }
}

impl Clients {
    pub fn all_listeners(&self) -> Vec<Listener> {
        self.clone().current(StartOptions::default()).all_listeners()
    }
}

impl Cluster {
    pub fn request_timeout(&self) -> Duration {
        self.clone().current(StartOptions::default()).request_timeout()
    }
}

#[deprecated(note = "use `MemberConfig`")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub name: String,
    pub auth: Auth,
    pub clients: Clients,
    pub cluster: Cluster,
    pub membership: ClusterOptions,
    pub client_tls: Tls,
    pub peer_tls: Tls,
    pub storage: Storage,
    pub backup: Option<Backup>,
    pub auto_compaction: AutoCompaction,
    pub logging: Logging,
    pub slow: SlowThresholds,
    pub traces: Option<spans::Options>,
    pub extensive_metrics: bool,
    pub reuse_port: bool,
    pub gates: Vec<FeatureGate>,
    pub notices: Vec<String>,
    pub remarks: Vec<ConfigNote>,
}

impl Config {
    pub fn from_flags(flags: &Flags) -> Result<Config, ConfigError> {
        let MemberConfig {
            name,
            auth,
            clients,
            cluster,
            membership,
            client_tls,
            peer_tls,
            storage,
            backup,
            auto_compaction,
            logging,
            slow,
            traces,
            extensive_metrics,
            reuse_port,
            gates,
            warnings,
            notes,
            ..
        } = MemberConfig::from_flags(flags)?;
        Ok(Config {
            clients: Clients::of(clients),
            cluster: Cluster::of(cluster),
            storage: Storage::of(storage),
            notices: warnings,
            remarks: notes,
            name,
            auth,
            membership,
            client_tls,
            peer_tls,
            backup,
            auto_compaction,
            logging,
            slow,
            traces,
            extensive_metrics,
            reuse_port,
            gates,
        })
    }

    pub(super) fn current(&self, options: StartOptions) -> MemberConfig {
        let Config {
            name,
            auth,
            clients,
            cluster,
            membership,
            client_tls,
            peer_tls,
            storage,
            backup,
            auto_compaction,
            logging,
            slow,
            traces,
            extensive_metrics,
            reuse_port,
            gates,
            notices,
            remarks,
        } = self.clone();
        MemberConfig {
            clients: clients.current(options),
            cluster: cluster.current(options),
            storage: storage.current(options),
            root_password: options.root_password.cloned(),
            users_file: options.users_file.map(PathBuf::from),
            warnings: notices,
            notes: remarks,
            compact_before_quota: options.compact_before_quota,
            witness: Default::default(),
            cores: options.cores.unwrap_or_else(CoreCount::detected),
            is_replica: options.is_replica,
            audit: options.audit.cloned(),
            name,
            auth,
            membership,
            client_tls,
            peer_tls,
            backup,
            auto_compaction,
            logging,
            slow,
            traces,
            extensive_metrics,
            reuse_port,
            gates,
        }
    }
}

#[deprecated(note = "`MemberConfig` has these settings")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StartOptions {
    pub allow_outdated_etcd: bool,
    pub adopt_etcd_data: bool,
    pub has_reported_version: bool,
    pub console: bool,
    pub response_memory_bytes: u64,
    pub skip_request_counts: bool,
    skip_compression: bool,
    compact_before_quota: bool,
    is_replica: bool,
    has_forced_loops: bool,
    cores: Option<CoreCount>,
    // The struct is `Copy`, so these live as long as the process.
    auto_join: Option<&'static AutoJoinFlags>,
    users_file: Option<&'static str>,
    root_password: Option<&'static crate::config::RootPassword>,
    uncompressed_prefixes: Option<&'static str>,
    audit: Option<&'static AuditSettings>,
}

impl StartOptions {
    pub fn from_flags(flags: &Flags) -> StartOptions {
        let auto_join =
            Some(AutoJoinFlags::from_flags(flags)).filter(|given| *given != AutoJoinFlags::default());
        StartOptions {
            allow_outdated_etcd: flags.bool("allow-outdated-etcd"),
            adopt_etcd_data: flags.bool("adopt-etcd-data"),
            has_reported_version: flags.is_given("reported-version"),
            console: flags.bool("console"),
            response_memory_bytes: flags.uint("response-memory-bytes"),
            skip_request_counts: !flags.bool("count-requests"),
            skip_compression: !flags.bool("compression"),
            compact_before_quota: flags.bool("auto-compaction-before-quota"),
            is_replica: flags.bool("replica"),
            cores: flags.cores(),
            audit: AuditSettings::from_flags(flags).ok().flatten().map(|given| &*Box::leak(Box::new(given))),
            has_forced_loops: flags.uint("loops") > 0,
            uncompressed_prefixes: flags
                .nonempty_text("uncompressed-prefixes")
                .map(|list| &*list.to_owned().leak()),
            auto_join: auto_join.map(|given| &*Box::leak(Box::new(given))),
            root_password: flags.root_password.clone().map(|given| &*Box::leak(Box::new(given))),
            users_file: flags.nonempty_text("users-file").map(|path| &*path.to_owned().leak()),
        }
    }
}

impl Server {
    #[deprecated(note = "use `Server::open`")]
    pub fn start(config: &Config) -> anyhow::Result<Server> {
        Server::start_with(config, StartOptions::default())
    }

    #[deprecated(note = "use `Server::open`")]
    pub fn start_with(config: &Config, options: StartOptions) -> anyhow::Result<Server> {
        Server::open(&config.current(options))
    }
}

#[deprecated(note = "only the program `graven` needs this")]
pub fn log_settings(flags: &Flags, config: &Config) {
    run::log_settings(flags, &config.current(StartOptions::default()))
}

#[deprecated(note = "only the program `graven` needs this")]
pub fn allow_repair(config: &Config) {
    run::allow_repair(&config.current(StartOptions::default()))
}

#[deprecated(note = "only the program `graven` needs this")]
pub fn is_failed_start_fatal(config: &Config, error: &str) -> bool {
    run::is_failed_start_fatal(&config.current(StartOptions::default()), error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(line: &str) -> Flags {
        match Flags::parse(line.split_whitespace().map(str::to_owned), []).unwrap() {
            Parsed::Run(flags) => flags,
            Parsed::Help => panic!("unexpected --help"),
        }
    }

    #[test]
    fn the_two_values_convert_to_the_configuration_of_the_same_flags() {
        let lines = [
            "",
            "--allow-outdated-etcd",
            "--adopt-etcd-data",
            "--reported-version 3.6.0",
            "--console",
            "--auto-join",
            "--founding-record f",
            "--statefulset s",
            "--users-file u",
            "--response-memory-bytes 33554432",
            "--count-requests=false",
            "--cors http://a:1 --snapshot-count 7 --election-timeout 900",
            "--compression=false",
            "--uncompressed-prefixes /a/,/b/",
            "--auto-compaction-before-quota",
            "--cores 7",
            "--loops 3",
            "--audit-log-path a",
            "--root-password-file p",
        ];
        for line in lines {
            let flags = flags(line);
            let converted = Config::from_flags(&flags).unwrap().current(StartOptions::from_flags(&flags));
            let mut expected = MemberConfig::from_flags(&flags).unwrap();
            expected.storage.checkpoint_bytes_is_default = false;
            assert_eq!(converted, expected, "{line}");
        }
    }

    #[test]
    fn default_options_are_the_defaults_of_the_flags() {
        assert_eq!(StartOptions::default(), StartOptions::from_flags(&flags("")));
    }
}
