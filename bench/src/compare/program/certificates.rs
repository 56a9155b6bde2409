//! Certificates for a compared server. They are created for one turn and removed with its directory.

use std::fs;
use std::path::Path;

use net::tls::Settings;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};

use crate::error::{Error, Result};

pub(super) const CA_CERTIFICATE: &str = "cacert.pem";
/// One certificate serves the server, its peer connections and the client.
pub(super) const CERTIFICATE: &str = "cert.pem";
pub(super) const KEY: &str = "key.pem";

/// Writes the files to `dir` and returns the client's TLS settings. Keys use P-256, which servers sign with fastest.
pub(super) fn make_certificates(dir: &Path) -> Result<Settings> {
    let failed = |error: rcgen::Error| Error::Wrong(format!("cannot generate certificates: {error}"));
    let (ca, certificate, key) = pems().map_err(failed)?;
    let write = |name: &str, text: String| {
        let path = dir.join(name);
        fs::write(&path, text).map_err(Error::io("write", &path)).map(|()| Some(path))
    };
    Ok(Settings {
        cacert: write(CA_CERTIFICATE, ca)?,
        cert: write(CERTIFICATE, certificate)?,
        key: write(KEY, key)?,
        ..Settings::default()
    })
}

fn pems() -> Result<(String, String, String), rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "graven-bench's authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?;
    let mut params = CertificateParams::new(["127.0.0.1".to_owned(), "localhost".to_owned()])?;
    params.distinguished_name.push(DnType::CommonName, "graven-bench");
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = params.signed_by(&key, &ca)?;
    Ok((ca.pem(), certificate.pem(), key.serialize_pem()))
}
