//! TLS: who gets in, what is spoken, and files that change under a running server.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use front::loops::{Protocols, Security};
use front::tls::{AllowedNames, ClientAuth, Endpoint, Settings, Tls, Version};
use rcgen::{ExtendedKeyUsagePurpose, date_time_ymd};
use rustls::DEFAULT_VERSIONS;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tls::testing::{Authority, Identity, config};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::client::{Client, within};
use crate::echo::Server;

const REVOKED: u64 = 66;

fn settings(folder: &Path, callers: Option<ClientAuth>) -> Settings {
    Settings {
        endpoint: Endpoint::Client,
        certificate: folder.join("server.crt"),
        key: folder.join("server.key"),
        callers,
        suites: Vec::new(),
        versions: (Version::Tls12, Version::Tls13),
    }
}

fn start(settings: Settings) -> Server {
    let tls = Arc::new(Tls::open(settings).unwrap());
    Server::under(Security::Either(tls), |_| {}, Protocols::EVERYTHING)
}

async fn connect(
    address: SocketAddr,
    authority: &Authority,
    identity: Option<&Identity>,
    protocol: &str,
) -> io::Result<TlsStream<TcpStream>> {
    let mut config = config(&[authority], identity, DEFAULT_VERSIONS);
    config.alpn_protocols = vec![protocol.into()];
    let socket = TcpStream::connect(address).await?;
    within(TlsConnector::from(Arc::new(config)).connect("localhost".try_into().unwrap(), socket)).await
}

/// What `GET /name` answers: who the server takes the caller for.
async fn name(address: SocketAddr, authority: &Authority, identity: Option<&Identity>) -> io::Result<String> {
    let mut stream = connect(address, authority, identity, "http/1.1").await?;
    stream.write_all(b"GET /name HTTP/1.0\r\n\r\n").await?;
    let mut answer = String::new();
    within(stream.read_to_string(&mut answer)).await?;
    Ok(answer.rsplit("\r\n\r\n").next().unwrap().to_owned())
}

#[tokio::test]
async fn one_port_speaks_grpc_and_http_with_tls_and_without() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    authority.identity("server").write(dir.path(), "server");
    let server = start(settings(dir.path(), None));
    let secure = connect(server.address, &authority, None, "h2").await.unwrap();
    assert_eq!(secure.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let mut secure = Client::over(secure, &h2::client::Builder::new()).await;
    let mut plain = Client::open(server.address).await;
    // More than TLS and the socket take at once.
    let length = (1u32 << 20).to_be_bytes();
    for client in [&mut secure, &mut plain] {
        assert_eq!(client.unary("/etcdserverpb.KV/Range", b"hello").await.messages, [&b"hello"[..]]);
        let long = client.unary("/etcdserverpb.KV/Compact", &length).await;
        assert_eq!(long.messages[0].len(), 1 << 20);
    }
    assert_eq!(name(server.address, &authority, None).await.unwrap(), "");
}

/// Whoever prefers HTTP/2 must not be offered it where only HTTP/1.1 is spoken.
#[tokio::test]
async fn a_listener_offers_what_it_serves() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    authority.identity("server").write(dir.path(), "server");
    let tls = Arc::new(Tls::open(settings(dir.path(), None)).unwrap());
    let server = Server::under(Security::Tls(tls), |_| {}, Protocols::HTTP);
    assert!(connect(server.address, &authority, None, "h2").await.is_err());
    let stream = connect(server.address, &authority, None, "http/1.1").await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
}

#[tokio::test]
async fn callers_are_known_by_their_certificates() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    authority.identity("server").write(dir.path(), "server");
    fs::write(dir.path().join("ca"), authority.pem()).unwrap();
    fs::write(dir.path().join("crl"), authority.revocations(&[REVOKED])).unwrap();
    let callers = |allowed| ClientAuth {
        authorities: Some(dir.path().join("ca")),
        revoked: Some(dir.path().join("crl")),
        allowed,
        check_address: false,
        tell_name: true,
    };
    let good = authority.identity("alice");
    let cases = [
        ("good", Some(good.clone()), true),
        ("none", None, false),
        ("another authority", Some(Authority::new().identity("alice")), false),
        (
            "expired",
            Some(authority.identity_with("alice", |c| c.not_after = date_time_ymd(2020, 1, 1))),
            false,
        ),
        (
            "revoked",
            Some(authority.identity_with("alice", |c| c.serial_number = Some(REVOKED.into()))),
            false,
        ),
        (
            "for servers",
            Some(authority.identity_with("alice", |c| {
                c.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
            })),
            false,
        ),
        ("the authority itself", Some(authority.itself()), true),
    ];
    let server = start(settings(dir.path(), Some(callers(AllowedNames::Anyone))));
    for (what, identity, passes) in &cases {
        let answer = name(server.address, &authority, identity.as_ref()).await;
        assert_eq!(answer.is_ok(), *passes, "{what}: {answer:?}");
    }
    assert_eq!(name(server.address, &authority, Some(&good)).await.unwrap(), "alice");
    for (allowed, passes) in [
        (AllowedNames::CommonNames(vec!["bob".into(), "alice".into()]), true),
        (AllowedNames::CommonNames(vec!["bob".into()]), false),
        (AllowedNames::Hostnames(vec!["localhost".into()]), true),
        (AllowedNames::Hostnames(vec!["elsewhere".into()]), false),
    ] {
        let server = start(settings(dir.path(), Some(callers(allowed.clone()))));
        let answer = name(server.address, &authority, Some(&good)).await;
        assert_eq!(answer.is_ok(), passes, "{allowed:?}: {answer:?}");
    }
}

#[tokio::test]
async fn files_that_change_count_from_the_next_connection_on() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    authority.identity("server").write(dir.path(), "server");
    let server = start(settings(dir.path(), None));
    let shown = async || {
        let stream = connect(server.address, &authority, None, "h2").await.unwrap();
        stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
    };
    let first = shown().await;
    let other = authority.identity("server");
    // Between the two files nothing fits together, and what was stays.
    fs::write(dir.path().join("server.crt"), &other.certificate).unwrap();
    assert_eq!(shown().await, first);
    fs::write(dir.path().join("server.key"), &other.key).unwrap();
    assert_eq!(shown().await, CertificateDer::from_pem_slice(other.certificate.as_bytes()).unwrap().to_vec());
}

#[tokio::test]
async fn a_revocation_counts_at_once_even_beside_a_broken_certificate() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    authority.identity("server").write(dir.path(), "server");
    fs::write(dir.path().join("ca"), authority.pem()).unwrap();
    fs::write(dir.path().join("crl"), authority.revocations(&[1])).unwrap();
    let callers = ClientAuth {
        authorities: Some(dir.path().join("ca")),
        revoked: Some(dir.path().join("crl")),
        ..ClientAuth::default()
    };
    let server = start(settings(dir.path(), Some(callers)));
    let alice = authority.identity_with("alice", |c| c.serial_number = Some(REVOKED.into()));
    name(server.address, &authority, Some(&alice)).await.unwrap();
    fs::write(dir.path().join("server.crt"), "broken").unwrap();
    fs::write(dir.path().join("crl"), authority.revocations(&[REVOKED])).unwrap();
    assert!(name(server.address, &authority, Some(&alice)).await.is_err());
}
