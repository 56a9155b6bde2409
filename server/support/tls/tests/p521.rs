//! Keys on P-521, as etcd's `--auto-tls` makes them: shown by servers and by clients, and believed by both.
//!
//! `keys/auto` has signed itself, as an authority; `keys/signed` is signed by it, with SHA-256.

#![expect(clippy::unwrap_used, reason = "a test ends where something is not as expected")]

use std::path::PathBuf;
use std::sync::Arc;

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

fn authority() -> CertificateDer<'static> {
    tls::certificates(&tls::read(&file("auto.crt")).unwrap()).unwrap().remove(0)
}

/// A server that shows this, and wants a certificate of the authority.
fn server(name: &str, version: &'static SupportedProtocolVersion) -> ServerConnection {
    let [certificate, key] = ["crt", "key"].map(|end| tls::read(&file(&format!("{name}.{end}"))).unwrap());
    let pair = tls::pair(&certificate, &key).unwrap();
    let provider = Arc::new(tls::provider());
    let mut roots = RootCertStore::empty();
    roots.add(authority()).unwrap();
    let callers =
        WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build().unwrap();
    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_client_cert_verifier(callers)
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

/// Hands over what one has to say.
fn tell(from: &mut Connection, to: &mut Connection) -> Result<(), rustls::Error> {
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

fn shake(client: ClientConnection, server: ServerConnection) -> Result<(), rustls::Error> {
    let (mut client, mut server) = (Connection::from(client), Connection::from(server));
    while client.is_handshaking() || server.is_handshaking() {
        tell(&mut client, &mut server)?;
        tell(&mut server, &mut client)?;
    }
    Ok(())
}

#[test]
fn both_sides_may_have_keys_on_p521() {
    for version in [&version::TLS12, &version::TLS13] {
        for name in ["auto", "signed"] {
            for skips in [false, true] {
                assert_eq!(
                    shake(client(skips), server(name, version)),
                    Ok(()),
                    "{name}, {version:?}, {skips}"
                );
            }
        }
    }
}

/// The canary of the test above: what it believes is looked at.
#[test]
fn a_key_that_is_not_the_certificates_is_found_out() {
    let [certificate, key] = ["signed.crt", "auto.key"].map(|name| tls::read(&file(name)).unwrap());
    let wrong = tls::pair(&certificate, &key).unwrap_err();
    assert_eq!(wrong, tls::Wrong::Key("tls: private key does not match public key".to_owned()));
}
