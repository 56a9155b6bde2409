//! The table of all flags. Add a new flag here, and read it in the `from_flags` of its area.

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any text.
    Text,
    /// `true`, `false` and Go's other spellings. The value may be omitted.
    Bool,
    /// A signed integer.
    Int,
    /// An unsigned integer.
    Uint,
    /// An unsigned integer of 32 bits.
    Uint32,
    /// A Go duration such as `1m30s`.
    Duration,
    /// Comma-separated URLs.
    Urls,
    /// Feature gates. Repeating the flag adds to the earlier ones.
    Gates,
    /// One of a fixed set.
    OneOf(&'static [&'static str]),
}

/// How far Graven supports a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It has an effect.
    Used,
    /// It is accepted, but tunes a part of etcd that Graven does not have.
    Inert,
}

/// One flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name without dashes.
    pub name: &'static str,
    /// The type of its value.
    pub kind: Kind,
    /// The default, as written on a command line.
    pub default: &'static str,
    /// How far Graven supports it.
    pub effect: Effect,
    /// One sentence for `--help`.
    pub help: &'static str,
    /// Whether the flag exists only in Graven.
    pub own: bool,
}

impl Flag {
    pub(super) fn named(name: &str) -> Option<&'static Flag> {
        FLAGS.iter().find(|flag| flag.name == name)
    }
}

const fn flag(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind, default, effect: Effect::Used, help, own: false }
}

const fn inert(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag { effect: Effect::Inert, ..flag(name, kind, default, help) }
}

const fn own(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag { own: true, ..flag(name, kind, default, help) }
}

pub use super::command_line::env_name;

use Kind::{Bool, Duration, Gates, Int, OneOf, Text, Uint, Uint32, Urls};

pub(crate) const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// All flags, in the order of `--help`.
pub const FLAGS: &[Flag] = &[
    // Member
    flag("name", Text, "default", "Human-readable name for this member."),
    flag(
        "data-dir",
        Text,
        "",
        "Path to the data directory; when empty, <name>.graven, or <name>.etcd if only that has data.",
    ),
    flag("wal-dir", Text, "", "Path to a dedicated directory for the write-ahead log."),
    flag(
        "snapshot-count",
        Uint,
        "10000",
        "Applied entries that trigger a checkpoint; checkpoints are less frequent under load.",
    ),
    flag("snapshot-catchup-entries", Uint, "5000", "Entries kept for a slow follower."),
    flag("heartbeat-interval", Uint, "100", "Milliseconds between heartbeats."),
    flag("election-timeout", Uint, "1000", "Milliseconds before an election starts."),
    flag("initial-election-tick-advance", Bool, "true", "Fast-forward the first election."),
    flag("listen-peer-urls", Urls, "http://localhost:2380", "URLs to listen on for peers."),
    flag("listen-client-urls", Urls, "http://localhost:2379", "URLs to listen on for clients."),
    flag(
        "listen-client-http-urls",
        Urls,
        "",
        "URLs to listen on for HTTP only; then the others serve gRPC only.",
    ),
    inert("max-snapshots", Uint, "5", "Deprecated in etcd; no effect."),
    inert("max-wals", Uint, "5", "Log segments are recycled automatically."),
    flag("memory-mlock", Bool, "false", "Keep the database's pages in memory."),
    flag(
        "quota-backend-bytes",
        Int,
        "0",
        "Database size at which writes are rejected; 0 is 2 GiB, negative is no limit.",
    ),
    inert("backend-bbolt-freelist-type", Text, "map", "Graven does not use bbolt."),
    inert("backend-batch-interval", Duration, "0s", "Graven does not use bbolt."),
    inert("backend-batch-limit", Int, "0", "Graven does not use bbolt."),
    flag("max-txn-ops", Uint, "128", "Maximum operations in a transaction."),
    flag("max-request-bytes", Uint, "1572864", "Maximum request size in bytes."),
    flag("max-concurrent-streams", Uint32, "4294967295", "Maximum streams per connection."),
    flag("grpc-keepalive-min-time", Duration, "5s", "Minimum interval between client pings."),
    flag("grpc-keepalive-interval", Duration, "2h0m0s", "Interval between server pings; 0 is off."),
    flag("grpc-keepalive-timeout", Duration, "20s", "Timeout of a server ping; 0 is off."),
    flag("socket-reuse-port", Bool, "false", "Set SO_REUSEPORT on listeners."),
    inert("socket-reuse-address", Bool, "false", "SO_REUSEADDR is always set, as in etcd."),
    flag("enable-grpc-gateway", Bool, "true", "Serve the JSON gateway."),
    flag("raft-read-timeout", Duration, "5s", "Peer read timeout; at least 5s."),
    flag("raft-write-timeout", Duration, "5s", "Peer write timeout; at least 5s."),
    flag("feature-gates", Gates, "", "Feature gates, A=true,B=false."),
    // Clustering
    flag("initial-advertise-peer-urls", Urls, DEFAULT_PEER_URL, "Peer URLs advertised to the cluster."),
    flag("initial-cluster", Text, "default=http://localhost:2380", "Members at bootstrap, name=url,..."),
    flag("initial-cluster-state", OneOf(&["new", "existing"]), "new", "new or existing."),
    flag("initial-cluster-token", Text, "etcd-cluster", "Token that identifies this cluster."),
    flag("advertise-client-urls", Urls, "http://localhost:2379", "Client URLs to advertise."),
    flag("discovery-token", Text, "", "Token of v3 discovery."),
    flag("discovery-endpoints", Text, "", "Endpoints of v3 discovery."),
    flag("discovery-dial-timeout", Duration, "2s", "Timeout of connecting for discovery."),
    flag("discovery-request-timeout", Duration, "5s", "Timeout of a discovery request."),
    flag("discovery-keepalive-time", Duration, "2s", "Discovery ping interval; at least 10s."),
    flag("discovery-keepalive-timeout", Duration, "6s", "Timeout of a discovery ping."),
    flag("discovery-insecure-transport", Bool, "true", "Use discovery without TLS."),
    flag("discovery-insecure-skip-tls-verify", Bool, "false", "Skip verification in discovery."),
    flag("discovery-cert", Text, "", "Client certificate for the discovery service."),
    flag("discovery-key", Text, "", "Key of --discovery-cert."),
    flag("discovery-cacert", Text, "", "CAs of the discovery service's certificate."),
    flag("discovery-user", Text, "", "User of the discovery service, name[:password]."),
    flag("discovery-password", Text, "", "Password of --discovery-user."),
    inert("discovery-fallback", OneOf(&["exit", "proxy"]), "exit", "etcd supports only exit."),
    flag("discovery-srv", Text, "", "DNS domain for SRV discovery."),
    flag("discovery-srv-name", Text, "", "Suffix of the DNS service name."),
    flag("strict-reconfig-check", Bool, "true", "Reject reconfigurations that lose quorum."),
    inert("pre-vote", Bool, "true", "Always on."),
    flag(
        "auto-compaction-mode",
        Text,
        "periodic",
        "What --auto-compaction-retention counts: periodic (time) or revision.",
    ),
    flag(
        "auto-compaction-retention",
        Text,
        "0",
        "History kept by automatic compaction, such as 30m; 5 is 5 hours, or revisions; 0 is off.",
    ),
    inert(
        "v2-deprecation",
        OneOf(&["write-only", "write-only-skip-check", "write-only-drop-data", "gone"]),
        "write-only",
        "Deprecated in etcd; no effect.",
    ),
    // Security
    flag("cert-file", Text, "", "Certificate of the client listeners."),
    flag("key-file", Text, "", "Key of the client listeners."),
    inert("client-cert-file", Text, "", "Certificate the server uses as a client."),
    inert("client-key-file", Text, "", "Key the server uses as a client."),
    flag("client-cert-auth", Bool, "false", "Require client certificates."),
    flag("client-crl-file", Text, "", "Revoked client certificates."),
    flag("client-cert-allowed-hostname", Text, "", "Names a client certificate may carry."),
    flag("trusted-ca-file", Text, "", "Trusted CAs for client certificates."),
    flag("auto-tls", Bool, "false", "Generate a certificate for the client listeners."),
    flag("peer-cert-file", Text, "", "Certificate of the peer listeners."),
    flag("peer-key-file", Text, "", "Key of the peer listeners."),
    flag("peer-client-cert-file", Text, "", "Certificate for dialing peers."),
    flag("peer-client-key-file", Text, "", "Key for dialing peers."),
    flag("peer-client-cert-auth", Bool, "false", "Require peer certificates."),
    flag("peer-trusted-ca-file", Text, "", "Trusted CAs for peer certificates."),
    flag("peer-auto-tls", Bool, "false", "Generate a certificate for the peer listeners."),
    flag("peer-cert-allowed-cn", Text, "", "Common names a peer certificate may carry."),
    flag("peer-cert-allowed-hostname", Text, "", "Names a peer certificate may carry."),
    flag("peer-crl-file", Text, "", "Revoked peer certificates."),
    flag("peer-skip-client-san-verification", Bool, "false", "Skip the SAN check of peers."),
    flag("self-signed-cert-validity", Uint, "1", "Years a generated certificate is valid."),
    flag("cipher-suites", Text, "", "TLS cipher suites."),
    flag("cors", Text, "", "Origins of the web pages that have access, or * for all."),
    flag("host-whitelist", Text, "*", "Host names accepted in HTTP requests without TLS."),
    flag("tls-min-version", Text, "TLS1.2", "Lowest TLS version."),
    flag("tls-max-version", Text, "", "Highest TLS version."),
    // Auth
    flag(
        "auth-token",
        Text,
        "simple",
        "Tokens of users: simple, or jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=10m.",
    ),
    flag("bcrypt-cost", Uint, "10", "Cost of hashing a password, from 4 to 31; each step doubles the time."),
    flag("auth-token-ttl", Uint, "300", "Seconds until an unused simple token expires."),
    // Profiling, monitoring, tracing
    inert("enable-pprof", Bool, "false", "Serve profiles of Go's runtime over HTTP."),
    flag(
        "metrics",
        OneOf(&["basic", "extensive"]),
        "basic",
        "basic, or extensive, which adds gRPC latency histograms.",
    ),
    flag("listen-metrics-urls", Urls, "", "URLs that serve only metrics and health."),
    flag("enable-distributed-tracing", Bool, "false", "Export OpenTelemetry traces."),
    flag("distributed-tracing-address", Text, "localhost:4317", "Collector's address."),
    flag("distributed-tracing-service-name", Text, "etcd", "Service name in traces."),
    flag("distributed-tracing-instance-id", Text, "", "Instance id in traces."),
    flag(
        "distributed-tracing-sampling-rate",
        Int,
        "0",
        "Samples per million traces that start on this member.",
    ),
    // Logging
    flag("logger", Text, "zap", "Only zap is supported."),
    flag("log-outputs", Text, "default", "default, stderr, stdout, systemd/journal, file paths."),
    flag("log-level", Text, "info", "debug, info, warn, error, panic or fatal."),
    flag("log-format", Text, "json", "json or console."),
    flag("enable-log-rotation", Bool, "false", "Rotate the log output file."),
    flag(
        "log-rotation-config-json",
        Text,
        r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
        "Limits for log rotation (MB, days, number of files).",
    ),
    flag("warning-unary-request-duration", Duration, "300ms", "Duration above which a request is logged."),
    // Features and tuning
    flag("corrupt-check-time", Duration, "0s", "Interval of cluster-wide corruption checks."),
    flag("compact-hash-check-time", Duration, "1m0s", "Interval of compaction hash checks."),
    inert("compaction-batch-limit", Int, "0", "Graven limits compaction steps by time."),
    inert("compaction-sleep-interval", Duration, "0s", "Graven limits compaction steps by time."),
    flag("watch-progress-notify-interval", Duration, "0s", "Interval of progress notifications."),
    flag("warning-apply-duration", Duration, "100ms", "Duration above which an apply is logged."),
    inert("bootstrap-defrag-threshold-megabytes", Uint, "0", "See --auto-defragment."),
    flag("max-learners", Int, "1", "Maximum number of learners; the same as on etcd members."),
    flag("downgrade-check-time", Duration, "5s", "Interval of downgrade checks."),
    // Unsafe
    flag("force-new-cluster", Bool, "false", "Start a one-member cluster from this data."),
    inert("unsafe-no-fsync", Bool, "false", "Graven syncs every write anyway."),
    // Program
    flag(
        "config-file",
        Text,
        "",
        "Path to a configuration file; other flags and variables are then ignored, and must not restrict access.",
    ),
    flag("version", Bool, "false", "Print the version and exit."),
    // Graven's own
    own(
        "reported-version",
        Text,
        crate::version::ETCD_VERSION,
        "etcd version reported to peers and clients: 3.5, 3.6 or 3.7, with or without a patch.",
    ),
    own("allow-outdated-etcd", Bool, "false", "Join etcd members older than 3.5.36, 3.6.14 or 3.7.1."),
    own(
        "adopt-etcd-data",
        Bool,
        "false",
        "Convert etcd's data directory in place, and go on as that member.",
    ),
    own("replica", Bool, "false", "As a learner, serve all client requests, and never request promotion."),
    own("learner-auto-promote", Bool, "false", "As a learner, request promotion once caught up."),
    own(
        "auto-join",
        Bool,
        "false",
        "Without data, join the members of --initial-cluster as a learner, or wait.",
    ),
    own(
        "founding-record",
        Text,
        "",
        "Empty file, or configmap:NAME, that lets the first member of --auto-join found a cluster once.",
    ),
    own(
        "statefulset",
        Text,
        "",
        "StatefulSet whose replicas say how many members of --auto-join are wanted.",
    ),
    own("audit-log-path", Text, "", "File that gets one JSON line for each call."),
    own("audit-log-calls", Text, "all", "Calls in the audit log: all or writes."),
    own("audit-log-prefixes", Text, "", "Comma-separated prefixes of the keys whose calls are audited."),
    own("users-file", Text, "", "JSON file of users to create at start; it enables authentication."),
    own("root-password-file", Text, "", "File with a password for root; it enables authentication."),
    own(
        "peer-cert-bind-member",
        Bool,
        "false",
        "A peer's certificate must be valid for a host of the member it claims to be.",
    ),
    own(
        "discovery-srv-resolver",
        Text,
        "",
        "Name server for SRV records, IP[:PORT]; the system's when empty.",
    ),
    own(
        "wal-sync-method",
        OneOf(&["auto", "ring", "direct-dsync", "dsync", "fdatasync"]),
        "auto",
        "Durable-write method of the log; auto measures once for each device and kernel.",
    ),
    own("wal-segment-bytes", Uint, "67108864", "Length of a log segment, a multiple of 4096."),
    own(
        "checkpoint-bytes",
        Uint,
        "0",
        "Bytes of changes in memory that trigger a checkpoint; 0 follows the memory, from 16 MiB to 1 GiB.",
    ),
    own(
        "response-memory-bytes",
        Uint,
        "0",
        "Most memory for responses that are being built or sent; 0 is half of the memory, from 128 MiB to 8 GiB.",
    ),
    own(
        "compression",
        Bool,
        "true",
        "Compress the log, the database and the streams to other Graven members.",
    ),
    own(
        "uncompressed-prefixes",
        Text,
        "",
        "Comma-separated prefixes of keys that are never compressed, besides /registry/secrets/.",
    ),
    own("console", Bool, "false", "Serve a read-only web console below /console/ on the client port."),
    own("count-requests", Bool, "true", "Count requests by prefix and by client, for gravenctl top."),
    own(
        "cores",
        Uint,
        "0",
        "Cores to plan threads for; 0 is rejected. Omit the flag to use GOMAXPROCS, or else all cores.",
    ),
    own("loops", Uint, "0", "Network threads; 0 means one per core, up to 8."),
    own(
        "auto-compaction-before-quota",
        Bool,
        "false",
        "Compact the oldest history at 90% of the backend quota, instead of raising NOSPACE.",
    ),
    own(
        "auto-defragment",
        Bool,
        "true",
        "Defragment in the background to keep the database file within 1.3 times its data, or 16 MiB.",
    ),
    own(
        "backup-url",
        Text,
        "",
        "Directory, s3://, gs:// or az:// URL to back up to continuously; off when empty.",
    ),
    own("backup-key-file", Text, "", "File of 64 hexadecimal digits that the backup is encrypted with."),
    own("backup-ca-file", Text, "", "PEM file of the CAs that the backup's object store is verified with."),
    own("backup-max-lag", Duration, "10s", "Maximum lag of the backup."),
    own(
        "backup-retention",
        Duration,
        "168h0m0s",
        "Window for point-in-time restores; the largest unit is h.",
    ),
    own(
        "backup-checkpoint-interval",
        Duration,
        "6h0m0s",
        "Maximum interval between full copies in the backup.",
    ),
    own(
        "backup-buffer-bytes",
        Uint,
        "67108864",
        "Memory for changes that are not backed up yet; beyond it the backup has a gap. By default at most a 16th of the memory.",
    ),
    own("witness-cacert", Text, "", "PEM file of the CAs that the witness's store is verified with."),
    own("witness-cert", Text, "", "Client certificate for the cluster that holds the witness."),
    own("witness-key", Text, "", "Key of --witness-cert."),
    own("witness-user", Text, "", "User in the cluster that holds the witness."),
    own("witness-password", Text, "", "Password of --witness-user; prefer its variable, or a file."),
    own("witness-password-file", Text, "", "File with the password of --witness-user."),
    own(
        "scrub-interval",
        Duration,
        "24h0m0s",
        "Time in which every stored byte is read and verified once; 0 is off.",
    ),
    own(
        "disk-stall-warning",
        Duration,
        "100ms",
        "Duration of a durable write of the log above which it is logged; 0 is off.",
    ),
];

/// Obsolete flags that etcd ignores with a warning.
pub(super) const IGNORED: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
    "test.coverprofile",
    "test.outputdir",
];
