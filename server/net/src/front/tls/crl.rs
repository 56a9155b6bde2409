//! Certificate revocation. As in etcd, only the serial number is compared.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use super::TlsError;
use crate::tls::ParsedCertificate;

/// The serial numbers of the CRLs in a file. Their signatures and dates are not checked.
#[derive(Debug)]
pub(super) struct RevocationList(HashSet<Vec<u8>>);

impl RevocationList {
    pub(super) fn read(files: &[PathBuf]) -> Result<Arc<RevocationList>, TlsError> {
        let serials = crate::tls::parse_crl_file(&crate::tls::read(&files[0])?)?;
        Ok(Arc::new(RevocationList(serials.into_iter().collect())))
    }

    /// The reason to reject the certificate, if it is revoked.
    pub(super) fn rejection(&self, certificate: &ParsedCertificate<'_>) -> Option<String> {
        self.0.contains(certificate.serial()).then(|| {
            let digits: String = certificate.serial().iter().map(|byte| format!("{byte:02x}")).collect();
            format!("transport: certificate serial {digits} revoked")
        })
    }
}
