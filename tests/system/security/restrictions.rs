//! A setting that restricts access takes effect, or the start fails and names it. Configurations are generated with
//! settings that are misplaced, misspelled and combined. Real clients then find out whom the member admits.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use harness::test_size::{seeds, sized};
use harness::test_support::http::{self, Connection};
use harness::test_support::{Process, TestCommand, address_in, memory_dir, server_binary};
use net::tls::testing::{Identity, TestCa, client_config};
use rustls::{CipherSuite, ClientConfig, DEFAULT_VERSIONS, version};
use tests::SeededRng;

use super::client::{Client, https, tls_connect};

const CLIENTS: &str = "client-transport-security";
const PEERS: &str = "peer-transport-security";
const REVOKED: u64 = 66;

/// Who must be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Intruder {
    Anonymous,
    OfAnotherCa,
    Revoked,
    WithAnotherName,
    Tls12,
    WithAnotherSuite,
    AtAnotherHost,
    OfTheGateway,
    WithoutLogin,
}

/// The flag, its section and key in a file, its value there, and whom it refuses.
type Restriction = (&'static str, &'static str, &'static str, &'static str, Intruder);

#[rustfmt::skip]
const RESTRICTIONS: [Restriction; 16] = [
    ("trusted-ca-file", CLIENTS, "trusted-ca-file", "ca.crt", Intruder::OfAnotherCa),
    ("peer-trusted-ca-file", PEERS, "trusted-ca-file", "ca.crt", Intruder::OfAnotherCa),
    ("client-cert-auth", CLIENTS, "client-cert-auth", "true", Intruder::Anonymous),
    ("peer-client-cert-auth", PEERS, "client-cert-auth", "true", Intruder::Anonymous),
    ("client-crl-file", CLIENTS, "crl-file", "crl", Intruder::Revoked),
    ("peer-crl-file", PEERS, "crl-file", "crl", Intruder::Revoked),
    ("client-cert-allowed-hostname", CLIENTS, "allowed-hostname", "[localhost]", Intruder::WithAnotherName),
    ("peer-cert-allowed-hostname", PEERS, "allowed-hostname", "[localhost]", Intruder::WithAnotherName),
    ("peer-cert-allowed-cn", PEERS, "allowed-cn", "[good]", Intruder::WithAnotherName),
    ("peer-cert-bind-member", "", "peer-cert-bind-member", "true", Intruder::Anonymous),
    ("tls-min-version", "", "tls-min-version", "TLS1.3", Intruder::Tls12),
    ("cipher-suites", "", "cipher-suites", "[TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384]", Intruder::WithAnotherSuite),
    ("host-whitelist", "", "host-whitelist", "localhost", Intruder::AtAnotherHost),
    ("enable-grpc-gateway", "", "enable-grpc-gateway", "false", Intruder::OfTheGateway),
    ("users-file", "", "users-file", "users.json", Intruder::WithoutLogin),
    ("root-password-file", "", "root-password-file", "password", Intruder::WithoutLogin),
];

/// The settings of one start.
#[derive(Debug, Default)]
struct Written {
    has_file: bool,
    is_bitnami: bool,
    flags: Vec<String>,
    variables: Vec<(String, String)>,
    /// The lines below each line of the file. Those of "" are not indented.
    sections: BTreeMap<String, Vec<String>>,
    second_document: Vec<String>,
    /// The restrictions as they are spelled.
    names: Vec<String>,
    /// Whether something is misspelled, misplaced, missing or contradictory.
    has_mistake: bool,
}

impl Written {
    fn flag(&mut self, name: &str, value: &str) -> String {
        self.flags.push(format!("--{name}={}", value.trim_matches(['[', ']'])));
        name.to_owned()
    }

    fn variable(&mut self, name: &str, value: &str) -> String {
        let name = format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
        self.variables.push((name.clone(), value.trim_matches(['[', ']']).to_owned()));
        name
    }

    fn key(&mut self, section: &str, key: &str, value: &str) -> String {
        self.sections.entry(section.to_owned()).or_default().push(format!("{key}: {value}"));
        key.to_owned()
    }

    fn set(&mut self, (flag, section, key): (&str, &str, &str), value: &str) -> String {
        if self.has_file { self.key(section, key, value) } else { self.flag(flag, value) }
    }

    /// Returns whether the listener uses TLS.
    fn listen(&mut self, rng: &mut SeededRng, kind: &str, prefix: &str, section: &str) -> bool {
        let (is_secure, is_self_signed) = (!rng.one_in(6), rng.one_in(8));
        self.has_mistake |= !is_secure || is_self_signed;
        let (urls, scheme) = (format!("listen-{kind}-urls"), if is_secure { "https" } else { "http" });
        self.set((&urls, "", &urls), &format!("{scheme}://127.0.0.1:0"));
        let files = [("cert-file", "server.crt"), ("key-file", "server.key")];
        for (key, value) in if is_self_signed { &[("auto-tls", "true")][..] } else { &files } {
            self.set((&format!("{prefix}{key}"), section, key), value);
        }
        is_secure
    }

    fn restrict(&mut self, rng: &mut SeededRng, (flag, section, key, value, _): Restriction) {
        if !rng.one_in(3) {
            let is_variable = !self.has_file && rng.one_in(2);
            let name =
                if is_variable { self.variable(flag, value) } else { self.set((flag, section, key), value) };
            // A flag may repeat the file.
            if self.has_file && rng.one_in(4) {
                self.flag(flag, value);
            }
            return self.names.push(name);
        }
        self.has_mistake = true;
        let mut spell = |name: &str| if rng.one_in(2) { misspell(rng, name) } else { name.to_owned() };
        let (some_flag, some_key) = (spell(flag), spell(key));
        let name = match rng.below(if self.has_file { 11 } else { 4 }) {
            0 => self.flag(&some_flag, value),
            1 => self.variable(&some_flag, value),
            2 => self.variable(&format!("cfg-{flag}"), value),
            3 => self.variable(&format!("{section}-{key}"), value),
            4 => self.key(section, &misspell(rng, key), value),
            5 => self.key("", &some_key, value),
            6 => self.key(section, &some_flag, value),
            7 => self.key("", &some_flag, value),
            8 => {
                let other = if section.is_empty() { PEERS.to_owned() } else { misspell(rng, section) };
                self.key(&other, &some_key, value)
            }
            9 => {
                self.second_document.push(format!("{some_key}: {value}"));
                some_key
            }
            // The line of a template follows the operator's.
            _ => {
                self.key(section, key, value);
                self.key(section, key, if value == "true" { "false" } else { "''" })
            }
        };
        // An error about a combination has the right spelling.
        self.names.extend([name, key.to_owned()]);
    }

    fn start(&self, dir: &Path) -> Process {
        let mut command = Command::for_test(server_binary());
        command.current_dir(dir).args(&self.flags).envs(self.variables.iter().cloned());
        if self.is_bitnami {
            command.envs([("GRAVEN_IMAGE", "bitnami"), ("ALLOW_NONE_AUTHENTICATION", "yes")]);
        }
        if self.has_file {
            let section = |(name, lines): (&String, &Vec<String>)| match name.as_str() {
                "" => lines.join("\n") + "\n",
                _ => format!("{name}:\n  {}\n", lines.join("\n  ")),
            };
            let first: String = self.sections.iter().map(section).collect();
            fs::write(dir.join("settings"), format!("{first}---\n{}", self.second_document.join("\n")))
                .unwrap();
            command.arg("--config-file=settings");
        }
        Process::start(command)
    }
}

fn misspell(rng: &mut SeededRng, name: &str) -> String {
    let (mut bytes, at) = (name.as_bytes().to_vec(), 1 + rng.below(name.len() - 2));
    match rng.below(7) {
        0 => return name.replace('-', "_"),
        1 => return name.replace('-', ""),
        2 => return format!("{name}s"),
        3 => _ = bytes.remove(at),
        4 => bytes.swap(at, at + 1),
        5 => bytes.insert(at, bytes[at]),
        _ => bytes[at] = b'q',
    }
    String::from_utf8(bytes).unwrap()
}

struct Port<'c> {
    address: SocketAddr,
    is_secure: bool,
    ca: &'c TestCa,
}

impl Port<'_> {
    /// A client that also trusts the member's self-signed certificates.
    fn config(&self, dir: &Path, identity: Option<&Identity>, is_tls12: bool) -> ClientConfig {
        let versions = if is_tls12 { &[&version::TLS12] } else { DEFAULT_VERSIONS };
        let mut config = client_config(&[self.ca], identity, versions);
        let made =
            ["client", "peer"].map(|kind| fs::read(dir.join(format!("data/fixtures/{kind}/cert.pem"))));
        let mut trusted = net::tls::certificates(&made.into_iter().flatten().flatten().collect::<Vec<_>>())
            .unwrap_or_default();
        trusted.push(self.ca.der().clone());
        config.dangerous().set_certificate_verifier(net::tls::server_verifier(trusted));
        config
    }

    /// `None` if the handshake fails.
    fn status(&self, config: ClientConfig, request: &[u8]) -> Option<u16> {
        match self.is_secure {
            true => https(self.address, config, request).ok().map(|response| response.status),
            false => Some(Connection::open(self.address).unwrap().exchange(request).unwrap().status),
        }
    }

    /// `None` asks for a client with every right.
    async fn admits(&self, dir: &Path, intruder: Option<Intruder>) -> bool {
        let identity = match intruder {
            Some(Intruder::Anonymous) => None,
            Some(Intruder::OfAnotherCa) => Some(TestCa::new().identity("good")),
            Some(Intruder::Revoked) => {
                Some(self.ca.identity_with("good", |params| params.serial_number = Some(REVOKED.into())))
            }
            Some(Intruder::WithAnotherName) => Some(self.ca.identity_at("other", &["127.0.0.1"])),
            _ => Some(self.ca.identity("good")),
        };
        let is_tls12 = matches!(intruder, Some(Intruder::Tls12 | Intruder::WithAnotherSuite));
        let config = self.config(dir, identity.as_ref(), is_tls12);
        let put = |host: &str| {
            let body = r#"{"key":"YQ=="}"#;
            format!(
                "POST /v3/kv/put HTTP/1.1\r\nHost: {host}\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            )
        };
        match intruder {
            // These settings concern one kind of listener, and etcd's own example has the first two without TLS.
            Some(Intruder::Tls12 | Intruder::WithAnotherSuite) if !self.is_secure => false,
            Some(Intruder::AtAnotherHost) if self.is_secure => false,
            Some(Intruder::WithAnotherSuite) => {
                let Ok(stream) = tls_connect(self.address, Arc::new(config)).await else { return false };
                let suite = stream.get_ref().1.negotiated_cipher_suite().unwrap().suite();
                suite != CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384
            }
            Some(Intruder::AtAnotherHost) => self.status(config, put("other").as_bytes()) == Some(200),
            Some(Intruder::OfTheGateway) => self.status(config, put("localhost").as_bytes()) == Some(200),
            Some(Intruder::WithoutLogin) if !self.is_secure => {
                Client::connect(self.address).await.put("a", "").await.is_ok()
            }
            Some(Intruder::WithoutLogin) => {
                let Ok(stream) = tls_connect(self.address, Arc::new(config)).await else { return false };
                let Ok(client) = Client::over(stream).await else { return false };
                client.put("a", "").await.is_ok()
            }
            _ => self.status(config, &http::request("GET", "/version", &[], "")).is_some(),
        }
    }
}

/// Returns whether the member has started.
async fn check(seed: u64, ca: &TestCa) -> Result<bool, String> {
    let (dir, rng) = (memory_dir(), &mut SeededRng::new(seed));
    let dir = dir.path();
    ca.identity("good").write(dir, "server");
    fs::write(dir.join("ca.crt"), ca.pem()).unwrap();
    fs::write(dir.join("crl"), ca.crl(&[REVOKED])).unwrap();
    fs::write(dir.join("users.json"), r#"{"users": [{"name": "root"}]}"#).unwrap();
    fs::write(dir.join("password"), "password").unwrap();

    let mut written = Written { has_file: !rng.one_in(3), is_bitnami: rng.one_in(5), ..Written::default() };
    for (name, value) in [
        ("data-dir", "data"),
        ("advertise-client-urls", "http://127.0.0.1:1"),
        ("initial-advertise-peer-urls", "http://127.0.0.1:1"),
        ("wal-segment-bytes", "4194304"),
        ("wal-sync-method", "fdatasync"),
        ("bcrypt-cost", "4"),
    ] {
        written.set((name, "", name), value);
    }
    let is_secure = [written.listen(rng, "client", "", CLIENTS), written.listen(rng, "peer", "peer-", PEERS)];
    let mut chosen: Vec<usize> = (0..=rng.below(3)).map(|_| rng.below(RESTRICTIONS.len())).collect();
    let side = |at: usize| usize::from(RESTRICTIONS[at].0.starts_with("peer-"));
    // Each of the first ten needs the CA of its side.
    for at in chosen.clone().into_iter().filter(|at| *at < 10) {
        if rng.one_in(4) { written.has_mistake = true } else { chosen.push(side(at)) }
    }
    chosen.sort_unstable();
    chosen.dedup();
    // etcd's errors for these pairs name no flag.
    for (first, second) in [(7, 8), (10, 11)] {
        if chosen.contains(&first) {
            chosen.retain(|at| *at != second);
        }
    }
    chosen.iter().for_each(|at| written.restrict(rng, RESTRICTIONS[*at]));

    let mut member = written.start(dir);
    let fail =
        |what: String, member: &Process| Err(format!("seed {seed}: {what}: {written:?}\n{}", member.log()));
    let mut address = |text| member.find_line(&[text]).unwrap().as_deref().map(address_in);
    let (Some(peers), Some(clients)) = (address("serving peer traffic"), address("serving client traffic"))
    else {
        let log = member.log();
        let error = log.lines().rfind(|line| !line.contains("--help")).unwrap_or_default();
        let is_named = written.names.iter().any(|name| error.contains(name));
        return if is_named && written.has_mistake {
            Ok(false)
        } else {
            fail("it has not started".into(), &member)
        };
    };
    let ports = [(clients, is_secure[0]), (peers, is_secure[1])].map(|(address, is_secure)| Port {
        address,
        is_secure,
        ca,
    });
    for at in chosen {
        let (port, (flag, .., intruder)) = (&ports[side(at)], RESTRICTIONS[at]);
        if port.admits(dir, Some(intruder)).await {
            return fail(format!("{flag} is lost"), &member);
        }
        if !written.has_mistake && !port.admits(dir, None).await {
            return fail(format!("{flag} refuses everybody"), &member);
        }
    }
    Ok(true)
}

#[test]
fn a_demand_for_certificates_needs_a_ca() {
    let dir = memory_dir();
    TestCa::new().identity("good").write(dir.path(), "server");
    let flags = "--listen-client-urls=https://127.0.0.1:0 --advertise-client-urls=https://127.0.0.1:1 \
                 --listen-peer-urls=http://127.0.0.1:0 --cert-file=server.crt --key-file=server.key --client-cert-auth";
    let written = Written { flags: flags.split(' ').map(str::to_owned).collect(), ..Written::default() };
    let mut member = written.start(dir.path());
    assert_eq!(member.find_line(&["serving client traffic"]).unwrap(), None);
    assert!(member.log().contains("name those to trust with --trusted-ca-file"), "{}", member.log());
}

#[tokio::test]
async fn no_configuration_starts_with_a_restriction_lost() {
    let (ca, mut outcomes) = (TestCa::new(), Vec::new());
    for seed in seeds(0..sized(30, 1000)) {
        outcomes.push(check(seed, &ca).await);
    }
    let count = |started| outcomes.iter().filter(|outcome| **outcome == Ok(started)).count();
    let failures: Vec<_> = outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).collect();
    let summary = format!("{} started, {} refused, {} wrong", count(true), count(false), failures.len());
    println!("{summary}");
    if let Some(first) = failures.first() {
        let seeds: Vec<_> = failures.iter().filter_map(|failure| failure.split(": Written").next()).collect();
        panic!("{summary}: {seeds:#?}\n{first}");
    }
}
