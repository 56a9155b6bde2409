//! Certificates and keys in PEM format, with the error texts of Go's `crypto/tls`.

use std::io::ErrorKind;
use std::path::Path;

use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::p521;
use crate::x509::{Certificate, key_algorithm};

/// Which half of a key pair is invalid, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyPairError {
    /// The certificate is missing or malformed.
    Certificate(String),
    /// The key is missing or malformed, or does not match the certificate.
    Key(String),
}

/// Reads a PEM file.
///
/// # Errors
/// If the read fails. The text is Go's.
pub fn read(path: &Path) -> Result<Vec<u8>, String> {
    match std::fs::read(path) {
        // Remove a byte order mark, which would hide the first block.
        Ok(text) => Ok(text.strip_prefix(b"\xef\xbb\xbf").map(<[u8]>::to_vec).unwrap_or(text)),
        Err(error) => {
            let (call, why) = match error.kind() {
                ErrorKind::NotFound => ("open", "no such file or directory".to_owned()),
                ErrorKind::PermissionDenied => ("open", "permission denied".to_owned()),
                ErrorKind::IsADirectory => ("read", "is a directory".to_owned()),
                _ => ("open", error.to_string()),
            };
            Err(format!("{call} {}: {why}", path.display()))
        }
    }
}

/// Returns the certificates in a PEM text, and skips other blocks.
///
/// # Errors
/// If a certificate block is malformed.
pub fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    CertificateDer::pem_slice_iter(text).collect::<Result<_, _>>().map_err(|_| malformed())
}

/// Parses a certificate chain and its private key.
///
/// # Errors
/// If either is missing or malformed, or they do not match.
pub fn parse_key_pair(certificate: &[u8], key: &[u8]) -> Result<CertifiedKey, KeyPairError> {
    let chain = certificates(certificate).map_err(KeyPairError::Certificate)?;
    let Some(first) = chain.first() else {
        return Err(KeyPairError::Certificate(no_certificate(&labels(certificate))));
    };
    let Ok(secret) = PrivateKeyDer::from_pem_slice(key) else {
        return Err(KeyPairError::Key(no_key(&labels(key))));
    };
    let Some(signing) = any_supported_type(&secret).ok().or_else(|| p521::signing_key(&secret)) else {
        let why = "tls: failed to parse private key: it must be RSA of at least 2048 bits, ECDSA on P-256, P-384 or \
                   P-521, or Ed25519";
        return Err(KeyPairError::Key(why.to_owned()));
    };
    // rustls cannot parse version 1 certificates, which `openssl x509 -req` creates and Go accepts.
    let parsed = Certificate::parse(first).ok_or_else(|| KeyPairError::Certificate(malformed()))?;
    // All supported key types provide their public key.
    if let Some(public) = signing.public_key().filter(|public| public.as_ref() != parsed.public_key) {
        return Err(KeyPairError::Key(match key_algorithm(&public) == key_algorithm(parsed.public_key) {
            true => "tls: private key does not match public key".to_owned(),
            false => "tls: private key type does not match public key type".to_owned(),
        }));
    }
    Ok(CertifiedKey::new(chain, signing))
}

fn malformed() -> String {
    "x509: malformed certificate".to_owned()
}

fn labels(text: &[u8]) -> Vec<String> {
    let lines = text.split(|byte| *byte == b'\n').map(|line| line.trim_ascii_end());
    let labels = lines.filter_map(|line| line.strip_prefix(b"-----BEGIN ")?.strip_suffix(b"-----"));
    labels.map(|label| String::from_utf8_lossy(label).into_owned()).collect()
}

fn no_certificate(labels: &[String]) -> String {
    match labels {
        [] => "tls: failed to find any PEM data in certificate input".to_owned(),
        [label] if label.ends_with("PRIVATE KEY") => {
            "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may have \
             been switched"
                .to_owned()
        }
        labels => format!(
            "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the following \
             types: [{}]",
            labels.join(" ")
        ),
    }
}

fn no_key(labels: &[String]) -> String {
    match labels {
        [] => "tls: failed to find any PEM data in key input".to_owned(),
        [label] if label == "CERTIFICATE" => {
            "tls: found a certificate rather than a key in the PEM for the private key".to_owned()
        }
        labels if labels.iter().any(|label| label == "ENCRYPTED PRIVATE KEY") => {
            "tls: failed to parse private key: it is encrypted".to_owned()
        }
        labels if labels.iter().any(|label| label.ends_with("PRIVATE KEY")) => {
            "tls: failed to parse private key".to_owned()
        }
        labels => format!(
            "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM blocks of the \
             following types: [{}]",
            labels.join(" ")
        ),
    }
}
