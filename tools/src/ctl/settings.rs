//! The global flags and the connection settings derived from them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use net::discovery::{Address, Resolver};
use net::tls;
use rustls::ClientConfig;

use crate::cli::{Exit, Flag, Flags, Kind, Mode, WRITE_OUT, write_err};

/// Sorted by name, as `options` lists them.
pub(crate) static GLOBAL: [Flag; 21] = [
    Flag::new(
        "auth-jwt-token",
        Kind::Text(""),
        "JWT token used for authentication (if this option is used, --user and --password should not be set)",
    ),
    Flag::new(
        "cacert",
        Kind::Text(""),
        "verify certificates of TLS-enabled secure servers using this CA bundle",
    ),
    Flag::new("cert", Kind::Text(""), "identify secure client using this TLS certificate file"),
    Flag::new(
        "command-timeout",
        Kind::Duration(5_000_000_000),
        "timeout for short running command (excluding dial timeout)",
    ),
    Flag::new("debug", Kind::Bool(false), "enable client-side debug logging"),
    Flag::new("dial-timeout", Kind::Duration(2_000_000_000), "dial timeout for client connections"),
    Flag::with_short(
        "discovery-srv",
        'd',
        Kind::Text(""),
        "domain name to query for SRV records describing cluster endpoints",
    ),
    Flag::new("discovery-srv-name", Kind::Text(""), "service name to query when using DNS discovery"),
    Flag::new("endpoints", Kind::List(&["127.0.0.1:2379"]), "gRPC endpoints"),
    Flag::new("hex", Kind::Bool(false), "print byte strings as hex encoded strings"),
    Flag::new(
        "insecure-discovery",
        Kind::Bool(true),
        "accept insecure SRV records describing cluster endpoints",
    ),
    Flag::new(
        "insecure-skip-tls-verify",
        Kind::Bool(false),
        "skip server certificate verification (CAUTION: this option should be enabled only for testing purposes)",
    ),
    Flag::new("insecure-transport", Kind::Bool(true), "disable transport security for client connections"),
    Flag::new("keepalive-time", Kind::Duration(2_000_000_000), "keepalive time for client connections"),
    Flag::new("keepalive-timeout", Kind::Duration(6_000_000_000), "keepalive timeout for client connections"),
    Flag::new("key", Kind::Text(""), "identify secure client using this TLS key file"),
    Flag::new(
        "max-recv-bytes",
        Kind::Int(0),
        "client-side response receive limit in bytes (if 0, it defaults to \"math.MaxInt32\")",
    ),
    Flag::new(
        "max-request-bytes",
        Kind::Int(0),
        "client-side request send limit in bytes (if 0, it defaults to 2.0 MiB (2 * 1024 * 1024).)",
    ),
    Flag::new(
        "password",
        Kind::Text(""),
        "password for authentication (if this option is used, --user option shouldn't include password)",
    ),
    Flag::new(
        "user",
        Kind::Text(""),
        "username[:password] for authentication (prompt if password is not supplied)",
    ),
    WRITE_OUT,
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    Anonymous,
    Token(String),
    User { name: String, password: String },
}

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) endpoints: Vec<String>,
    pub(crate) dial_timeout: Duration,
    pub(crate) keepalive_time: Duration,
    pub(crate) keepalive_timeout: Duration,
    pub(crate) max_request_bytes: usize,
    pub(crate) max_receive_bytes: usize,
    pub(crate) identity: Identity,
    pub(crate) security: Security,
}

impl Settings {
    /// Calls `prompt_password` if a user is given without a password.
    pub(crate) fn from_flags(
        flags: &Flags,
        mode: Mode,
        prompt_password: impl FnOnce() -> Result<String, Exit>,
    ) -> Result<Settings, Exit> {
        let endpoints: Vec<_> = flags.list("endpoints").iter().map(|e| e.trim().to_owned()).collect();
        let security = Security::from_flags(flags, mode)?;
        let identity = identity(flags, prompt_password)?;
        // etcdctl retries an invalid endpoint until its deadline and gives no reason.
        if mode == Mode::Native {
            for endpoint in &endpoints {
                Address::parse(endpoint)
                    .map_err(|why| Exit::bad_args(format!("--endpoints {endpoint}: {why}")))?;
            }
        }
        let limit = |name, default| match flags.int(name) {
            0 => default,
            bytes => usize::try_from(bytes).unwrap_or(0),
        };
        let duration = |name| Duration::from_nanos(u64::try_from(flags.duration(name)).unwrap_or(0));
        Ok(Settings {
            endpoints,
            dial_timeout: duration("dial-timeout"),
            keepalive_time: duration("keepalive-time"),
            keepalive_timeout: duration("keepalive-timeout"),
            max_request_bytes: limit("max-request-bytes", 2 << 20),
            max_receive_bytes: limit("max-recv-bytes", i32::MAX as usize),
            identity,
            security,
        })
    }
}

fn identity(flags: &Flags, prompt_password: impl FnOnce() -> Result<String, Exit>) -> Result<Identity, Exit> {
    let (user, password, token) = (flags.text("user"), flags.text("password"), flags.text("auth-jwt-token"));
    if !token.is_empty() {
        return Ok(Identity::Token(token.to_owned()));
    }
    if user.is_empty() {
        return Ok(Identity::Anonymous);
    }
    let (name, password) = match (password.is_empty(), user.split_once(':')) {
        (false, _) => (user, password.to_owned()),
        (true, Some((name, password))) => (name, password.to_owned()),
        (true, None) => (user, prompt_password()?),
    };
    Ok(Identity::User { name: name.to_owned(), password })
}

/// `--discovery-srv`: finds endpoints in DNS SRV records.
///
/// Like etcdctl, it queries `_etcd-client-ssl._tcp.DOMAIN` for TLS endpoints and `_etcd-client._tcp.DOMAIN` for
/// plaintext ones. `--discovery-srv-name` appends `-NAME` to the service.
///
/// Empty if no domain is given, or if it has no usable endpoint.
pub(crate) fn discover_endpoints(flags: &Flags) -> Result<Vec<String>, Exit> {
    match flags.text("discovery-srv") {
        "" => Ok(Vec::new()),
        domain => found(&Resolver::from_system(), domain, flags),
    }
}

fn found(resolver: &Resolver, domain: &str, flags: &Flags) -> Result<Vec<String>, Exit> {
    let found = net::discovery::client_endpoints(resolver, domain, flags.text("discovery-srv-name"));
    let mut found = found.map_err(Exit::error)?;
    if !flags.bool("insecure-discovery") {
        found.retain(|endpoint| {
            let is_secure = !endpoint.starts_with("http://");
            if !is_secure {
                write_err(&format!("ignoring discovered insecure endpoint {endpoint:?}\n"));
            }
            is_secure
        });
    }
    Ok(found)
}

/// The TLS flags.
///
/// The TLS settings, before any file is read.
#[derive(Clone, Debug)]
pub(crate) struct Security {
    files: tls::Settings,
    /// Use TLS for endpoints without a scheme.
    is_enabled: bool,
    /// The name to verify certificates against, instead of each endpoint's host.
    pub(crate) server_name: Option<String>,
}

impl Security {
    pub(crate) fn from_flags(flags: &Flags, mode: Mode) -> Result<Security, Exit> {
        let file = |name| match flags.text(name) {
            "" if flags.is_changed(name) => {
                Err(Exit::bad_args(format!("empty string is passed to --{name} option")))
            }
            "" => Ok(None),
            path => Ok(Some(PathBuf::from(path))),
        };
        let (cert, key, cacert) = (file("cert")?, file("key")?, file("cacert")?);
        let skip_verify = flags.bool("insecure-skip-tls-verify");
        // DNS records can be forged. Without `--insecure-discovery`, servers need a certificate for the queried domain.
        let domain = flags.text("discovery-srv");
        let server_name =
            (!domain.is_empty() && !flags.bool("insecure-discovery")).then(|| domain.to_owned());
        let is_enabled = !flags.bool("insecure-transport")
            || skip_verify
            || server_name.is_some()
            || [&cert, &key, &cacert].iter().any(|file| file.is_some());
        let files = tls::Settings { cacert, cert, key, skip_verify, trusts_nobody: mode == Mode::Etcd };
        Ok(Security { files, is_enabled, server_name })
    }

    /// Reads the certificate and key files if TLS is enabled.
    pub(crate) fn open(&self) -> Result<Option<Arc<ClientConfig>>, Exit> {
        if !self.is_enabled {
            return Ok(None);
        }
        let by_name = |error: &tls::FileError| format!("{} {}: {error}", error.flag, error.path.display());
        self.files.config().map(|config| Some(Arc::new(config))).map_err(|error| {
            // Go's error names the file if it is unreadable, but not if its contents are invalid.
            match error.why.contains(&*error.path.to_string_lossy()) || self.files.trusts_nobody {
                true => Exit::bad_args(error),
                false => Exit::bad_args(by_name(&error)),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(line: &str) -> Result<Settings, Exit> {
        let mut flags = Flags::new(&GLOBAL);
        flags.parse(&line.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>()).unwrap();
        Settings::from_flags(&flags, Mode::Native, || Ok("asked".to_owned()))
    }

    #[test]
    fn identities() {
        let user =
            |name: &str, password: &str| Identity::User { name: name.into(), password: password.into() };
        for (line, expected) in [
            ("get", Identity::Anonymous),
            ("--password p", Identity::Anonymous),
            ("--user u:p:q", user("u", "p:q")),
            ("--user u", user("u", "asked")),
            ("--user u:x --password p", user("u:x", "p")),
            ("--user u --auth-jwt-token t", Identity::Token("t".into())),
        ] {
            assert_eq!(settings(line).unwrap().identity, expected, "{line}");
        }
    }

    #[test]
    fn rejects_invalid_arguments() {
        for (line, text) in [
            ("--cert=", "empty string is passed to --cert option"),
            ("--key=", "empty string is passed to --key option"),
            ("--cacert=", "empty string is passed to --cacert option"),
            ("--endpoints h:1,h:99999", "--endpoints h:99999: port 99999 is above 65535"),
            ("--endpoints localhost", "--endpoints localhost: it has no port; expected HOST:PORT"),
        ] {
            assert_eq!(settings(line).unwrap_err(), Exit::bad_args(text), "{line}");
        }
    }

    fn discover(resolver: &Resolver, line: &str) -> Result<Vec<String>, String> {
        let mut flags = Flags::new(&GLOBAL);
        flags.parse(&line.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>()).unwrap();
        found(resolver, flags.text("discovery-srv"), &flags).map_err(|exit| exit.text)
    }

    #[test]
    fn endpoints_come_in_the_order_of_their_records() {
        let server = net::discovery::testing::name_server(&[
            ("_etcd-client._tcp.a.example", 1, 2379, "plain.a.example"),
            ("_etcd-client-ssl._tcp.a.example", 20, 2379, "second.a.example"),
            ("_etcd-client-ssl._tcp.a.example", 10, 4001, "first.a.example"),
            ("_etcd-client-east._tcp.a.example", 1, 2379, "east.a.example"),
            ("_etcd-client._tcp.b.cluster.example", 1, 2379, "completed.b.example"),
            ("_etcd-client._tcp.long.example", 1, 2379, "long.example"),
            ("_etcd-client._tcp.none.example", 0, 0, "."),
            ("_etcd-client._tcp.bad.example", 0, 1, "host/path.example"),
        ]);
        let resolver = Resolver::with_server(server, vec!["cluster.example".to_owned()]);
        let secure = ["https://first.a.example.:4001", "https://second.a.example.:2379"];
        let all = [&secure[..], &["http://plain.a.example.:2379"]].concat();
        for (line, expected) in [
            ("-d a.example", &all[..]),
            ("-d a.example.", &all),
            ("-d a.example --insecure-discovery=false", &secure),
            ("-d a.example --discovery-srv-name east", &["http://east.a.example.:2379"]),
            ("-d b", &["http://completed.b.example.:2379"]),
            ("-d long.example", &["http://long.example.:2379"]),
        ] {
            assert_eq!(discover(&resolver, line).unwrap(), expected, "{line}");
        }
        for (domain, why) in [
            ("c.example", "no such host"),
            ("none.example", "no such host"),
            ("b.", "no such host"),
            ("broken.example.", "server misbehaving"),
        ] {
            let of = |service: &str| format!("lookup _{service}._tcp.{domain} on {server}: {why}");
            let expected =
                format!("Error: dns lookup errors: {} and {}\n", of("etcd-client-ssl"), of("etcd-client"));
            assert_eq!(discover(&resolver, &format!("-d {domain}")).unwrap_err(), expected);
        }
        assert!(discover(&resolver, "-d bad.example").unwrap_err().contains("contain invalid names"));
    }
}
