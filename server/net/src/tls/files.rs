//! Loads the files of TLS: certificates, keys, trusted CAs and revocation lists.

use std::path::{Path, PathBuf};

use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;

use crate::tls::der::{Der, Element};
use crate::tls::keys::{PrivateKey, PublicKey};
use crate::tls::pem::{self, Pem};
use crate::tls::x509::{Certificate, key_algorithm, revoked_serials};
use crate::tls::{Settings, system_roots};

/// A certificate, key or CA file that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct FileError {
    /// The etcdctl flag that names the file.
    pub flag: &'static str,
    /// The file's path.
    pub path: PathBuf,
    /// The reason, with Go's text.
    pub why: String,
}

struct File<'a> {
    flag: &'static str,
    path: &'a Path,
    text: Vec<u8>,
}

impl File<'_> {
    fn read<'a>(flag: &'static str, path: &'a Path) -> Result<File<'a>, FileError> {
        match pem::read(path) {
            Ok(text) => Ok(File { flag, path, text }),
            Err(why) => Err(FileError { flag, path: path.to_owned(), why }),
        }
    }

    fn error(&self, why: impl Into<String>) -> FileError {
        FileError { flag: self.flag, path: self.path.to_owned(), why: why.into() }
    }
}

impl Settings {
    pub(super) fn identity(&self) -> Result<Option<CertifiedKey>, FileError> {
        let (cert, key) = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => (File::read("--cert", cert)?, File::read("--key", key)?),
            (None, None) => return Ok(None),
            (cert, key) => {
                let display = |path: &Option<PathBuf>| {
                    path.as_deref().map_or_else(String::new, |path| path.display().to_string())
                };
                let why = format!(
                    "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                    display(key),
                    display(cert)
                );
                let flag = if cert.is_some() { "--cert" } else { "--key" };
                let path = cert.clone().or_else(|| key.clone()).unwrap_or_default();
                return Err(FileError { flag, path, why });
            }
        };
        parse_key_pair(&cert.text, &key.text).map(Some).map_err(|error| match error {
            KeyPairError::Certificate(why) => cert.error(why),
            KeyPairError::Key(why) => key.error(why),
        })
    }

    pub(super) fn cas(&self) -> Result<Vec<CertificateDer<'static>>, FileError> {
        let Some(path) = &self.cacert else {
            return Ok(system_roots());
        };
        let file = File::read("--cacert", path)?;
        let bundle = Bundle::parse(&file.text);
        let empty = bundle.why_empty().filter(|_| !self.trusts_nobody).map(|why| file.error(why));
        let certificates = bundle.into_certificates().map_err(|why| file.error(why))?;
        empty.map_or(Ok(certificates), Err)
    }
}

/// The certificates of a PEM file. As in etcd, the label of a block does not matter if it contains a certificate.
#[derive(Clone, Debug, Default)]
pub struct Bundle {
    /// The certificates, in the order of the file.
    pub certificates: Vec<CertificateDer<'static>>,
    /// For each malformed PEM block, which is skipped as in Go, its line and the reason.
    pub skipped: Vec<String>,
    /// The first block that has the label of a certificate but other contents.
    invalid: Option<String>,
    /// Why there is no certificate.
    absence: String,
}

impl Bundle {
    /// Parses PEM text, and skips blocks of other kinds.
    pub fn parse(text: &[u8]) -> Bundle {
        let pem = Pem::parse(text);
        let absence = pem.explain("it contains no certificate in PEM form");
        let mut bundle = Bundle { absence, skipped: pem.malformed, ..Bundle::default() };
        for block in pem.blocks {
            let is_certificate = Certificate::parse(&block.der).is_some();
            let is_whole = Element::whole(&block.der).is_some();
            if is_certificate && is_whole {
                bundle.certificates.push(block.der.into());
            } else if is_certificate && block.label == "TRUSTED CERTIFICATE" {
                // The settings may forbid uses of the certificate, so they cannot be ignored.
                bundle.invalid.get_or_insert(format!(
                    "x509: trailing data: the certificate at line {} has OpenSSL's trust settings; remove them with \
                     `openssl x509 -in FILE`",
                    block.line
                ));
            } else if is_certificate || block.label.ends_with("CERTIFICATE") {
                bundle.invalid.get_or_insert(format!("x509: malformed certificate at line {}", block.line));
            }
        }
        bundle
    }

    /// If there is no certificate, a message with the likely cause.
    pub fn why_empty(&self) -> Option<&str> {
        self.certificates.is_empty().then_some(&self.absence)
    }

    pub(crate) fn into_certificates(self) -> Result<Vec<CertificateDer<'static>>, String> {
        self.invalid.map_or(Ok(self.certificates), Err)
    }
}

/// Returns the certificates in a PEM text, and skips other blocks.
///
/// # Errors
/// If a block has the label of a certificate but other contents.
pub fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    Bundle::parse(text).into_certificates()
}

/// Files of certificate revocation lists. A chain with several CAs has one list for each, often in one file.
///
/// The serial numbers of all lists in a PEM or DER file, without leading zeros.
///
/// # Errors
/// If there is no list, or a part is malformed: skipping it could admit a revoked certificate.
pub(crate) fn parse_crl_file(bytes: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let pem = Pem::parse(bytes);
    if let Some(reason) = pem.malformed.first() {
        return Err(format!("x509: malformed crl: {reason}"));
    }
    let blocks = pem.blocks.iter().filter(|block| block.label == "X509 CRL");
    let mut parts: Vec<&[u8]> = blocks.map(|block| &block.der[..]).collect();
    if parts.is_empty() {
        parts.push(bytes);
    }
    let mut serials = Vec::new();
    for part in parts {
        let lists = Der(part).list(|rest| revoked_serials(rest.any()?.encoding));
        let lists = lists.filter(|lists| !lists.is_empty()).ok_or("x509: malformed crl")?;
        serials.extend(lists.into_iter().flatten().map(<[u8]>::to_vec));
    }
    Ok(serials)
}

/// Which half of a key pair is invalid, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyPairError {
    /// The certificate is missing or malformed.
    Certificate(String),
    /// The key is missing or malformed, or does not match the certificate.
    Key(String),
}

/// Pairs a certificate chain with its private key, by the rules and with the error texts of Go's `tls.X509KeyPair`.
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

#[cfg(test)]
mod tests {
    use base64::prelude::*;
    use rcgen::{KeyPair, PKCS_ED25519};

    use super::*;
    use crate::tls::testing::TestCa;

    #[test]
    fn rejects_invalid_files_with_go_error_texts() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            Some(path)
        };
        let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let cert = file("cert", &generated.cert.pem());
        let key = file("key", &generated.signing_key.serialize_pem());
        let other =
            file("other", &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem());
        let edwards = file("edwards", &KeyPair::generate_for(&PKCS_ED25519).unwrap().serialize_pem());
        let empty = file("empty", "");
        let request =
            file("request", "-----BEGIN CERTIFICATE REQUEST-----\nAA==\n-----END CERTIFICATE REQUEST-----\n");
        let broken = file("broken", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n");
        let absent = Some(dir.path().join("absent"));
        let why = |cacert: &Option<PathBuf>, cert: &Option<PathBuf>, key: &Option<PathBuf>| {
            let (cacert, cert, key) = (cacert.clone(), cert.clone(), key.clone());
            let settings = Settings { cacert, cert, key, ..Settings::default() };
            settings.config().map(drop).map_err(|error| error.why)
        };
        assert_eq!(why(&cert, &cert, &key), Ok(()));
        // With a byte order mark and CRLF, as Windows saves it.
        let saved = format!("\u{feff}{}", generated.cert.pem().replace('\n', "\r\n"));
        let saved = file("saved", &saved);
        assert_eq!(why(&saved, &saved, &key), Ok(()));
        for (cacert, cert, key, expected) in [
            (&None, &cert, &None, "KeyFile and CertFile must both be present[key: , cert: "),
            (&None, &absent, &key, "absent: no such file or directory"),
            (&None, &cert, &other, "tls: private key does not match public key"),
            (&None, &cert, &edwards, "tls: private key type does not match public key type"),
            (&None, &key, &cert, "but did find a private key; PEM inputs may have been switched"),
            (&None, &cert, &cert, "tls: found a certificate rather than a key"),
            (&None, &empty, &key, "tls: failed to find any PEM data in certificate input"),
            (&None, &cert, &empty, "tls: failed to find any PEM data in key input"),
            (&None, &request, &key, "of the following types: [CERTIFICATE REQUEST]"),
            (&None, &broken, &key, "x509: malformed certificate"),
            (&absent, &None, &None, "absent: no such file or directory"),
            (&broken, &None, &None, "x509: malformed certificate"),
            (&empty, &None, &None, "it contains no certificate"),
        ] {
            let found = why(cacert, cert, key).unwrap_err();
            assert!(found.contains(expected), "{found:?} is not {expected:?}");
        }
        let no_cas = Settings { cacert: empty, trusts_nobody: true, ..Settings::default() };
        assert!(no_cas.config().is_ok());
    }

    #[test]
    fn every_list_in_a_file_counts() {
        let lists = [TestCa::new().crl(&[1]), TestCa::new().crl(&[2, 3])];
        let pem = |der: &Vec<u8>| {
            format!(
                "-----BEGIN X509 CRL-----\r\n{}\r\n-----END X509 CRL-----\r\n",
                BASE64_STANDARD.encode(der)
            )
        };
        let text: String = lists.iter().map(pem).collect();
        for file in [lists.concat(), text.into_bytes()] {
            assert_eq!(parse_crl_file(&file).unwrap(), [[1], [2], [3]]);
            for cut in [0, file.len() - 40] {
                assert!(parse_crl_file(&file[..cut]).unwrap_err().starts_with("x509: malformed crl"));
            }
        }
    }
}
