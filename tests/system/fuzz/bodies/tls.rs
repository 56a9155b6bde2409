//! Certificates and revocation lists, in DER and in PEM.

use std::sync::LazyLock;

use net::tls::testing::TestCa;
use net::tls::{Certificate, ParsedCertificate, revoked_serials};

static CA: LazyLock<TestCa> = LazyLock::new(TestCa::new);

pub(super) fn certificates() -> Vec<Vec<u8>> {
    let identity = CA.identity("somebody").certificate;
    let identity = net::tls::certificates(identity.as_bytes()).expect("a certificate");
    vec![CA.der().to_vec(), identity[0].to_vec()]
}

pub(super) fn certificate(bytes: &[u8]) {
    if let Some(parsed) = Certificate::parse(bytes) {
        assert!(parsed.serial.len() + parsed.common_name.len() <= 3 * bytes.len());
    }
    if let Ok(parsed) = ParsedCertificate::parse(bytes) {
        let _ = parsed.verify_hostname("localhost");
    }
}

pub(super) fn lists() -> Vec<Vec<u8>> {
    vec![CA.crl(&[66, 700])]
}

pub(super) fn revocations(bytes: &[u8]) {
    if let Some(serials) = revoked_serials(bytes) {
        assert!(serials.iter().map(|serial| serial.len()).sum::<usize>() < bytes.len());
    }
}

pub(super) fn texts() -> Vec<Vec<u8>> {
    let (text, identity) = (CA.pem(), CA.identity("somebody"));
    vec![
        format!("{text}\n{}", text.replace('\n', "\r\n")).into_bytes(),
        [identity.certificate, identity.key].concat().into_bytes(),
    ]
}

/// PEM text with certificates and possibly a key.
pub(super) fn pem(bytes: &[u8]) {
    for der in net::tls::certificates(bytes).unwrap_or_default() {
        certificate(&der);
    }
    let _ = net::tls::parse_key_pair(bytes, bytes);
}
