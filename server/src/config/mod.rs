//! A member's configuration: the flags, validated and converted to typed values by area. To add a flag, list it in
//! `flag_table.rs` and read it in the file of its area.
//!
//! ```text
//!  arguments, environment or file ──> Flags ──> clients, cluster, tls, storage, logging, feature gates ──> Config
//! ```
//!
//! All validation happens before any socket or file is touched, except the configuration file. Errors in flags that
//! matter only to a new member are deferred until it is known to be new: see `bootstrap.rs`.

mod auth;
mod backup;
mod bitnami;
mod bootstrap;
mod clients;
mod cluster;
mod command_line;
mod default_dir;
mod embedded;
mod environment;
mod file;
pub mod flag_table;
mod former_flags;
mod gates;
mod http;
mod logging;
mod restrictions;
mod storage;
mod tls;
mod urls;
mod values;

use std::path::PathBuf;
use std::time::Duration;

use base::text;
use base::threads::CoreCount;
use state::cluster::ClusterOptions;
use tracing::{info, warn};

pub(crate) use auth::{Auth, AuthTokens, JwtOptions, RootPassword};
pub(crate) use backup::Backup;
pub(crate) use bootstrap::{InitialCluster, InitialMember, MemberSource};
pub(crate) use clients::Clients;
pub(crate) use cluster::{AutoJoinSettings, Cluster, FoundingRecordLocation, reported_version};
pub use command_line::{FlagError, Flags, Parsed, SHADOWED, help};
pub(crate) use embedded::EmbeddedFlags;
pub(crate) use gates::FeatureGate;
pub(crate) use http::{HttpOptions, redacted_command_line};
pub(crate) use logging::{AuditSettings, Rotation, SlowThresholds};
pub use logging::{LogFormat, LogOutput, Logging};
pub(crate) use state::compaction::AutoCompaction;
pub(crate) use storage::Storage;
pub(crate) use tls::Tls;
pub(crate) use urls::{Address, Listener, Security};

/// An invalid flag value. The text names the flag, as etcd's does.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct ConfigError {
    text: String,
    exit_code: u8,
}

impl ConfigError {
    /// An error with the exit code 1.
    pub fn new(text: impl Into<String>) -> ConfigError {
        ConfigError { text: text.into(), exit_code: 1 }
    }

    /// The exit code for this error.
    pub fn exit_code(&self) -> u8 {
        self.exit_code
    }
}

fn reject<T>(text: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError::new(text))
}

/// A member's complete configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The member's name.
    pub name: String,
    /// Selects the write mode, and sizes the thread pools.
    pub(crate) cores: CoreCount,
    /// Authentication settings.
    pub auth: Auth,
    /// The file of users that the member creates when it starts.
    pub users_file: Option<PathBuf>,
    pub(crate) root_password: Option<RootPassword>,
    /// Settings for serving clients.
    pub clients: Clients,
    /// Settings for peers and raft timing.
    pub cluster: Cluster,
    /// Settings for membership changes and corruption checks.
    pub membership: ClusterOptions,
    /// `--replica`.
    pub(crate) is_replica: bool,
    /// TLS for client listeners.
    pub client_tls: Tls,
    /// TLS for peer listeners.
    pub peer_tls: Tls,
    /// Storage settings.
    pub storage: Storage,
    /// The continuous backup, if there is one.
    pub backup: Option<Backup>,
    /// The credentials for the store of a witness.
    pub witness: features::witness::Credentials,
    /// How much history is kept.
    pub auto_compaction: AutoCompaction,
    /// Whether the oldest history is compacted when the quota is nearly used up.
    pub compact_before_quota: bool,
    /// Logging settings.
    pub logging: Logging,
    pub(crate) audit: Option<AuditSettings>,
    /// Thresholds for slow-request warnings.
    pub slow: SlowThresholds,
    /// The trace exporter, if tracing is on.
    pub traces: Option<net::spans::Options>,
    /// `--metrics extensive`.
    pub extensive_metrics: bool,
    /// SO_REUSEPORT on listeners.
    pub reuse_port: bool,
    /// Every feature gate.
    pub gates: Vec<FeatureGate>,
    /// Warnings to log once logging has started.
    pub warnings: Vec<String>,
    /// Other messages to log then.
    pub notes: Vec<ConfigNote>,
}

const DEFAULT_NAME_WARNING: &str = "the server is using default name; --name sets another";

impl Config {
    /// Validates the flags and converts them.
    pub fn from_flags(flags: &Flags) -> Result<Config, ConfigError> {
        let mut warnings = flags.warnings.clone();
        let logging = Logging::from_flags(flags)?;
        let name = flags.text("name").to_owned();
        if name == "default" {
            warnings.push(DEFAULT_NAME_WARNING.to_owned());
        }
        let cores = cores(flags)?;
        let clients = Clients::from_flags(flags, cores, &mut warnings)?;
        let auth = Auth::from_flags(flags, &mut warnings)?;
        let gates = gates::parse(flags.text("feature-gates")).expect("validated during parsing");
        let cluster = Cluster::from_flags(flags, &gates)?;
        let storage = Storage::from_flags(flags, &name, clients.max_request_bytes, &mut warnings)?;
        let auto_compaction = storage::auto_compaction(flags)?;
        reject_meaningless_values(flags)?;
        let client_tls = Tls::of_clients(flags, &storage.data_dir, &clients)?;
        let peer_tls = Tls::of_peers(flags, &storage.data_dir, &cluster.listeners)?;
        let traces = logging::traces(flags, &mut warnings)?;
        gates::check(&gates)?;
        warnings.extend(gates::warnings(&gates));
        let reuse_port = flags.bool("socket-reuse-port");
        Ok(Config {
            name,
            cores,
            auth,
            users_file: flags.path("users-file"),
            root_password: flags.root_password.clone(),
            clients,
            membership: cluster::membership(flags, &gates, cluster.election)?,
            is_replica: cluster::is_replica(flags)?,
            cluster,
            client_tls,
            peer_tls,
            backup: Backup::from_flags(flags, &storage.data_dir, state::memory::bytes())?,
            witness: cluster::witness_credentials(flags)?,
            storage,
            auto_compaction,
            compact_before_quota: flags.bool("auto-compaction-before-quota"),
            logging,
            audit: AuditSettings::from_flags(flags)?,
            slow: SlowThresholds::from_flags(flags),
            traces,
            extensive_metrics: flags.text("metrics") == "extensive",
            reuse_port,
            gates,
            warnings,
            notes: flags.notes.clone(),
        })
    }

    /// Logs the notes and warnings about the flags. Call it once logging has started.
    pub fn log_notes(&self) {
        self.notes.iter().for_each(ConfigNote::log);
        for warning in &self.warnings {
            match warning.as_str() {
                DEFAULT_NAME_WARNING => tracing::warn!(name: "routine", "{warning}"),
                _ => tracing::warn!("{warning}"),
            }
        }
    }
}

fn reject_meaningless_values(flags: &Flags) -> Result<(), ConfigError> {
    if flags.text("discovery-fallback") == "proxy" {
        return reject("v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"");
    }
    let text = flags.text("compact-hash-check-time");
    match text::parse_duration(text.as_bytes()) {
        Ok(nanoseconds @ ..=0) => reject(format!(
            "--compact-hash-check-time must be >0 (set to {})",
            text::format_duration(nanoseconds)
        )),
        _ => Ok(()),
    }
}

fn at_least_one(flags: &Flags, name: &str) -> Result<usize, ConfigError> {
    match usize::try_from(flags.uint(name)) {
        Ok(0) => reject(format!("--{name} must be >0 (set to 0)")),
        Ok(n) => Ok(n),
        Err(_) => reject(format!("--{name} is too large")),
    }
}

fn nonzero(duration: Duration) -> Option<Duration> {
    (duration != Duration::ZERO).then_some(duration)
}

/// The number of cores: `--cores`, or else `GOMAXPROCS`, or else the machine's.
fn cores(flags: &Flags) -> Result<CoreCount, ConfigError> {
    if flags.is_given("cores") {
        at_least_one(flags, "cores")?;
    }
    Ok(flags.cores().unwrap_or_else(CoreCount::detected))
}

impl Flags {
    /// The count that replaces the machine's, if any.
    pub(crate) fn cores(&self) -> Option<CoreCount> {
        CoreCount::new(usize::try_from(self.uint("cores")).unwrap_or(usize::MAX)).or(self.go_max_procs)
    }

    fn read_go_max_procs(&mut self, environment: &[(String, String)]) {
        let variable = environment.iter().find(|(name, _)| name == CoreCount::VARIABLE);
        self.go_max_procs = variable.and_then(|(_, value)| CoreCount::from_variable(value));
    }
}

/// A message about the sources of settings, to log once logging has started. It has etcd's text, where etcd has one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigNote {
    /// An obsolete flag that is ignored.
    IgnoredFlag(String),
    /// `ETCD_VERSION`, which sets no flag.
    SpecialVariable { key: String, value: String },
    /// `NAME=value` of an unknown `ETCD_` variable.
    UnknownVariable(String),
    /// A variable that set a flag.
    UsedVariable { name: String, value: String },
    /// The configuration file in use.
    File(PathBuf),
    /// Flags and variables that are ignored because of that file.
    BesideFile(String),
    /// An unknown key in the file.
    UnknownKey {
        path: PathBuf,
        line: usize,
        /// The key, prefixed by its sections.
        key: String,
    },
    /// A warning about a flag that is deprecated or has no effect.
    Deprecated(&'static str),
}

impl ConfigNote {
    /// Logs the message.
    pub fn log(&self) {
        match self {
            ConfigNote::IgnoredFlag(flag_name) => warn!(flag_name, "flag is no longer supported - ignoring"),
            ConfigNote::SpecialVariable { key, value } => {
                warn!(key, value, "cannot set special environment variable");
            }
            ConfigNote::UnknownVariable(environment_variable) => {
                warn!(environment_variable, "unrecognized environment variable");
            }
            ConfigNote::UsedVariable { name, value } => {
                info!(
                    variable_name = name,
                    variable_value = value,
                    "recognized and used environment variable"
                );
            }
            ConfigNote::File(path) => info!(
                path = %path.display(),
                "loaded server configuration, other configuration command line flags and environment variables will be ignored if provided"
            ),
            ConfigNote::BesideFile(names) => {
                warn!(ignored = names, "settings beside the configuration file are ignored")
            }
            ConfigNote::UnknownKey { path, line, key } => {
                warn!(path = %path.display(), line, key, "unrecognized key in the configuration file");
            }
            ConfigNote::Deprecated(text) => warn!("{text}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(line: &str) -> Result<Config, ConfigError> {
        let words = line.split_whitespace().map(str::to_owned);
        match Flags::parse(words, []).expect("the flags themselves are fine") {
            Parsed::Run(flags) => Config::from_flags(&flags),
            Parsed::Help => panic!("unexpected --help"),
        }
    }

    fn rejection(line: &str) -> String {
        match Flags::parse(line.split_whitespace().map(str::to_owned), []) {
            Ok(_) => initial(line).unwrap_err().to_string(),
            Err(error) => error.to_string(),
        }
    }

    fn initial(line: &str) -> Result<Vec<InitialMember>, ConfigError> {
        match config(line)?.cluster.bootstrap.source {
            MemberSource::Listed(members) => Ok(members?.0),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_gate_has_peers_dialed_from_the_first_routable_address() {
        let local = |urls: &str, gate: bool| {
            let line =
                format!("--initial-advertise-peer-urls {urls} --feature-gates SetMemberLocalAddr={gate}");
            config(&line).unwrap().cluster.local_address.map(|address| address.to_string())
        };
        let unfit = "http://0.0.0.0:1,http://127.0.0.1:1,http://localhost:1";
        let all = format!("{unfit},http://192.0.2.1:1,http://192.0.2.2:1");
        assert_eq!(local(&all, true).as_deref(), Some("192.0.2.1"));
        assert_eq!(local(&all, false), None);
        assert_eq!(local(unfit, true), None);
    }

    #[test]
    fn defaults_are_etcds() {
        let c = config("").unwrap();
        assert_eq!(c.storage.data_dir, PathBuf::from("default.graven"));
        assert_eq!(c.clients.listeners[0].address.to_string(), "127.0.0.1:2379");
        assert_eq!(c.cluster.listeners[0].address.to_string(), "127.0.0.1:2380");
        assert_eq!(c.storage.quota_bytes, 2_147_483_648);
        assert_eq!(initial("").unwrap()[0].peer_urls, ["http://localhost:2380"]);
        assert_eq!((c.cluster.heartbeat.as_millis(), c.cluster.election.as_millis()), (100, 1000));
        assert_eq!(
            (c.storage.auto_defragment, c.storage.scrub_interval, c.storage.disk_stall_warning),
            (true, Some(Duration::from_secs(24 * 3600)), Some(Duration::from_millis(100)))
        );
        let off =
            config("--auto-defragment=false --scrub-interval 0 --disk-stall-warning 0").unwrap().storage;
        assert_eq!((off.auto_defragment, off.scrub_interval, off.disk_stall_warning), (false, None, None));
        assert_eq!(c.storage.segment_bytes, crate::limits::SEGMENT_BYTES);
    }

    #[test]
    fn the_default_segment_fits_the_largest_request() {
        for (given, effective) in [(32 << 20, 32 << 20), (1 << 30, 63 << 20)] {
            let c = config(&format!("--max-request-bytes {given}")).unwrap();
            assert_eq!(c.clients.max_request_bytes, effective);
            assert_eq!(c.storage.segment_bytes, 2 * (effective as u64 + (64 << 10)));
            assert_eq!(
                c.warnings.iter().any(|it| it.contains("more than can be stored")),
                given != effective
            );
        }
    }

    #[test]
    fn the_default_cluster_uses_the_member_name() {
        let line = "--name a --initial-advertise-peer-urls http://10.0.0.1:2380";
        let members = initial(line).unwrap();
        assert_eq!(
            members,
            [InitialMember { name: "a".into(), peer_urls: vec!["http://10.0.0.1:2380".into()] }]
        );
        assert_eq!(config(line).unwrap().storage.data_dir, PathBuf::from("a.graven"));
    }

    #[test]
    fn bootstrap_flags_do_not_matter_to_a_member_that_exists() {
        let line = "--initial-cluster nonsense";
        assert!(config(line).is_ok() && initial(line).is_err());
    }

    #[test]
    fn the_password_for_discovery_is_never_shown() {
        let words =
            ["--discovery-token=t", "--discovery-endpoints=127.0.0.1:1", "--discovery-user='u:planted'"];
        let environment = [("ETCD_DISCOVERY_PASSWORD".to_owned(), "planted".to_owned())];
        let Ok(Parsed::Run(flags)) = Flags::parse(words.map(str::to_owned), environment) else {
            panic!("rejected")
        };
        let Config { warnings, notes, .. } = Config::from_flags(&flags).unwrap();
        assert!(!format!("{warnings:?}{notes:?}").contains("planted"));
    }

    #[test]
    fn urls_are_read_as_etcd_reads_them() {
        let line = "--advertise-client-urls HTTP://h:1 --listen-client-urls";
        for (url, address) in [
            ("HTTP://127.0.0.1:1", "127.0.0.1:1"),
            ("http://[::1]:1", "[::1]:1"),
            ("http://localhost:0", "127.0.0.1:0"),
            ("http://127.0.0.1:1/", "127.0.0.1:1"),
        ] {
            let clients = config(&format!("{line} {url}")).unwrap().clients;
            assert_eq!(clients.listeners[0].address.to_string(), address, "{url}");
            assert_eq!(clients.advertise_urls, ["http://h:1"]);
        }
    }

    #[test]
    fn listeners_for_http_and_metrics_are_none_by_default() {
        let clients = config("--listen-metrics-urls= --listen-peer-urls=").unwrap().clients;
        assert_eq!((clients.http_listeners, clients.metrics_listeners), (vec![], vec![]));
        let line = "--listen-client-http-urls http://127.0.0.1:1 --listen-metrics-urls http://127.0.0.1:2";
        let clients = config(line).unwrap().clients;
        assert_eq!(clients.http_listeners[0].address.to_string(), "127.0.0.1:1");
        assert_eq!(clients.metrics_listeners[0].address.to_string(), "127.0.0.1:2");
        config("--trusted-ca-file ca --cert-file c --key-file k --listen-metrics-urls https://127.0.0.1:1")
            .unwrap();
    }

    #[test]
    fn a_collector_is_a_host_and_a_port() {
        let line = "--enable-distributed-tracing --distributed-tracing-address";
        for (given, address) in [
            ("collector:4317", Some("collector:4317")),
            ("http://[::1]:4317/", Some("[::1]:4317")),
            ("collector", None),
            ("https://collector:4317", None),
        ] {
            let config = config(&format!("{line} {given}")).unwrap();
            assert_eq!(config.traces.map(|traces| traces.address).as_deref(), address);
            let warns = config.warnings.iter().any(|warning| warning.contains("traces go nowhere"));
            assert_eq!(warns, address.is_none(), "{given}");
        }
        assert_eq!(config("--distributed-tracing-sampling-rate=-1").unwrap().traces, None);
    }

    #[test]
    fn http_and_https_of_one_address_share_it() {
        let urls = "https://127.0.0.1:1,http://127.0.0.1:1,unix:/run/s,https://127.0.0.1:2";
        let line = format!("--listen-client-urls {urls} --advertise-client-urls unix:/run/s --auto-tls");
        let config = config(&line).unwrap();
        let found = config.clients.listeners.iter().map(|one| (one.address.to_string(), one.security));
        let expected =
            [("127.0.0.1:1", Security::Either), ("127.0.0.1:2", Security::Tls), ("/run/s", Security::Plain)];
        assert_eq!(
            found.collect::<Vec<_>>(),
            expected.map(|(address, security)| (address.to_owned(), security))
        );
        let made = config.client_tls.made.unwrap();
        assert_eq!(
            (made.hosts, made.years),
            (vec!["127.0.0.1".into(), "127.0.0.1".into(), String::new()], 1)
        );
    }

    #[test]
    fn errors_have_etcds_texts() {
        let cases = [
            (
                "--listen-client-urls http://127.0.0.1:1",
                "--advertise-client-urls is required when --listen-client-urls is set explicitly",
            ),
            (
                "--listen-client-urls http://foo:1 --advertise-client-urls http://foo:1",
                "expected IP in URL for binding (http://foo:1)",
            ),
            ("--listen-peer-urls http://foo:2379", "expected IP in URL for binding (http://foo:2379)"),
            ("--listen-metrics-urls http://foo:1", "expected IP in URL for binding (http://foo:1)"),
            (
                "--listen-client-http-urls http://127.0.0.1:2379",
                "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url http://127.0.0.1:2379",
            ),
            ("--heartbeat-interval 0", "--heartbeat-interval must be >0 (set to 0ms)"),
            ("--election-timeout 0", "--election-timeout must be >0 (set to 0ms)"),
            (
                "--election-timeout 499",
                "--election-timeout[499ms] should be at least as 5 times as --heartbeat-interval[100ms]",
            ),
            (
                "--election-timeout 50001",
                "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
            ),
            (
                "--enable-distributed-tracing --distributed-tracing-sampling-rate=-1",
                "distributed tracing configurition is not valid: (tracing sampling rate must be positive)",
            ),
            (
                "--enable-distributed-tracing --distributed-tracing-sampling-rate=9999999999",
                "distributed tracing configurition is not valid: (tracing sampling rate must be less than 1000000)",
            ),
            ("--logger capnslog", "--logger=capnslog is removed in v3.5"),
            ("--logger x", "unknown logger option \"x\""),
            ("--log-format x", "unknown log format: x, supported values json, console"),
            (
                "--initial-cluster default",
                "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: ",
            ),
            (
                "--initial-advertise-peer-urls http://h",
                "invalid value \"http://h\" for flag -initial-advertise-peer-urls: URL address does not have the form \"host:port\": http://h",
            ),
            (
                "--advertise-client-urls http://h",
                "invalid value \"http://h\" for flag -advertise-client-urls: URL address does not have the form \"host:port\": http://h",
            ),
            ("--listen-peer-urls http://127.0.0.1:99999", "listen tcp: address 99999: invalid port"),
            (
                "--listen-peer-urls 127.0.0.1:2380",
                "invalid value \"127.0.0.1:2380\" for flag -listen-peer-urls: parse \"127.0.0.1:2380\": first path segment in URL cannot contain colon",
            ),
            (
                "--listen-peer-urls localhost:2380",
                "invalid value \"localhost:2380\" for flag -listen-peer-urls: URL scheme must be http, https, unix, or unixs: localhost:2380",
            ),
            (
                "--initial-advertise-peer-urls http://:1",
                "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" (unexpected empty host (http://:1))",
            ),
            (
                "--advertise-client-urls http://:1",
                "--advertise-client-urls \"http://:1\" must be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (unexpected empty host (http://:1))",
            ),
            (
                "--listen-peer-urls ftp://127.0.0.1:1",
                "invalid value \"ftp://127.0.0.1:1\" for flag -listen-peer-urls: URL scheme must be http, https, unix, or unixs: ftp://127.0.0.1:1",
            ),
            (
                "--listen-peer-urls http://127.0.0.1",
                "invalid value \"http://127.0.0.1\" for flag -listen-peer-urls: URL address does not have the form \"host:port\": http://127.0.0.1",
            ),
            (
                "--listen-peer-urls http://127.0.0.1:1/x",
                "invalid value \"http://127.0.0.1:1/x\" for flag -listen-peer-urls: URL must not contain a path: http://127.0.0.1:1/x",
            ),
            ("--max-txn-ops 0", "--max-txn-ops must be >0 (set to 0)"),
            ("--max-request-bytes 0", "--max-request-bytes must be >0 (set to 0)"),
            (
                "--wal-segment-bytes 1048577",
                "--wal-segment-bytes must be a multiple of 4096 from 3276800 to 1073741824 (set to 1048577)",
            ),
            (
                "--max-request-bytes 1000 --wal-segment-bytes 4096",
                "--wal-segment-bytes must be a multiple of 4096 from 262144 to 1073741824 (set to 4096)",
            ),
            ("--discovery-token t", "both --discovery-token and --discovery-endpoints must be set"),
            (
                "--discovery-token t --discovery-endpoints ,",
                "--discovery-endpoints must not contain empty endpoints",
            ),
            ("--discovery-srv-resolver h", "--discovery-srv-resolver must be IP or IP:PORT (set to \"h\")"),
            (
                "--peer-cert-bind-member",
                "--peer-cert-bind-member would have no effect, because callers need no certificate: set --peer-trusted-ca-file",
            ),
            (
                "--client-cert-auth --trusted-ca-file ca --auto-tls",
                "--client-cert-auth, --trusted-ca-file would have no effect beside a self-signed certificate: replace --auto-tls by --cert-file and --key-file",
            ),
            (
                "--client-cert-auth --trusted-ca-file ca --cert-file c --key-file k --listen-metrics-urls https://127.0.0.1:1",
                "--client-cert-auth, --trusted-ca-file would have no effect, because no URL of --listen-client-urls uses TLS: listen on an https URL, or remove the restriction",
            ),
            (
                "--peer-trusted-ca-file ca --peer-cert-allowed-cn ,",
                "--peer-cert-allowed-cn lists no name, so it would allow every name: name one, or remove it",
            ),
            (
                "--client-crl-file a --client-crl-file b",
                "--client-crl-file is given twice, and only the last list would count: join the lists in one file",
            ),
            (
                "--feature-gates LeaseCheckpointPersist=true",
                "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
            ),
            ("--compact-hash-check-time 0", "--compact-hash-check-time must be >0 (set to 0s)"),
            ("--compact-hash-check-time -1m", "--compact-hash-check-time must be >0 (set to -1m0s)"),
            (
                "--discovery-fallback proxy",
                "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
            ),
            (
                "--advertise-client-urls https://h:1 --listen-client-urls https://127.0.0.1:1",
                "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with HTTPS scheme",
            ),
            (
                "--listen-metrics-urls https://127.0.0.1:1",
                "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url https://127.0.0.1:1",
            ),
            (
                "--advertise-client-urls https://h:1 --listen-client-urls unixs:///s --cert-file c",
                "KeyFile and CertFile must both be present[key: , cert: c]",
            ),
            (
                "--listen-peer-urls https://127.0.0.1:1",
                "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented",
            ),
            (
                "--peer-cert-allowed-cn a,b --peer-cert-allowed-hostname c",
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\" \"b\"], hostnames=[\"c\"])",
            ),
            ("--tls-min-version x", "unexpected TLS version \"x\" (must be one of: TLS1.2, TLS1.3)"),
            (
                "--tls-min-version TLS1.3 --tls-max-version TLS1.2",
                "min version (TLS1.3) is greater than max version (TLS1.2)",
            ),
            (
                "--tls-min-version TLS1.3 --cipher-suites TLS_AES_128_GCM_SHA256",
                "cipher suites cannot be configured when only TLS1.3 is enabled",
            ),
            ("--cipher-suites x", "unexpected TLS cipher suite \"x\""),
            (
                "--listen-peer-urls https://127.0.0.1:1 --peer-auto-tls --tls-max-version TLS1.2 --cipher-suites TLS_RSA_WITH_AES_128_GCM_SHA256",
                "--cipher-suites has no supported suite for TLS 1.2, and --tls-max-version excludes TLS 1.3; add a suite with ECDHE and GCM or CHACHA20_POLY1305",
            ),
            ("--loops 100000", "--loops must be at most 256 (set to 100000)"),
        ];
        for (line, text) in cases {
            assert_eq!(rejection(line), text, "{line}");
        }
    }
}
