//! The reason why a certificate or a chain is not accepted.

use std::fmt;

use rustls::{CertificateError, Error};

/// A rejected certificate. The text is Go's where Go has one, and names the certificate at fault.
#[derive(Clone, thiserror::Error)]
#[error("{text}")]
pub struct Rejection {
    /// The closest error of rustls, if there is one.
    pub(crate) cause: Option<CertificateError>,
    pub(crate) text: String,
}

impl Rejection {
    pub(crate) fn new(text: impl Into<String>) -> Rejection {
        Rejection { cause: None, text: text.into() }
    }

    pub(crate) fn with_context(self, context: impl fmt::Display) -> Rejection {
        Rejection { text: format!("{} ({context})", self.text), ..self }
    }

    /// An error that makes rustls send the alert that a Go server sends for this rejection.
    pub fn alert(&self) -> Error {
        Error::InvalidCertificate(match &self.cause {
            Some(CertificateError::UnknownIssuer) => CertificateError::UnknownIssuer,
            Some(CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. }) => {
                CertificateError::Expired
            }
            // The alert is `bad_certificate`.
            _ => CertificateError::BadEncoding,
        })
    }
}

/// rustls displays errors of other crates with `Debug`.
impl fmt::Debug for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
