//! The files that a client's flags name.

use std::path::{Path, PathBuf};

use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;

use crate::der::Certificate;
use crate::pem::{self, Wrong};
use crate::{Settings, systems_authorities};

/// What can't be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct Unusable {
    /// The flag that etcd's programs have for it.
    pub flag: &'static str,
    /// Its value.
    pub path: PathBuf,
    /// As Go says it.
    pub why: String,
}

/// A file that was read.
struct File<'a> {
    flag: &'static str,
    path: &'a Path,
    text: Vec<u8>,
}

impl File<'_> {
    fn read<'a>(flag: &'static str, path: &'a Path) -> Result<File<'a>, Unusable> {
        match pem::read(path) {
            Ok(text) => Ok(File { flag, path, text }),
            Err(why) => Err(Unusable { flag, path: path.to_owned(), why }),
        }
    }

    fn refused(&self, why: impl Into<String>) -> Unusable {
        Unusable { flag: self.flag, path: self.path.to_owned(), why: why.into() }
    }
}

impl Settings {
    /// The client's own certificate; none was asked for if there is none.
    pub(super) fn identity(&self) -> Result<Option<CertifiedKey>, Unusable> {
        let (cert, key) = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => (File::read("--cert", cert)?, File::read("--key", key)?),
            (None, None) => return Ok(None),
            (cert, key) => {
                let shown = |path: &Option<PathBuf>| {
                    path.as_deref().map_or_else(String::new, |path| path.display().to_string())
                };
                let why = format!(
                    "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                    shown(key),
                    shown(cert)
                );
                let flag = if cert.is_some() { "--cert" } else { "--key" };
                let path = cert.clone().or_else(|| key.clone()).unwrap_or_default();
                return Err(Unusable { flag, path, why });
            }
        };
        pem::pair(&cert.text, &key.text).map(Some).map_err(|wrong| match wrong {
            Wrong::Certificate(why) => cert.refused(why),
            Wrong::Key(why) => key.refused(why),
        })
    }

    /// Whom to trust.
    pub(super) fn authorities(&self) -> Result<Vec<CertificateDer<'static>>, Unusable> {
        let Some(path) = &self.cacert else {
            return Ok(systems_authorities());
        };
        let file = File::read("--cacert", path)?;
        let certificates = pem::certificates(&file.text).map_err(|why| file.refused(why))?;
        if certificates.is_empty() && !self.trusts_nobody {
            return Err(file.refused("it holds no certificate in PEM form"));
        }
        match certificates.iter().all(|one| Certificate::parse(one).is_some()) {
            true => Ok(certificates),
            false => Err(file.refused("x509: malformed certificate")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{KeyPair, PKCS_ED25519};

    #[test]
    fn files_are_refused_in_gos_words() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            Some(path)
        };
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let cert = file("cert", &made.cert.pem());
        let key = file("key", &made.signing_key.serialize_pem());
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
        // As Windows saves it.
        let saved = format!("\u{feff}{}", made.cert.pem().replace('\n', "\r\n"));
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
            (&empty, &None, &None, "it holds no certificate"),
        ] {
            let found = why(cacert, cert, key).unwrap_err();
            assert!(found.contains(expected), "{found:?} is not {expected:?}");
        }
        let nobody = Settings { cacert: empty, trusts_nobody: true, ..Settings::default() };
        assert!(nobody.config().is_ok());
    }
}
