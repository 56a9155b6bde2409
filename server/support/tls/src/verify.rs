//! What is asked alike of servers and of clients that show a certificate.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};

use crate::der::Certificate;

/// Who shows a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// A server.
    Server,
    /// A client.
    Client,
}

/// Whether a certificate that needs no issuer, because it is trusted itself, is good now and for that side: Go takes it even if
/// it is an authority's own.
///
/// # Errors
/// When it is not.
pub fn stands_alone(certificate: &CertificateDer<'_>, side: Side, now: UnixTime) -> Result<(), Error> {
    let Some(parsed) = Certificate::parse(certificate) else {
        return Err(CertificateError::BadEncoding.into());
    };
    let [not_before, not_after] = [parsed.valid.0, parsed.valid.1].map(|seconds| {
        UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(seconds).unwrap_or_default()))
    });
    if now < not_before {
        return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
    }
    if now > not_after {
        return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
    }
    let is_for_them = match side {
        Side::Server => parsed.is_for_servers,
        Side::Client => parsed.is_for_clients,
    };
    if is_for_them { Ok(()) } else { Err(CertificateError::InvalidPurpose.into()) }
}

/// The methods of a verifier with which it asks whoever shows a certificate to have its key, by the `algorithms` that it has.
#[macro_export]
macro_rules! asks_for_the_key {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &::rustls::pki_types::CertificateDer<'_>,
            signed: &::rustls::DigitallySignedStruct,
        ) -> Result<::rustls::client::danger::HandshakeSignatureValid, ::rustls::Error> {
            ::rustls::crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &::rustls::pki_types::CertificateDer<'_>,
            signed: &::rustls::DigitallySignedStruct,
        ) -> Result<::rustls::client::danger::HandshakeSignatureValid, ::rustls::Error> {
            ::rustls::crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<::rustls::SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}
