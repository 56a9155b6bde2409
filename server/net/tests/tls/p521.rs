//! Handshakes with P-521 keys, which etcd's `--auto-tls` generates, on both the server and the client.
//!
//! `keys/auto` is a self-signed CA. It has signed `keys/signed` with SHA-256.

use std::path::PathBuf;
use std::sync::Arc;

use net::tls;
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{
    ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection, SupportedProtocolVersion,
    version,
};

fn file(name: &str) -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/keys")).join(name)
}

fn ca() -> CertificateDer<'static> {
    tls::certificates(&tls::read(&file("auto.crt")).unwrap()).unwrap().remove(0)
}

/// A server that presents the certificate `name` and requires a client certificate from the CA.
fn server(name: &str, version: &'static SupportedProtocolVersion) -> ServerConnection {
    let [certificate, key] = ["crt", "key"].map(|end| tls::read(&file(&format!("{name}.{end}"))).unwrap());
    let pair = tls::parse_key_pair(&certificate, &key).unwrap();
    let provider = Arc::new(tls::provider());
    let mut roots = RootCertStore::empty();
    roots.add(ca()).unwrap();
    let client_verifier =
        WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build().unwrap();
    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_client_cert_verifier(client_verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
    ServerConnection::new(config.into()).unwrap()
}

fn client(skip_verify: bool) -> ClientConnection {
    let settings = tls::Settings {
        cacert: Some(file("auto.crt")),
        cert: Some(file("signed.crt")),
        key: Some(file("signed.key")),
        skip_verify,
        ..tls::Settings::default()
    };
    ClientConnection::new(settings.config().unwrap().into(), tls::server_name("localhost")).unwrap()
}

fn transfer(from: &mut Connection, to: &mut Connection) -> Result<(), rustls::Error> {
    let mut wire = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut wire).unwrap();
    }
    let mut wire = &wire[..];
    while !wire.is_empty() {
        to.read_tls(&mut wire).unwrap();
        to.process_new_packets()?;
    }
    Ok(())
}

fn handshake(client: ClientConnection, server: ServerConnection) -> Result<(), rustls::Error> {
    let (mut client, mut server) = (Connection::from(client), Connection::from(server));
    while client.is_handshaking() || server.is_handshaking() {
        transfer(&mut client, &mut server)?;
        transfer(&mut server, &mut client)?;
    }
    Ok(())
}

#[test]
fn both_sides_may_have_keys_on_p521() {
    for version in [&version::TLS12, &version::TLS13] {
        for name in ["auto", "signed"] {
            for skips in [false, true] {
                assert_eq!(
                    handshake(client(skips), server(name, version)),
                    Ok(()),
                    "{name}, {version:?}, {skips}"
                );
            }
        }
    }
}

/// A negative control for the test above: keys are really checked.
#[test]
fn rejects_a_key_that_does_not_match_the_certificate() {
    let [certificate, key] = ["signed.crt", "auto.key"].map(|name| tls::read(&file(name)).unwrap());
    let error = tls::parse_key_pair(&certificate, &key).unwrap_err();
    assert_eq!(error, tls::KeyPairError::Key("tls: private key does not match public key".to_owned()));
}
