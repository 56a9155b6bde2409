//! The flags of both proxies. Names and defaults are etcd's, except that the gRPC proxy pings its members.

use server_base::pflag::Flag;
use server_base::pflag::Kind::{Bool, Duration, Int, List, Text, Uint};

/// A proxy's command, for help texts, man pages and completions.
#[derive(Debug)]
pub struct Definition {
    /// The first argument of `graven`. The second is `start`.
    pub name: &'static str,
    /// One line of description.
    pub about: &'static str,
    /// The flags of `start`.
    pub flags: &'static [Flag],
}

pub(crate) const GATEWAY: &str = "gateway";

/// Both proxies.
pub static DEFINITIONS: [Definition; 2] = [
    Definition {
        name: GATEWAY,
        about: "Forwards TCP connections to the members of a cluster",
        flags: GATEWAY_FLAGS,
    },
    Definition {
        name: "grpc-proxy",
        about: "Forwards gRPC calls to a cluster, coalesces watches and keep-alives, and caches reads",
        flags: GRPC_FLAGS,
    },
];

const SECOND: i64 = 1_000_000_000;

const LISTEN_ADDR: Flag = Flag::new("listen-addr", Text("127.0.0.1:23790"), "HOST:PORT for clients");
const ENDPOINTS: Flag = Flag::new("endpoints", List(&["127.0.0.1:2379"]), "the members' client endpoints");
const DISCOVERY_SRV: Flag =
    Flag::new("discovery-srv", Text(""), "domain whose SRV records list the endpoints");
const DISCOVERY_SRV_NAME: Flag = Flag::new("discovery-srv-name", Text(""), "suffix of the SRV service name");
const DISCOVERY_SRV_RESOLVER: Flag =
    Flag::new("discovery-srv-resolver", Text(""), "name server for SRV records, IP[:PORT] (not in etcd)");
const INSECURE_DISCOVERY: Flag = Flag::new(
    "insecure-discovery",
    Bool(false),
    "use discovered endpoints without a certificate for the domain",
);

#[rustfmt::skip]
const GATEWAY_FLAGS: &[Flag] = &[
    LISTEN_ADDR, ENDPOINTS, DISCOVERY_SRV, DISCOVERY_SRV_NAME, DISCOVERY_SRV_RESOLVER, INSECURE_DISCOVERY,
    Flag::new("trusted-ca-file", Text(""), "CAs that verify discovered endpoints"),
    Flag::new("retry-delay", Duration(60 * SECOND), "time between attempts to reach a failed endpoint"),
];

#[rustfmt::skip]
const GRPC_FLAGS: &[Flag] = &[
    LISTEN_ADDR, ENDPOINTS, DISCOVERY_SRV, DISCOVERY_SRV_NAME, DISCOVERY_SRV_RESOLVER, INSECURE_DISCOVERY,
    Flag::new("metrics-addr", Text(""), "URL of one more listener, for health and metrics only"),
    Flag::new("endpoints-auto-sync-interval", Duration(0), "how often the member list replaces the endpoints; 0 for never"),
    Flag::new("dial-keepalive-time", Duration(10 * SECOND), "time between pings to members, at least 10s; 0 for none"),
    Flag::new("dial-keepalive-timeout", Duration(20 * SECOND), "timeout for a member's response to a ping"),
    Flag::new("permit-without-stream", Bool(false), "ping members even while no call is open"),
    Flag::new("advertise-client-url", Text("127.0.0.1:23790"), "this proxy in the member list; empty to list the members"),
    Flag::new("resolver-prefix", Text(""), "key prefix below which proxies register for the member list"),
    Flag::new("resolver-ttl", Int(0), "TTL of the registration in seconds"),
    Flag::new("namespace", Text(""), "prefix for all keys"),
    Flag::new("cache-max-age", Duration(5 * SECOND), "how long a serializable read is cached; 0 for no cache (not in etcd)"),
    Flag::new("data-dir", Text("default.proxy"), "directory for the certificate of --auto-tls"),
    Flag::new("max-send-bytes", Int(1536 << 10), "largest request that is sent to a member"),
    Flag::new("max-recv-bytes", Int(i32::MAX as i64), "largest response that is accepted from a member"),
    Flag::new("max-concurrent-streams", Uint(u32::MAX as u64), "most open calls on one client connection"),
    Flag::new("grpc-keepalive-min-time", Duration(5 * SECOND), "clients that ping more often are disconnected"),
    Flag::new("grpc-keepalive-interval", Duration(7200 * SECOND), "idle time after which a client is pinged"),
    Flag::new("grpc-keepalive-timeout", Duration(20 * SECOND), "timeout for a client's response to a ping"),
    Flag::new("cert", Text(""), "certificate for connections to members; its common name must be empty"),
    Flag::new("key", Text(""), "key of --cert"),
    Flag::new("cacert", Text(""), "CAs that verify members"),
    Flag::new("insecure-skip-tls-verify", Bool(false), "do not verify members; only for tests"),
    Flag::new("cert-file", Text(""), "certificate for connections from clients"),
    Flag::new("key-file", Text(""), "key of --cert-file"),
    Flag::new("trusted-ca-file", Text(""), "require client certificates, signed by these CAs"),
    Flag::new("client-crl-file", Text(""), "list of revoked client certificates"),
    Flag::new("auto-tls", Bool(false), "serve clients with a self-signed certificate"),
    Flag::new("self-signed-cert-validity", Uint(1), "validity of that certificate in years"),
    Flag::new("listen-cipher-suites", List(&[]), "TLS 1.2 cipher suites for clients; empty for all"),
    Flag::new("tls-min-version", Text("TLS1.2"), "lowest version for clients: TLS1.2 or TLS1.3"),
    Flag::new("tls-max-version", Text(""), "highest version for clients: TLS1.2 or TLS1.3"),
    Flag::new("debug", Bool(false), "log at debug level"),
    Flag::new("enable-pprof", Bool(false), "accepted, without effect"),
    Flag::new("experimental-serializable-ordering", Bool(false), "not supported"),
    Flag::new("experimental-leasing-prefix", Text(""), "not supported"),
    Flag::new("experimental-enable-grpc-logging", Bool(false), "not supported"),
];
