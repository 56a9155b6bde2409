//! Files with several certificates, such as the trusted CAs.

use rustls::pki_types::CertificateDer;

use crate::tls::der::Element;
use crate::tls::pem::Pem;
use crate::tls::x509::Certificate;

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
