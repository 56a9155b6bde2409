//! The DER structures that private and public keys share.
//!
//! This walks them with the `der` reader, because the types of the `pkcs8` and `sec1` crates reject keys that Go reads,
//! such as those with extra fields or with a scalar of another length.

use x509_cert::der::asn1::{AnyRef, ObjectIdentifier};
use x509_cert::der::oid::db::{DB, rfc5912, rfc8410};
use x509_cert::der::{Decode, Reader, SliceReader, Tag, Tagged};

const SUPPORTED: &str = "use RSA, ECDSA on P-256, P-384 or P-521, or Ed25519";

/// Whether no bytes follow the first element.
pub(crate) fn is_one_element(der: &[u8]) -> bool {
    AnyRef::from_der(der).is_ok()
}

pub(super) fn first_element(der: &[u8]) -> Option<AnyRef<'_>> {
    AnyRef::decode(&mut SliceReader::new(der).ok()?).ok()
}

/// The elements of a SEQUENCE.
pub(super) fn fields(sequence: AnyRef<'_>) -> Option<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(contents(sequence, Tag::Sequence)?).ok()?;
    let mut fields = Vec::new();
    while !reader.is_finished() {
        fields.push(AnyRef::decode(&mut reader).ok()?);
    }
    Some(fields)
}

pub(super) fn contents(element: AnyRef<'_>, tag: Tag) -> Option<&[u8]> {
    (element.tag() == tag).then(|| element.value())
}

/// The big-endian bytes of a positive INTEGER, without leading zeros.
pub(super) fn positive(element: AnyRef<'_>) -> Option<&[u8]> {
    match contents(element, Tag::Integer)? {
        [0, rest @ ..] if rest.first().is_some_and(|byte| *byte >= 0x80) => Some(rest),
        bytes @ [1..=0x7f, ..] => Some(bytes),
        _ => None,
    }
}

#[derive(Clone, Copy)]
pub(super) enum Curve {
    P256,
    P384,
    P521,
}

impl Curve {
    pub(super) fn from_parameters(parameters: Option<AnyRef<'_>>) -> Result<Curve, String> {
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
    Ecdsa(Option<AnyRef<'a>>),
    Ed25519,
}

impl<'a> Algorithm<'a> {
    pub(super) fn parse(identifier: AnyRef<'a>) -> Result<Algorithm<'a>, String> {
        let fields = fields(identifier).unwrap_or_default();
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

fn oid(element: AnyRef<'_>) -> Option<ObjectIdentifier> {
    ObjectIdentifier::from_bytes(contents(element, Tag::ObjectIdentifier)?).ok()
}

fn name(id: ObjectIdentifier) -> String {
    DB.by_oid(&id).map_or_else(|| id.to_string(), str::to_owned)
}
