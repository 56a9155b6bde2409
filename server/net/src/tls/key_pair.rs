//! Pairs a certificate chain with its private key, by the rules and with the error texts of Go's `tls.X509KeyPair`.

use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;

use crate::tls::der::Element;
use crate::tls::keys::{PrivateKey, PublicKey};
use crate::tls::pem::Pem;
use crate::tls::x509::{Certificate, key_algorithm};

/// Which half of a key pair is invalid, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyPairError {
    /// The certificate is missing or malformed.
    Certificate(String),
    /// The key is missing or malformed, or does not match the certificate.
    Key(String),
}

/// Parses a certificate chain and its private key.
///
/// # Errors
/// If either is missing or malformed, or they do not match.
pub fn parse_key_pair(certificate: &[u8], key: &[u8]) -> Result<CertifiedKey, KeyPairError> {
    let (certificate, key) = (Pem::parse(certificate), Pem::parse(key));
    let chain = certificate.blocks.iter().filter(|block| block.label == "CERTIFICATE");
    let chain: Vec<CertificateDer<'static>> = chain.map(|block| block.der.clone().into()).collect();
    let Some(first) = chain.first() else {
        return Err(KeyPairError::Certificate(certificate.explain(&no_certificate(&certificate.labels()))));
    };
    let is_key = |label: &str| label == "PRIVATE KEY" || label.ends_with(" PRIVATE KEY");
    let Some(block) = key.blocks.iter().find(|block| is_key(&block.label)) else {
        return Err(KeyPairError::Key(key.explain(&no_key(&key.labels()))));
    };
    // rustls cannot parse version 1 certificates, which `openssl x509 -req` creates and Go accepts.
    let parsed = Certificate::parse(first).filter(|_| Element::whole(first).is_some());
    let parsed = parsed.ok_or_else(|| KeyPairError::Certificate("x509: malformed certificate".to_owned()))?;
    let unparsed = |why| KeyPairError::Key(format!("tls: failed to parse private key: {why}"));
    let private = PrivateKey::from_block(block).map_err(unparsed)?;
    let own = private.public_key();
    let signing = private.into_signing_key().map_err(unparsed)?;
    let encoded = signing.public_key().map(|encoded| encoded.to_vec()).unwrap_or_default();
    if encoded == parsed.public_key {
        return Ok(CertifiedKey::new(chain, signing));
    }
    Err(match PublicKey::from_spki(parsed.public_key) {
        Err(why) => KeyPairError::Certificate(format!("tls: unusable public key in the certificate: {why}")),
        Ok(certified) if certified == own => KeyPairError::Certificate(
            "x509: the public key is compressed or has a nonstandard encoding; have the certificate issued again"
                .to_owned(),
        ),
        Ok(_) if key_algorithm(&encoded) == key_algorithm(parsed.public_key) => {
            KeyPairError::Key(certificate.explain("tls: private key does not match public key"))
        }
        Ok(_) => KeyPairError::Key("tls: private key type does not match public key type".to_owned()),
    })
}

fn no_certificate(labels: &[&str]) -> String {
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

fn no_key(labels: &[&str]) -> String {
    match labels {
        [] => "tls: failed to find any PEM data in key input".to_owned(),
        ["CERTIFICATE"] => {
            "tls: found a certificate rather than a key in the PEM for the private key".to_owned()
        }
        labels => format!(
            "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM blocks of the \
             following types: [{}]",
            labels.join(" ")
        ),
    }
}
