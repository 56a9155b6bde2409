//! Verifies the signature with which the other side of a handshake proves that it has its certificate's key.
//!
//! The functions of rustls for this parse the certificate again, by stricter rules than Go's.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::CertificateDer;
use rustls::{DigitallySignedStruct, Error, PeerMisbehaved, ProtocolVersion, SignatureScheme};

use crate::tls::certificate::ParsedCertificate;
use crate::tls::error_text::Rejection;
use crate::tls::signature::{Algorithm, Curve, Digest, PublicKey};

/// In the order of preference.
const SCHEMES: [(SignatureScheme, Algorithm); 10] = [
    (SignatureScheme::ECDSA_NISTP384_SHA384, Algorithm::Ecdsa(Digest::Sha384)),
    (SignatureScheme::ECDSA_NISTP256_SHA256, Algorithm::Ecdsa(Digest::Sha256)),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Algorithm::Ecdsa(Digest::Sha512)),
    (SignatureScheme::ED25519, Algorithm::Ed25519),
    (SignatureScheme::RSA_PSS_SHA512, Algorithm::RsaPss(Digest::Sha512)),
    (SignatureScheme::RSA_PSS_SHA384, Algorithm::RsaPss(Digest::Sha384)),
    (SignatureScheme::RSA_PSS_SHA256, Algorithm::RsaPss(Digest::Sha256)),
    (SignatureScheme::RSA_PKCS1_SHA512, Algorithm::RsaPkcs1(Digest::Sha512)),
    (SignatureScheme::RSA_PKCS1_SHA384, Algorithm::RsaPkcs1(Digest::Sha384)),
    (SignatureScheme::RSA_PKCS1_SHA256, Algorithm::RsaPkcs1(Digest::Sha256)),
];

/// The signature schemes that this side advertises.
pub(crate) fn offered_schemes() -> Vec<SignatureScheme> {
    SCHEMES.map(|(scheme, _)| scheme).into()
}

/// Verifies a handshake signature over `message`.
///
/// # Errors
/// If the signature is wrong, or its scheme was not offered or does not fit the key and the protocol version.
pub(crate) fn verify_handshake_signature(
    version: ProtocolVersion,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = ParsedCertificate::parse(certificate)?.public_key;
    let offered = SCHEMES.into_iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, algorithm) = offered
        .filter(|(_, algorithm)| version == ProtocolVersion::TLSv1_2 || fits_tls13(*algorithm, &key))
        .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    match key.verify(algorithm, message, signed.signature()) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(Rejection::new("the handshake is not signed with the certificate's key").into()),
    }
}

/// TLS 1.3 forbids PKCS #1 v1.5, and has one digest for each curve.
fn fits_tls13(algorithm: Algorithm, key: &PublicKey<'_>) -> bool {
    match (algorithm, key) {
        (Algorithm::RsaPkcs1(_), _) => false,
        (Algorithm::Ecdsa(digest), PublicKey::Ecdsa { curve, .. }) => matches!(
            (curve, digest),
            (Curve::P256, Digest::Sha256) | (Curve::P384, Digest::Sha384) | (Curve::P521, Digest::Sha512)
        ),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offers_the_schemes_of_the_provider_except_ml_dsa() {
        let mut known = crate::tls::provider().signature_verification_algorithms.supported_schemes();
        known.retain(|scheme| !format!("{scheme:?}").starts_with("ML_DSA"));
        assert_eq!(offered_schemes(), known);
    }

    #[test]
    fn tls13_forbids_pkcs1_and_the_digests_of_other_curves() {
        let (rsa, p256) = (
            PublicKey::Rsa { modulus: &[1], exponent: 3 },
            PublicKey::Ecdsa { curve: Curve::P256, point: &[] },
        );
        assert!(fits_tls13(Algorithm::RsaPss(Digest::Sha256), &rsa));
        assert!(!fits_tls13(Algorithm::RsaPkcs1(Digest::Sha256), &rsa));
        assert!(fits_tls13(Algorithm::Ecdsa(Digest::Sha256), &p256));
        assert!(!fits_tls13(Algorithm::Ecdsa(Digest::Sha512), &p256));
    }
}
