//! The algorithm and the curve that a private or public key names.

use std::fmt;

use aws_lc_rs::signature::{self, EcdsaSigningAlgorithm};
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::oid::db::{DB, rfc5912, rfc8410};

use crate::tls::der::{Element, OID};

const SUPPORTED: &str = "use RSA, ECDSA on P-256, P-384 or P-521, or Ed25519";

/// The kinds of keys that are supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// RSA.
    Rsa,
    /// ECDSA on P-256.
    P256,
    /// ECDSA on P-384.
    P384,
    /// ECDSA on P-521.
    P521,
    /// Ed25519.
    Ed25519,
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            KeyKind::Rsa => "RSA",
            KeyKind::P256 => "ECDSA on P-256",
            KeyKind::P384 => "ECDSA on P-384",
            KeyKind::P521 => "ECDSA on P-521",
            KeyKind::Ed25519 => "Ed25519",
        })
    }
}

pub(super) struct Curve {
    pub(super) kind: KeyKind,
    /// The size of a scalar, and of a coordinate.
    pub(super) bytes: usize,
    /// With the curve's own digest, and signatures of a fixed length.
    pub(super) algorithm: &'static EcdsaSigningAlgorithm,
}

impl Curve {
    pub(super) fn from_parameters(parameters: Option<Element<'_>>) -> Result<Curve, String> {
        let curve = |kind, bytes, algorithm| Ok(Curve { kind, bytes, algorithm });
        match parameters.and_then(oid) {
            Some(rfc5912::SECP_256_R_1) => {
                curve(KeyKind::P256, 32, &signature::ECDSA_P256_SHA256_FIXED_SIGNING)
            }
            Some(rfc5912::SECP_384_R_1) => {
                curve(KeyKind::P384, 48, &signature::ECDSA_P384_SHA384_FIXED_SIGNING)
            }
            Some(rfc5912::SECP_521_R_1) => {
                curve(KeyKind::P521, 66, &signature::ECDSA_P521_SHA512_FIXED_SIGNING)
            }
            Some(other) => Err(format!("the curve {} is not supported; {SUPPORTED}", name(other))),
            None => {
                Err("the key does not name its curve; convert it with `openssl ec -param_enc named_curve`"
                    .into())
            }
        }
    }
}

/// An `AlgorithmIdentifier`.
pub(super) enum Algorithm<'a> {
    Rsa,
    /// With the parameters that name the curve.
    Ecdsa(Option<Element<'a>>),
    Ed25519,
}

impl<'a> Algorithm<'a> {
    pub(super) fn parse(identifier: Element<'a>) -> Result<Algorithm<'a>, String> {
        let fields = identifier.fields().unwrap_or_default();
        match (fields.first().copied().and_then(oid), fields.get(1).copied()) {
            (Some(rfc5912::RSA_ENCRYPTION), _) => Ok(Algorithm::Rsa),
            (Some(rfc5912::ID_EC_PUBLIC_KEY), parameters) => Ok(Algorithm::Ecdsa(parameters)),
            (Some(rfc8410::ID_ED_25519), None) => Ok(Algorithm::Ed25519),
            (Some(rfc8410::ID_ED_25519), Some(_)) | (None, _) => {
                Err("the key's algorithm is malformed".into())
            }
            (Some(other), _) => Err(format!("the algorithm {} is not supported; {SUPPORTED}", name(other))),
        }
    }
}

fn oid(element: Element<'_>) -> Option<ObjectIdentifier> {
    ObjectIdentifier::from_bytes(element.of(OID)?).ok()
}

fn name(id: ObjectIdentifier) -> String {
    DB.by_oid(&id).map_or_else(|| id.to_string(), str::to_owned)
}
