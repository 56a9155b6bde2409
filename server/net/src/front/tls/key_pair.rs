//! Loads a certificate chain and its key from files.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use rustls::sign::CertifiedKey;

use super::TlsError;
use super::certificate_file::{CertificateExpiry, Purpose};
use super::reload::Reloadable;
use crate::tls::KeyPairError;

pub(super) fn open(
    certificate: &Path,
    key: &Path,
    purpose: Purpose,
) -> Result<Reloadable<Arc<CertifiedKey>>, TlsError> {
    let sources = vec![(certificate.to_owned(), Some(purpose)), (key.to_owned(), None)];
    Reloadable::open(sources, |files: &[PathBuf]| read(&files[0], &files[1]).map(Arc::new))
}

fn read(certificate: &Path, key: &Path) -> Result<CertifiedKey, TlsError> {
    crate::tls::parse_key_pair(&crate::tls::read(certificate)?, &crate::tls::read(key)?).map_err(|error| {
        let (path, reason) = match error {
            KeyPairError::Certificate(reason) => (certificate, reason),
            KeyPairError::Key(reason) => (key, reason),
        };
        TlsError(format!("{}: {reason}", path.display()))
    })
}

/// Monitors the certificate with which a member connects to its peers.
#[derive(Debug)]
pub struct ClientCertificateMonitor(Mutex<Reloadable<Arc<CertifiedKey>>>);

impl ClientCertificateMonitor {
    /// Loads the files, and logs the problems of the certificate.
    pub fn open(certificate: &Path, key: &Path) -> Result<ClientCertificateMonitor, TlsError> {
        Ok(ClientCertificateMonitor(Mutex::new(open(certificate, key, Purpose::Client)?)))
    }

    /// Reloads changed files, and returns when the certificates of the chain expire.
    pub fn expiries(&self) -> Vec<CertificateExpiry> {
        let mut pair = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pair.refresh("client certificate and key");
        pair.expiries().collect()
    }
}
