//! The algorithm and the curve that a private or public key names.

use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::oid::db::{DB, rfc5912, rfc8410};

use crate::tls::der::{Element, OID};

const SUPPORTED: &str = "use RSA, ECDSA on P-256, P-384 or P-521, or Ed25519";

#[derive(Clone, Copy)]
pub(super) enum Curve {
    P256,
    P384,
    P521,
}

impl Curve {
    pub(super) fn from_parameters(parameters: Option<Element<'_>>) -> Result<Curve, String> {
        match parameters.and_then(oid) {
            Some(rfc5912::SECP_256_R_1) => Ok(Curve::P256),
            Some(rfc5912::SECP_384_R_1) => Ok(Curve::P384),
            Some(rfc5912::SECP_521_R_1) => Ok(Curve::P521),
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
