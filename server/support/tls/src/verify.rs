//! Checks that apply to both server and client certificates.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};

use crate::x509::Certificate;

/// The side that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// A server.
    Server,
    /// A client.
    Client,
}

/// Checks the validity period and key usage of a certificate that is itself in the trusted list. Go accepts such a
/// certificate without an issuer, even if it is a CA certificate.
///
/// # Errors
/// If the certificate is malformed, is not valid at `now`, or is not meant for `side`.
pub fn verify_directly_trusted(
    certificate: &CertificateDer<'_>,
    side: Side,
    now: UnixTime,
) -> Result<(), Error> {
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
    let has_usage = match side {
        Side::Server => parsed.is_for_servers,
        Side::Client => parsed.is_for_clients,
    };
    if has_usage { Ok(()) } else { Err(CertificateError::InvalidPurpose.into()) }
}

/// Implements the handshake signature methods of a rustls verifier, using its field `algorithms`.
#[macro_export]
macro_rules! impl_signature_verification {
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
