//! The public keys and signature algorithms of certificates, by Go's rules.

use aws_lc_rs::digest;
use aws_lc_rs::signature::{self as algorithms, ParsedPublicKey, RsaPublicKeyComponents, UnparsedPublicKey};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::{rfc5912, rfc8410};

use crate::tls::der::{Der, INTEGER, NULL, SEQUENCE, constructed, oid_text};
use crate::tls::keys::{RSA_BITS, bit_length};

/// Go's limit.
const MAX_RSA_EXPONENT: i64 = i32::MAX as i64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Curve {
    P224,
    P256,
    P384,
    P521,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Digest {
    Sha256,
    Sha384,
    Sha512,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    RsaPkcs1(Digest),
    RsaPss(Digest),
    Ecdsa(Digest),
    Ed25519,
}

#[derive(Debug)]
pub(crate) enum PublicKey<'a> {
    Rsa {
        modulus: &'a [u8],
        exponent: i64,
    },
    Ecdsa {
        curve: Curve,
        point: &'a [u8],
    },
    Ed25519(&'a [u8]),
    /// A key that verifies no signature, in Go either.
    Other,
}

impl Algorithm {
    /// Identifies the algorithm of a certificate's signature. The error is Go's text.
    pub(crate) fn identify(oid: &[u8], parameters: &[u8]) -> Result<Algorithm, String> {
        let insecure = |name| Err(format!("x509: cannot verify signature: insecure algorithm {name}"));
        let unknown = || format!("x509: cannot verify signature: algorithm unimplemented: {}", oid_text(oid));
        Ok(match ObjectIdentifier::from_bytes(oid).map_err(|_| unknown())? {
            rfc5912::SHA_256_WITH_RSA_ENCRYPTION => Algorithm::RsaPkcs1(Digest::Sha256),
            rfc5912::SHA_384_WITH_RSA_ENCRYPTION => Algorithm::RsaPkcs1(Digest::Sha384),
            rfc5912::SHA_512_WITH_RSA_ENCRYPTION => Algorithm::RsaPkcs1(Digest::Sha512),
            rfc5912::ID_RSASSA_PSS => Algorithm::RsaPss(pss_digest(Der(parameters)).ok_or_else(unknown)?),
            rfc5912::ECDSA_WITH_SHA_256 => Algorithm::Ecdsa(Digest::Sha256),
            rfc5912::ECDSA_WITH_SHA_384 => Algorithm::Ecdsa(Digest::Sha384),
            rfc5912::ECDSA_WITH_SHA_512 => Algorithm::Ecdsa(Digest::Sha512),
            rfc8410::ID_ED_25519 if parameters.is_empty() => Algorithm::Ed25519,
            rfc5912::MD_5_WITH_RSA_ENCRYPTION => return insecure("MD5-RSA"),
            rfc5912::SHA_1_WITH_RSA_ENCRYPTION => return insecure("SHA1-RSA"),
            ECDSA_WITH_SHA_1 => return insecure("ECDSA-SHA1"),
            _ => return Err(unknown()),
        })
    }
}

const ECDSA_WITH_SHA_1: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.4.1");

/// Go requires one digest for the message and the mask, and a salt as long as that digest.
fn pss_digest(mut parameters: Der<'_>) -> Option<Digest> {
    let digest = |mut der: Der<'_>| {
        let (oid, parameters) = der.algorithm()?;
        let digest = match ObjectIdentifier::from_bytes(oid).ok()? {
            rfc5912::ID_SHA_256 => Digest::Sha256,
            rfc5912::ID_SHA_384 => Digest::Sha384,
            rfc5912::ID_SHA_512 => Digest::Sha512,
            _ => return None,
        };
        (der.is_empty() && (parameters.is_empty() || parameters == NULL)).then_some(digest)
    };
    let mut fields = parameters.enter(SEQUENCE)?;
    let of_message = digest(fields.enter(constructed(0))?)?;
    let (mask_function, mask_parameters) = fields.enter(constructed(1))?.algorithm()?;
    let salt_bytes = fields.enter(constructed(2))?.integer(INTEGER)?;
    let trailer = fields.optional(constructed(3), |fields, tag| fields.enter(tag)?.integer(INTEGER))?;
    let is_supported = mask_function == rfc5912::ID_MGF_1.as_bytes()
        && digest(Der(mask_parameters))? == of_message
        && usize::try_from(salt_bytes) == Ok(of_message.algorithm().output_len())
        && trailer.unwrap_or(1) == 1
        && fields.is_empty();
    is_supported.then_some(of_message)
}

impl Digest {
    fn algorithm(self) -> &'static digest::Algorithm {
        match self {
            Digest::Sha256 => &digest::SHA256,
            Digest::Sha384 => &digest::SHA384,
            Digest::Sha512 => &digest::SHA512,
        }
    }
}

impl<'a> PublicKey<'a> {
    /// Parses a `SubjectPublicKeyInfo`. The error is Go's text.
    pub(crate) fn parse(info: &'a [u8]) -> Result<PublicKey<'a>, &'static str> {
        let mut fields = Der(info).enter(SEQUENCE).ok_or("malformed spki")?;
        let (oid, parameters) = fields.algorithm().ok_or("malformed public key algorithm identifier")?;
        let bits = fields.bit_string().ok_or("malformed subjectPublicKey")?;
        let key = bits.as_bytes().unwrap_or_default();
        let has_ed25519_form = parameters.is_empty() && bits.raw_bytes().len() == 32;
        match ObjectIdentifier::from_bytes(oid) {
            Ok(rfc5912::RSA_ENCRYPTION) if parameters != NULL => Err("RSA key missing NULL parameters"),
            Ok(rfc5912::RSA_ENCRYPTION) => rsa_key(Der(key)).ok_or("invalid RSA public key"),
            Ok(rfc5912::ID_EC_PUBLIC_KEY) => ecdsa_key(Der(parameters), key),
            Ok(rfc8410::ID_ED_25519) if has_ed25519_form => Ok(PublicKey::Ed25519(key)),
            Ok(rfc8410::ID_ED_25519) => Err("invalid Ed25519 public key"),
            Ok(rfc5912::ID_DSA) => dsa_key(Der(parameters), Der(key)).ok_or("invalid DSA public key"),
            _ => Ok(PublicKey::Other),
        }
    }

    pub(crate) fn is_oversized(&self) -> bool {
        matches!(self, PublicKey::Rsa { modulus, .. } if bit_length(modulus) > *RSA_BITS.end())
    }

    /// Describes the key if `verify` fails with it for every signature.
    pub(crate) fn unsupported(&self) -> Option<String> {
        let found = match self {
            PublicKey::Rsa { modulus, .. } if !RSA_BITS.contains(&bit_length(modulus)) => {
                format!("an RSA key of {} bits", bit_length(modulus))
            }
            PublicKey::Ecdsa { curve: Curve::P224, .. } => "an ECDSA key on P-224".to_owned(),
            PublicKey::Other => "a key of an unsupported type".to_owned(),
            _ => return None,
        };
        Some(format!("{found}; use RSA of 2048 to 8192 bits, ECDSA on P-256, P-384 or P-521, or Ed25519"))
    }

    pub(crate) fn verify(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        match (self, algorithm) {
            (&PublicKey::Rsa { modulus, exponent }, _) if exponent <= MAX_RSA_EXPONENT => {
                let parameters = match algorithm {
                    Algorithm::RsaPkcs1(Digest::Sha256) => &algorithms::RSA_PKCS1_2048_8192_SHA256,
                    Algorithm::RsaPkcs1(Digest::Sha384) => &algorithms::RSA_PKCS1_2048_8192_SHA384,
                    Algorithm::RsaPkcs1(Digest::Sha512) => &algorithms::RSA_PKCS1_2048_8192_SHA512,
                    Algorithm::RsaPss(Digest::Sha256) => &algorithms::RSA_PSS_2048_8192_SHA256,
                    Algorithm::RsaPss(Digest::Sha384) => &algorithms::RSA_PSS_2048_8192_SHA384,
                    Algorithm::RsaPss(Digest::Sha512) => &algorithms::RSA_PSS_2048_8192_SHA512,
                    Algorithm::Ecdsa(_) | Algorithm::Ed25519 => return false,
                };
                let exponent = exponent.to_be_bytes();
                let key = RsaPublicKeyComponents {
                    n: modulus,
                    e: crate::tls::der::without_leading_zeros(&exponent),
                };
                key.verify(parameters, message, signature).is_ok()
            }
            (&PublicKey::Ecdsa { curve, point }, Algorithm::Ecdsa(digest)) => ecdsa(curve, digest)
                .is_some_and(|algorithm| {
                    UnparsedPublicKey::new(algorithm, point).verify(message, signature).is_ok()
                }),
            (PublicKey::Ed25519(key), Algorithm::Ed25519) => {
                UnparsedPublicKey::new(&algorithms::ED25519, key).verify(message, signature).is_ok()
            }
            _ => false,
        }
    }
}

fn rsa_key(mut key: Der<'_>) -> Option<PublicKey<'_>> {
    let mut fields = key.enter(SEQUENCE)?;
    let modulus = fields.positive_integer()?;
    Some(PublicKey::Rsa { modulus, exponent: fields.integer(INTEGER).filter(|exponent| *exponent > 0)? })
}

fn ecdsa_key<'a>(mut parameters: Der<'_>, point: &'a [u8]) -> Result<PublicKey<'a>, &'static str> {
    const UNCOMPRESSED: u8 = 4;
    let oid = parameters.oid().ok_or("invalid ECDSA parameters")?;
    let curve = match ObjectIdentifier::from_bytes(oid) {
        Ok(rfc5912::SECP_224_R_1) => Curve::P224,
        Ok(rfc5912::SECP_256_R_1) => Curve::P256,
        Ok(rfc5912::SECP_384_R_1) => Curve::P384,
        Ok(rfc5912::SECP_521_R_1) => Curve::P521,
        _ => return Err("unsupported elliptic curve"),
    };
    let is_valid = match ecdsa(curve, Digest::Sha256) {
        Some(algorithm) => ParsedPublicKey::new(algorithm, point).is_ok(),
        None => point.len() == 1 + 2 * 28,
    };
    match is_valid && point.first() == Some(&UNCOMPRESSED) {
        true => Ok(PublicKey::Ecdsa { curve, point }),
        false => Err("the ECDSA public key is not an uncompressed point on its curve"),
    }
}

fn dsa_key(mut parameters: Der<'_>, mut key: Der<'_>) -> Option<PublicKey<'static>> {
    let mut group = parameters.enter(SEQUENCE)?;
    let _p_q_g = (group.positive_integer()?, group.positive_integer()?, group.positive_integer()?);
    key.positive_integer().map(|_| PublicKey::Other)
}

/// `None` on P-224.
fn ecdsa(curve: Curve, digest: Digest) -> Option<&'static algorithms::EcdsaVerificationAlgorithm> {
    Some(match (curve, digest) {
        (Curve::P224, _) => return None,
        (Curve::P256, Digest::Sha256) => &algorithms::ECDSA_P256_SHA256_ASN1,
        (Curve::P256, Digest::Sha384) => &algorithms::ECDSA_P256_SHA384_ASN1,
        (Curve::P256, Digest::Sha512) => &algorithms::ECDSA_P256_SHA512_ASN1,
        (Curve::P384, Digest::Sha256) => &algorithms::ECDSA_P384_SHA256_ASN1,
        (Curve::P384, Digest::Sha384) => &algorithms::ECDSA_P384_SHA384_ASN1,
        (Curve::P384, Digest::Sha512) => &algorithms::ECDSA_P384_SHA512_ASN1,
        (Curve::P521, Digest::Sha256) => &algorithms::ECDSA_P521_SHA256_ASN1,
        (Curve::P521, Digest::Sha384) => &algorithms::ECDSA_P521_SHA384_ASN1,
        (Curve::P521, Digest::Sha512) => &algorithms::ECDSA_P521_SHA512_ASN1,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line has a curve, a digest, a public point and its signature of `message`. OpenSSL 3 has made them.
    const SIGNATURES: &str = include_str!("../../tests/keys/ecdsa-signatures.txt");

    #[test]
    fn verifies_ecdsa_with_every_digest_on_every_curve() {
        use base64::prelude::{BASE64_STANDARD, Engine as _};

        let mut lines = SIGNATURES.lines().map(|line| line.split(' ').collect::<Vec<_>>());
        for curve in [Curve::P256, Curve::P384, Curve::P521] {
            for digest in [Digest::Sha256, Digest::Sha384, Digest::Sha512] {
                let line = lines.next().unwrap();
                assert_eq!(line[..2], [format!("{curve:?}"), format!("{digest:?}")]);
                let [point, signature] = [line[2], line[3]].map(|text| BASE64_STANDARD.decode(text).unwrap());
                let key = PublicKey::Ecdsa { curve, point: &point };
                assert!(key.verify(Algorithm::Ecdsa(digest), b"message", &signature));
                assert!(!key.verify(Algorithm::Ecdsa(digest), b"massage", &signature));
                assert!(!key.verify(Algorithm::RsaPss(digest), b"message", &signature));
            }
        }
    }
}
