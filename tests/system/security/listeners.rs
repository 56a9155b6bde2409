//! TLS: protocol versions and cipher suites, client authentication on each listener, and the log of rejected clients.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;

use harness::test_support::{Process, TIMEOUT, address_in, member_command, memory_dir};
use net::tls::testing::{Identity, TestCa, client_config};
use rcgen::{SanType, date_time_ymd};
use rustls::DEFAULT_VERSIONS;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::client::{tls_connect, with_timeout};

const REVOKED: u64 = 66;

/// Each client's description, its certificate, and the error that is logged for it (empty if it is accepted).
fn callers(ca: &TestCa) -> [(&'static str, Option<Identity>, &'static str); 6] {
    let adjusted = |adjust: fn(&mut rcgen::CertificateParams)| Some(ca.identity_with("caller", adjust));
    [
        ("good", Some(ca.identity("caller")), ""),
        ("without a certificate", None, "tls: client didn't provide a certificate"),
        (
            "from another CA",
            Some(TestCa::new().identity("caller")),
            "tls: failed to verify certificate: x509: certificate signed by unknown authority",
        ),
        (
            "expired",
            adjusted(|params| params.not_after = date_time_ymd(2020, 1, 1)),
            "tls: failed to verify certificate: x509: certificate has expired or is not yet valid",
        ),
        (
            "revoked",
            adjusted(|params| params.serial_number = Some(REVOKED.into())),
            "transport: certificate serial 42 revoked",
        ),
        (
            "not allowed",
            adjusted(|params| params.subject_alt_names = vec![SanType::IpAddress([127, 0, 0, 9].into())]),
            "client certificate authentication failed",
        ),
    ]
}

/// Starts a member that requires TLS and an allowed certificate on its gRPC, HTTP, metrics and peer listeners.
fn with_client_auth(dir: &Path, ca: &TestCa) -> Process {
    ca.identity("server").write(dir, "server");
    fs::write(dir.join("ca.crt"), ca.pem()).unwrap();
    fs::write(dir.join("crl"), ca.crl(&[REVOKED])).unwrap();
    let path = |name: &str| dir.join(name).display().to_string();
    let mut command = member_command(&dir.join("data"));
    for listener in ["client", "client-http", "metrics", "peer"] {
        command.args([format!("--listen-{listener}-urls"), "https://127.0.0.1:0".to_owned()]);
    }
    command.args(["--initial-advertise-peer-urls", "https://127.0.0.1:1", "--client-crl-file", &path("crl")]);
    command.args(["--peer-crl-file", &path("crl"), "--client-cert-allowed-hostname", "127.0.0.1"]);
    command.args(["--peer-cert-allowed-hostname", "127.0.0.1"]);
    for prefix in ["", "peer-"] {
        command.arg(format!("--{prefix}client-cert-auth"));
        for (flag, file) in [("cert", "server.crt"), ("key", "server.key"), ("trusted-ca", "ca.crt")] {
            command.args([format!("--{prefix}{flag}-file"), path(file)]);
        }
    }
    Process::start(command)
}

/// Whether a client gets a response: the SETTINGS frame if `path` is empty, otherwise status 200 for that path.
async fn is_served(address: SocketAddr, ca: &TestCa, caller: Option<&Identity>, path: &str) -> bool {
    let mut config = client_config(&[ca], caller, DEFAULT_VERSIONS);
    let (protocol, bytes) = match path {
        "" => ("h2", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_owned()),
        path => ("http/1.1", format!("GET {path} HTTP/1.0\r\n\r\n")),
    };
    config.alpn_protocols = vec![protocol.into()];
    let Ok(mut stream) = tls_connect(address, Arc::new(config)).await else { return false };
    let mut response = [0; 12];
    // With TLS 1.3 a client learns of its rejection only when it reads.
    let written = stream.write_all(bytes.as_bytes()).await;
    written.is_ok()
        && with_timeout(stream.read_exact(&mut response)).await.is_ok()
        && (response[3] == 4 || response.ends_with(b" 200"))
}

/// GHSA-3wh4-j44w-pg92, CVE-2026-59818: a revocation list applies to every listener.
#[tokio::test]
async fn s12_every_listener_verifies_client_certificates() {
    let (dir, ca) = (memory_dir(), TestCa::new());
    let mut member = with_client_auth(dir.path(), &ca);
    let mut listener = |serves, path| (address_in(&member.line(serves)), path);
    let listeners = [
        listener("serving peer traffic", "/members"),
        listener("serving metrics", "/metrics"),
        listener("serving client traffic securely", ""),
        listener("serving client traffic securely", "/health"),
    ];
    for (name, identity, rejection) in callers(&ca) {
        for (address, path) in listeners {
            let is_served = is_served(address, &ca, identity.as_ref(), path).await;
            assert_eq!(is_served, rejection.is_empty(), "{name}, {path:?}");
        }
    }
}

#[tokio::test]
async fn s23_logs_the_address_and_reason_of_a_rejected_client() {
    let (dir, ca) = (memory_dir(), TestCa::new());
    let mut member = with_client_auth(dir.path(), &ca);
    let address = member.address();
    for (name, identity, rejection) in
        callers(&ca).into_iter().filter(|(.., rejection)| !rejection.is_empty())
    {
        assert!(!is_served(address, &ca, identity.as_ref(), "").await);
        let line = member.line("rejected connection on client endpoint");
        assert!(line.contains(&format!("\"error\":\"{rejection}")), "{name}: {line}");
        assert!(line.contains("\"remote-addr\":\"127.0.0.1:"), "{name}: {line}");
    }
    let mut plain = TcpStream::connect(address).unwrap();
    plain.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    let caller = plain.local_addr().unwrap().to_string();
    let line = member.line("rejected connection on client endpoint");
    assert!(
        line.contains("first record does not look like a TLS handshake") && line.contains(&caller),
        "{line}"
    );
}

/// A ClientHello of TLS 1.2 or older, with one cipher suite and the elliptic-curve extensions.
fn client_hello(version: u16, suite: u16) -> Vec<u8> {
    const EXTENSIONS: &[u8] = b"\0\x0a\0\x04\0\x02\0\x1d\0\x0b\0\x02\x01\0\0\x0d\0\x04\0\x02\x04\x03";
    let sized = |bytes: &[u8]| [&u16::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat();
    let body = [
        &version.to_be_bytes()[..],
        &[7; 32],
        &[0],
        &sized(&suite.to_be_bytes()),
        &[1, 0],
        &sized(EXTENSIONS),
    ];
    let message = [&[1, 0][..], &sized(&body.concat())].concat();
    [&[0x16, 3, 1][..], &sized(&message)].concat()
}

#[test]
fn s10_rejects_old_tls_versions_and_weak_cipher_suites() {
    const TLS12: u16 = 0x0303;
    const ECDHE_ECDSA_AES128_GCM: u16 = 0xc02b;
    const ECDHE_ECDSA_AES256_GCM: u16 = 0xc02c;
    let only_256 = ["--cipher-suites", "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"];
    let only_13 = ["--tls-min-version", "TLS1.3"];
    let with_cbc =
        "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384";
    let only_cbc = "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA";
    type Hellos<'a> = &'a [(u16, u16, bool)];
    let cases: [(&[&str], Hellos<'_>); 5] = [
        (
            &[],
            &[
                (TLS12, ECDHE_ECDSA_AES128_GCM, true),
                (TLS12, ECDHE_ECDSA_AES256_GCM, true),
                // TLS 1.1, 1.0 and SSL 3.
                (0x0302, ECDHE_ECDSA_AES128_GCM, false),
                (0x0301, ECDHE_ECDSA_AES128_GCM, false),
                (0x0300, ECDHE_ECDSA_AES128_GCM, false),
                // CBC with SHA-1, RSA without forward secrecy, RC4, 3DES, and no encryption at all.
                (TLS12, 0xc009, false),
                (TLS12, 0x009c, false),
                (TLS12, 0xc007, false),
                (TLS12, 0x000a, false),
                (TLS12, 0x0002, false),
            ],
        ),
        (&only_256, &[(TLS12, ECDHE_ECDSA_AES128_GCM, false), (TLS12, ECDHE_ECDSA_AES256_GCM, true)]),
        (&only_13, &[(TLS12, ECDHE_ECDSA_AES128_GCM, false)]),
        // An unsupported suite is ignored, and enables no other.
        (
            &[with_cbc],
            &[
                (TLS12, 0xc009, false),
                (TLS12, ECDHE_ECDSA_AES128_GCM, false),
                (TLS12, ECDHE_ECDSA_AES256_GCM, true),
            ],
        ),
        (&[only_cbc], &[(TLS12, 0xc009, false), (TLS12, ECDHE_ECDSA_AES128_GCM, false)]),
    ];
    for (flags, hellos) in cases {
        let dir = memory_dir();
        let mut command = member_command(&dir.path().join("data"));
        command.args(["--auto-tls", "--listen-client-urls", "https://127.0.0.1:0"]).args(flags);
        let mut member = Process::start(command);
        let address = member.address();
        let has_warned = member.log().contains(r#""cipher-suites":"TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA""#);
        assert_eq!(has_warned, flags.concat().contains("CBC"), "{}", member.log());
        for (version, suite, is_accepted) in hellos {
            let mut socket = TcpStream::connect(address).unwrap();
            socket.set_read_timeout(Some(TIMEOUT)).unwrap();
            socket.write_all(&client_hello(*version, *suite)).unwrap();
            let mut response = [0];
            socket.read_exact(&mut response).unwrap();
            let (handshake, alert) = ([0x16], [0x15]);
            let expected = if *is_accepted { handshake } else { alert };
            assert_eq!(response, expected, "{flags:?}: version {version:#x}, suite {suite:#x}");
        }
    }
}
