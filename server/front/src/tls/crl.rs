//! Certificates that don't count any more, known by their serial numbers, as etcd knows them.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use ::tls::Certificate;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;

use super::TlsError;

/// The serial numbers of a revocation list. Neither its signature nor its dates are looked at.
#[derive(Debug)]
pub(super) struct Revoked(HashSet<Vec<u8>>);

impl Revoked {
    pub(super) fn read(files: &[PathBuf]) -> Result<Arc<Revoked>, TlsError> {
        let bytes = ::tls::read(&files[0])?;
        let from_text = CertificateRevocationListDer::from_pem_slice(&bytes);
        let list = from_text.as_ref().map_or(&bytes[..], |list| list.as_ref());
        match ::tls::revoked(list) {
            Some(serials) => Ok(Arc::new(Revoked(serials.into_iter().map(<[u8]>::to_vec).collect()))),
            None => Err(TlsError("x509: malformed crl".to_owned())),
        }
    }

    /// The reason to refuse it, if there is one.
    pub(super) fn refusal(&self, certificate: &Certificate<'_>) -> Option<String> {
        self.0.contains(certificate.serial).then(|| {
            let digits: String = certificate.serial.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("transport: certificate serial {digits} revoked")
        })
    }
}
