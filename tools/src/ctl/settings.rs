//! The global flags and the connection settings derived from them.
//!
//! `ETCDCTL_*` variables set flags too. A flag set both ways is an error; an unknown variable causes a warning.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use net::discovery::{Address, Resolver};
use net::tls;
use rustls::ClientConfig;

use super::print::log_line;
use crate::cli::{Code, Exit, Flag, Flags, Kind, Mode, WRITE_OUT, switch, text_flag, write_err};

/// Sorted by name, as `options` lists them.
pub(crate) static GLOBAL: [Flag; 21] = [
    text_flag(
        "auth-jwt-token",
        "JWT token used for authentication (if this option is used, --user and --password should not be set)",
    ),
    text_flag("cacert", "verify certificates of TLS-enabled secure servers using this CA bundle"),
    text_flag("cert", "identify secure client using this TLS certificate file"),
    Flag::new(
        "command-timeout",
        Kind::Duration(5_000_000_000),
        "timeout for short running command (excluding dial timeout)",
    ),
    switch("debug", "enable client-side debug logging"),
    Flag::new("dial-timeout", Kind::Duration(2_000_000_000), "dial timeout for client connections"),
    Flag::with_short(
        "discovery-srv",
        'd',
        Kind::Text(""),
        "domain name to query for SRV records describing cluster endpoints",
    ),
    text_flag("discovery-srv-name", "service name to query when using DNS discovery"),
    Flag::new("endpoints", Kind::List(&["127.0.0.1:2379"]), "gRPC endpoints"),
    switch("hex", "print byte strings as hex encoded strings"),
    Flag::new(
        "insecure-discovery",
        Kind::Bool(true),
        "accept insecure SRV records describing cluster endpoints",
    ),
    switch(
        "insecure-skip-tls-verify",
        "skip server certificate verification (CAUTION: this option should be enabled only for testing purposes)",
    ),
    Flag::new("insecure-transport", Kind::Bool(true), "disable transport security for client connections"),
    Flag::new("keepalive-time", Kind::Duration(2_000_000_000), "keepalive time for client connections"),
    Flag::new("keepalive-timeout", Kind::Duration(6_000_000_000), "keepalive timeout for client connections"),
    text_flag("key", "identify secure client using this TLS key file"),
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
    text_flag(
        "password",
        "password for authentication (if this option is used, --user option shouldn't include password)",
    ),
    text_flag("user", "username[:password] for authentication (prompt if password is not supplied)"),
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
    pub(crate) command_timeout: Duration,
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
            endpoints.iter().try_for_each(|endpoint| parse_endpoint(endpoint).map(drop))?;
        }
        let limit = |name, default| match flags.int(name) {
            0 => default,
            bytes => usize::try_from(bytes).unwrap_or(0),
        };
        let duration = |name| Duration::from_nanos(u64::try_from(flags.duration(name)).unwrap_or(0));
        Ok(Settings {
            endpoints,
            command_timeout: duration("command-timeout"),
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

pub(crate) fn parse_endpoint(endpoint: &str) -> Result<Address, Exit> {
    Address::parse(endpoint).map_err(|why| Exit::bad_args(format!("--endpoints {endpoint}: {why}")))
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

/// The TLS flags, before any file is read.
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

const VARIABLE_PREFIX: &str = "ETCDCTL_";
/// The watch command reads these itself.
const WATCH_ONLY: [&str; 2] = ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];

pub(crate) fn variable(flag: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", flag.to_uppercase().replace('-', "_"))
}

/// Detects values mangled by an env file. User names and passwords may contain any character.
fn mangled_reason(flag: &str, value: &str) -> Option<&'static str> {
    let within = |quote| value.len() > 1 && value.starts_with(quote) && value.ends_with(quote);
    match flag {
        "user" | "password" => None,
        _ if value.contains('\r') => {
            Some("it contains a carriage return, as in a file with Windows line endings")
        }
        _ if within('"') || within('\'') => {
            Some("the quotes are part of the value, as with docker --env-file")
        }
        _ => None,
    }
}

/// Sets flags from `variables` and returns the warnings. Native mode rejects an invalid value; etcdctl ignores it.
pub(crate) fn apply_environment(
    flags: &mut Flags,
    eligible: &[&'static Flag],
    mode: Mode,
    is_watch: bool,
    variables: impl Iterator<Item = (String, String)>,
) -> Result<Vec<String>, Exit> {
    let given: Vec<_> =
        eligible.iter().filter(|flag| flags.is_changed(flag.name)).map(|f| variable(f.name)).collect();
    let mut warnings = Vec::new();
    for (name, value) in variables {
        if !name.starts_with(VARIABLE_PREFIX) {
            continue;
        }
        if given.contains(&name) {
            let message = "conflicting environment variable is shadowed by corresponding command-line flag \
                           (either unset environment variable or disable flag))";
            warnings.push(log_line("fatal", "", message, &[("environment-variable", &name)]));
            return Err(Exit { code: Code::Error, text: warnings.concat() });
        }
        let used = !value.is_empty()
            && match eligible.iter().find(|flag| variable(flag.name) == name) {
                Some(flag) => {
                    let parse_error = flags.set(flag.name, value.as_bytes()).err();
                    let why = mangled_reason(flag.name, &value).map(str::to_owned).or(parse_error);
                    if let (Some(why), Mode::Native) = (why, mode) {
                        return Err(Exit::bad_args(format!("invalid value {value:?} for {name}: {why}")));
                    }
                    true
                }
                None => is_watch && WATCH_ONLY.contains(&name.as_str()),
            };
        if !used {
            let field = ("environment-variable", &*format!("{name}={value}"));
            warnings.push(log_line("warn", "", "unrecognized environment variable", &[field]));
        }
    }
    Ok(warnings)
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

    static KNOWN: [Flag; 2] = [
        Flag::new("command-timeout", Kind::Duration(5_000_000_000), ""),
        Flag::new("endpoints", Kind::List(&["a"]), ""),
    ];

    fn run(args: &[&str], is_watch: bool, variables: &[(&str, &str)]) -> (Flags, Result<String, Exit>) {
        run_as(Mode::Etcd, args, is_watch, variables)
    }

    fn run_as(
        mode: Mode,
        args: &[&str],
        is_watch: bool,
        variables: &[(&str, &str)],
    ) -> (Flags, Result<String, Exit>) {
        let mut flags = Flags::new(&KNOWN);
        flags.parse(&args.iter().map(|arg| arg.as_bytes().to_vec()).collect::<Vec<_>>()).unwrap();
        let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let eligible: Vec<_> = KNOWN.iter().collect();
        let result = apply_environment(&mut flags, &eligible, mode, is_watch, variables)
            .map(|warnings| warnings.concat());
        (flags, result)
    }

    #[test]
    fn sets_flags_and_warns_about_unknown_variables() {
        let (flags, warnings) = run(
            &[],
            false,
            &[
                ("ETCDCTL_ENDPOINTS", "x,y"),
                ("ETCDCTL_NOPE", "1"),
                ("HOME", "/"),
                ("ETCDCTL_COMMAND_TIMEOUT", ""),
            ],
        );
        assert_eq!(flags.list("endpoints"), ["x", "y"]);
        let warnings = warnings.unwrap();
        assert!(warnings.contains("\"environment-variable\":\"ETCDCTL_NOPE=1\""), "{warnings}");
        assert!(warnings.contains("\"environment-variable\":\"ETCDCTL_COMMAND_TIMEOUT=\""), "{warnings}");
        assert_eq!(warnings.lines().count(), 2);
    }

    #[test]
    fn a_flag_given_both_ways_is_an_error() {
        let (_, result) = run(&["--endpoints", "z"], false, &[("ETCDCTL_ENDPOINTS", "x")]);
        let exit = result.unwrap_err();
        assert_eq!(exit.code, Code::Error);
        assert!(
            exit.text.contains("\"level\":\"fatal\"") && exit.text.contains("ETCDCTL_ENDPOINTS"),
            "{}",
            exit.text
        );
    }

    #[test]
    fn an_invalid_value_sets_zero_as_in_pflag() {
        let (flags, warnings) = run(&[], false, &[("ETCDCTL_COMMAND_TIMEOUT", "soon")]);
        assert_eq!((flags.duration("command-timeout"), warnings.unwrap().as_str()), (0, ""));
    }

    #[test]
    fn native_mode_explains_an_invalid_value() {
        for (variable, value, mangled_reason) in [
            ("ETCDCTL_COMMAND_TIMEOUT", "soon", "soon"),
            ("ETCDCTL_COMMAND_TIMEOUT", "\"5s\"", "the quotes are part of the value"),
            ("ETCDCTL_ENDPOINTS", "a:1\r", "carriage return"),
        ] {
            let exit = run_as(Mode::Native, &[], false, &[(variable, value)]).1.unwrap_err();
            assert!(exit.code == Code::BadArgs && exit.text.contains(variable), "{}", exit.text);
            assert!(exit.text.contains(mangled_reason), "{}", exit.text);
        }
    }

    #[test]
    fn only_the_watch_command_accepts_the_watch_variables() {
        let variables = [("ETCDCTL_WATCH_KEY", "k")];
        assert_eq!(run(&[], true, &variables).1.unwrap(), "");
        assert!(run(&[], false, &variables).1.unwrap().contains("unrecognized"));
    }
}
