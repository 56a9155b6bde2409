//! Certificate revocation. As in etcd, only the serial number is compared.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use ::tls::ParsedCertificate;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;

use super::TlsError;

/// The serial numbers of a CRL. Its signature and dates are not checked.
#[derive(Debug)]
pub(super) struct RevocationList(HashSet<Vec<u8>>);

impl RevocationList {
    pub(super) fn read(files: &[PathBuf]) -> Result<Arc<RevocationList>, TlsError> {
        let bytes = ::tls::read(&files[0])?;
        let from_text = CertificateRevocationListDer::from_pem_slice(&bytes);
        let list = from_text.as_ref().map_or(&bytes[..], |list| list.as_ref());
        match ::tls::revoked_serials(list) {
            Some(serials) => Ok(Arc::new(RevocationList(serials.into_iter().map(<[u8]>::to_vec).collect()))),
            None => Err(TlsError("x509: malformed crl".to_owned())),
        }
    }

    /// The reason to reject the certificate, if it is revoked.
    pub(super) fn rejection(&self, certificate: &ParsedCertificate<'_>) -> Option<String> {
        self.0.contains(certificate.serial()).then(|| {
            let digits: String = certificate.serial().iter().map(|byte| format!("{byte:02x}")).collect();
            format!("transport: certificate serial {digits} revoked")
        })
    }
}
