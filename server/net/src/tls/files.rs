//! Loads the certificate, key and CA files of a client.

use std::path::{Path, PathBuf};

use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;

use crate::tls::bundle::Bundle;
use crate::tls::key_pair::{KeyPairError, parse_key_pair};
use crate::tls::{Settings, pem, system_roots};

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

#[cfg(test)]
mod tests {
    use rcgen::{KeyPair, PKCS_ED25519};

    use super::*;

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
        let other = file("other", &KeyPair::generate().unwrap().serialize_pem());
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
}
