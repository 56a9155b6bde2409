//! TLS: client authentication, protocol negotiation, and reloading of changed files.

use std::fs;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use harness::test_support;
use harness::test_support::http::Connection;
use harness::test_support::memory_dir;
use net::front::loops::{Protocols, Security};
use net::front::tls::{AllowedNames, ClientAuth, Endpoint, Settings, Tls, Version};
use net::tls::testing::{Identity, TestCa, client_config};
use rcgen::{ExtendedKeyUsagePurpose, IsCa, date_time_ymd};
use rustls::DEFAULT_VERSIONS;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::client::{Client, within};
use crate::echo::Server;

const REVOKED: u64 = 66;

pub(crate) fn settings(dir: &Path, client_auth: Option<ClientAuth>) -> Settings {
    Settings {
        endpoint: Endpoint::Client,
        certificate: dir.join("server.crt"),
        key: dir.join("server.key"),
        callers: client_auth,
        suites: Vec::new(),
        versions: (Version::Tls12, Version::Tls13),
    }
}

fn start(settings: Settings) -> Server {
    let tls = Arc::new(Tls::open(settings).unwrap());
    Server::with_security(Security::Either(tls), |_| {}, Protocols::EVERYTHING)
}

pub(crate) async fn connect(
    address: SocketAddr,
    ca: &TestCa,
    identity: Option<&Identity>,
    protocol: &str,
) -> io::Result<TlsStream<TcpStream>> {
    let mut config = client_config(&[ca], identity, DEFAULT_VERSIONS);
    config.alpn_protocols = vec![protocol.into()];
    let socket = TcpStream::connect(address).await?;
    within(TlsConnector::from(Arc::new(config)).connect("localhost".try_into().unwrap(), socket)).await
}

/// The client's common name, as the server reports it at `GET /name`.
fn common_name(address: SocketAddr, ca: &TestCa, identity: Option<&Identity>) -> io::Result<String> {
    get_name(address, client_config(&[ca], identity, DEFAULT_VERSIONS))
}

fn get_name(address: SocketAddr, mut config: rustls::ClientConfig) -> io::Result<String> {
    config.alpn_protocols = vec!["http/1.1".into()];
    let session = rustls::ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    let socket = std::net::TcpStream::connect(address)?;
    socket.set_read_timeout(Some(test_support::TIMEOUT))?;
    let mut connection = Connection::new(rustls::StreamOwned::new(session, socket));
    let response = connection.exchange("GET /name HTTP/1.0\r\n\r\n")?;
    // Fails if the server omits the TLS `close_notify`.
    Ok(response.body + &connection.read_until_closed()?)
}

#[tokio::test]
async fn a_client_sends_one_hello_whichever_key_exchange_it_prefers() {
    use rustls::HandshakeKind::{Full, Resumed};
    use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};

    let (dir, ca) = (memory_dir(), TestCa::new());
    let identity = ca.identity("server");
    identity.write(dir.path(), "server");
    let server = start(settings(dir.path(), None));
    // A client has key shares for its first group, and for X25519 if that is a part of it. The first list is Go's.
    let lists = [
        vec![X25519MLKEM768, X25519, SECP256R1, SECP384R1],
        vec![X25519, SECP256R1, SECP384R1],
        vec![X25519, SECP256R1, SECP384R1, X25519MLKEM768],
        vec![SECP256R1, SECP384R1, X25519],
        vec![SECP384R1, X25519, SECP256R1],
    ];
    for kx_groups in lists {
        let first = kx_groups[0].name();
        let provider = rustls::crypto::CryptoProvider { kx_groups, ..net::tls::provider() };
        let verifier = net::tls::server_verifier(net::tls::certificates(ca.pem().as_bytes()).unwrap());
        let config =
            rustls::ClientConfig::builder_with_provider(provider.into()).with_protocol_versions(&[&TLS13]);
        let config =
            config.unwrap().dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
        let connector = TlsConnector::from(Arc::new(config));
        for kind in [Full, Resumed] {
            let socket = TcpStream::connect(server.address).await.unwrap();
            let mut stream =
                within(connector.connect("localhost".try_into().unwrap(), socket)).await.unwrap();
            let connection = stream.get_ref().1;
            let group = connection.negotiated_key_exchange_group().map(|group| group.name());
            assert_eq!((connection.handshake_kind(), group), (Some(kind), Some(first)));
            // The ticket precedes the response.
            stream.write_all(b"GET /name HTTP/1.0\r\n\r\n").await.unwrap();
            within(stream.read_to_end(&mut Vec::new())).await.unwrap();
            // New files with the same certificate keep the sessions.
            identity.write(dir.path(), "server");
        }
    }
}

#[tokio::test]
async fn one_port_serves_grpc_and_http_with_and_without_tls() {
    let (dir, ca) = (memory_dir(), TestCa::new());
    ca.identity("server").write(dir.path(), "server");
    let server = start(settings(dir.path(), None));
    let secure = connect(server.address, &ca, None, "h2").await.unwrap();
    assert_eq!(secure.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let mut secure = Client::over(secure, &h2::client::Builder::new()).await;
    let mut plain = Client::open(server.address).await;
    // Larger than the TLS and socket buffers.
    let length = (1u32 << 20).to_be_bytes();
    for client in [&mut secure, &mut plain] {
        assert_eq!(client.unary("/etcdserverpb.KV/Range", b"hello").await.messages, [&b"hello"[..]]);
        let long = client.unary("/etcdserverpb.KV/Compact", &length).await;
        assert_eq!(long.messages[0].len(), 1 << 20);
    }
    assert_eq!(common_name(server.address, &ca, None).unwrap(), "");
}

/// etcd limits pings only where grpc-go serves the connection.
#[tokio::test]
async fn pings_over_tls_are_limited_only_on_a_port_without_http() {
    let (dir, ca) = (memory_dir(), TestCa::new());
    ca.identity("server").write(dir.path(), "server");
    let tls = Arc::new(Tls::open(settings(dir.path(), None)).unwrap());
    for (serves, is_limited) in [(Protocols::EVERYTHING, false), (Protocols::GRPC, true)] {
        let server = Server::with_security(Security::Tls(tls.clone()), |_| {}, serves);
        let secure = connect(server.address, &ca, None, "h2").await.unwrap();
        let (_send, mut connection) = h2::client::handshake(secure).await.unwrap();
        let mut pings = connection.ping_pong().unwrap();
        tokio::spawn(connection);
        let mut answered = 0;
        while answered < 100 && within(pings.ping(h2::Ping::opaque())).await.is_ok() {
            answered += 1;
        }
        assert_eq!(answered < 100, is_limited, "{serves:?}: {answered}");
    }
}

/// A listener that serves only HTTP/1.1 must not offer HTTP/2.
#[tokio::test]
async fn alpn_offers_only_the_served_protocols() {
    let (dir, ca) = (memory_dir(), TestCa::new());
    ca.identity("server").write(dir.path(), "server");
    let tls = Arc::new(Tls::open(settings(dir.path(), None)).unwrap());
    let server = Server::with_security(Security::Tls(tls), |_| {}, Protocols::HTTP);
    assert!(connect(server.address, &ca, None, "h2").await.is_err());
    let stream = connect(server.address, &ca, None, "http/1.1").await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
}

#[test]
fn authenticates_clients_by_certificate() {
    let (dir, ca) = (memory_dir(), TestCa::new());
    ca.identity("server").write(dir.path(), "server");
    let pinned = TestCa::new_with(|params| params.is_ca = IsCa::ExplicitNoCa);
    fs::write(dir.path().join("ca"), ca.pem() + &pinned.pem()).unwrap();
    fs::write(dir.path().join("crl"), ca.crl(&[REVOKED])).unwrap();
    let client_auth = |allowed| ClientAuth {
        authorities: Some(dir.path().join("ca")),
        revoked: Some(dir.path().join("crl")),
        allowed,
        check_address: false,
        tell_name: true,
    };
    let good = ca.identity("alice");
    let cases = [
        ("good", Some(good.clone()), true),
        ("none", None, false),
        ("another CA", Some(TestCa::new().identity("alice")), false),
        ("expired", Some(ca.identity_with("alice", |c| c.not_after = date_time_ymd(2020, 1, 1))), false),
        ("revoked", Some(ca.identity_with("alice", |c| c.serial_number = Some(REVOKED.into()))), false),
        (
            "for servers",
            Some(ca.identity_with("alice", |c| {
                c.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
            })),
            false,
        ),
        ("the CA itself", Some(ca.own_identity()), true),
        ("version 1", Some(ca.version_1_identity("alice")), true),
        ("pinned", Some(pinned.own_identity()), true),
        ("signed by the pinned client", Some(pinned.identity("root")), false),
    ];
    let server = start(settings(dir.path(), Some(client_auth(AllowedNames::Anyone))));
    for (what, identity, passes) in &cases {
        let response = common_name(server.address, &ca, identity.as_ref());
        assert_eq!(response.is_ok(), *passes, "{what}: {response:?}");
    }
    assert_eq!(common_name(server.address, &ca, Some(&good)).unwrap(), "alice");
    for (allowed, passes) in [
        (AllowedNames::CommonNames(vec!["bob".into(), "alice".into()]), true),
        (AllowedNames::CommonNames(vec!["bob".into()]), false),
        (AllowedNames::Hostnames(vec!["localhost".into()]), true),
        (AllowedNames::Hostnames(vec!["elsewhere".into()]), false),
    ] {
        let server = start(settings(dir.path(), Some(client_auth(allowed.clone()))));
        let response = common_name(server.address, &ca, Some(&good));
        assert_eq!(response.is_ok(), passes, "{allowed:?}: {response:?}");
    }
}

#[test]
fn a_client_must_have_the_key_of_its_certificate() {
    let (dir, ca) = (memory_dir(), TestCa::new());
    ca.identity("server").write(dir.path(), "server");
    fs::write(dir.path().join("ca"), ca.pem()).unwrap();
    let client_auth = ClientAuth { authorities: Some(dir.path().join("ca")), ..ClientAuth::default() };
    let server = start(settings(dir.path(), Some(client_auth)));
    let [alice, other] = [ca.version_1_identity("alice"), ca.identity("other")].map(|identity| {
        net::tls::parse_key_pair(identity.certificate.as_bytes(), identity.key.as_bytes()).unwrap()
    });
    for versions in [&[&TLS12], &[&TLS13]] {
        for (key, passes) in [(&alice.key, true), (&other.key, false)] {
            let mut config = client_config(&[&ca], None, versions);
            let pair = CertifiedKey::new(alice.cert.clone(), Arc::clone(key));
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(pair));
            assert_eq!(get_name(server.address, config).is_ok(), passes, "{versions:?}");
        }
    }
}

#[test]
fn responds_to_a_server_name_with_a_port() {
    const HANDSHAKE_RECORD: u8 = 22;
    let (dir, ca) = (memory_dir(), TestCa::new());
    ca.identity("server").write(dir.path(), "server");
    let server = start(settings(dir.path(), None));
    let (config, name) = (Arc::new(client_config(&[&ca], None, DEFAULT_VERSIONS)), "localhost-2379");
    let mut hello = Vec::new();
    rustls::ClientConnection::new(config, name.try_into().unwrap()).unwrap().write_tls(&mut hello).unwrap();
    let at = hello.windows(name.len()).position(|window| window == name.as_bytes()).unwrap();
    hello[at + "localhost".len()] = b':';
    let mut socket = std::net::TcpStream::connect(server.address).unwrap();
    socket.set_read_timeout(Some(test_support::TIMEOUT)).unwrap();
    socket.write_all(&hello).unwrap();
    let mut record_type = [0];
    socket.read_exact(&mut record_type).unwrap();
    assert_eq!(record_type, [HANDSHAKE_RECORD]);
}

#[tokio::test]
async fn reloads_changed_files_for_the_next_connection() {
    let (dir, ca) = (memory_dir(), TestCa::new());
    ca.identity("server").write(dir.path(), "server");
    let server = start(settings(dir.path(), None));
    let presented_certificate = async || {
        let stream = connect(server.address, &ca, None, "h2").await.unwrap();
        stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
    };
    let first = presented_certificate().await;
    let other = ca.identity("server");
    // While the certificate and the key do not match, the previous pair stays in use.
    fs::write(dir.path().join("server.crt"), &other.certificate).unwrap();
    assert_eq!(presented_certificate().await, first);
    fs::write(dir.path().join("server.key"), &other.key).unwrap();
    assert_eq!(
        presented_certificate().await,
        CertificateDer::from_pem_slice(other.certificate.as_bytes()).unwrap().to_vec()
    );
}

#[test]
fn reloads_the_crl_even_if_the_certificate_file_is_invalid() {
    let (dir, ca) = (memory_dir(), TestCa::new());
    ca.identity("server").write(dir.path(), "server");
    fs::write(dir.path().join("ca"), ca.pem()).unwrap();
    fs::write(dir.path().join("crl"), ca.crl(&[1])).unwrap();
    let client_auth = ClientAuth {
        authorities: Some(dir.path().join("ca")),
        revoked: Some(dir.path().join("crl")),
        ..ClientAuth::default()
    };
    let server = start(settings(dir.path(), Some(client_auth)));
    let alice = ca.identity_with("alice", |c| c.serial_number = Some(REVOKED.into()));
    common_name(server.address, &ca, Some(&alice)).unwrap();
    fs::write(dir.path().join("server.crt"), "broken").unwrap();
    fs::write(dir.path().join("crl"), ca.crl(&[REVOKED])).unwrap();
    assert!(common_name(server.address, &ca, Some(&alice)).is_err());
}
