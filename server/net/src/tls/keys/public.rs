//! Public keys: a `SubjectPublicKeyInfo`, a certificate, or an RSA key in PKCS #1 form.

use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::oid::db::{DB, rfc5912, rfc8410};

use super::rsa::RsaPublicKey;
use crate::tls::der::{BIT_STRING, Element, INTEGER, OID, SEQUENCE};
use crate::tls::pem::Pem;
use crate::tls::x509::Certificate;

const MALFORMED: &str = "the public key is malformed";

/// A validated public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PublicKey {
    /// RSA.
    Rsa(RsaPublicKey),
    /// ECDSA on P-256.
    P256(p256::PublicKey),
    /// ECDSA on P-384.
    P384(p384::PublicKey),
    /// ECDSA on P-521.
    P521(p521::PublicKey),
    /// Ed25519.
    Ed25519([u8; 32]),
}

impl PublicKey {
    /// Reads the first public key or certificate in a PEM text.
    ///
    /// # Errors
    /// If there is none, or it is malformed or not supported.
    pub fn from_pem(text: &[u8]) -> Result<PublicKey, String> {
        let pem = Pem::parse(text);
        let found = pem.blocks.iter().find_map(|block| PublicKey::from_der(&block.der));
        found.unwrap_or_else(|| Err(pem.explain("it contains no public key or certificate in PEM form")))
    }

    /// `None` if `der` is another kind of structure.
    fn from_der(der: &[u8]) -> Option<Result<PublicKey, String>> {
        let tags: Vec<u8> = Element::whole(der)?.fields()?.iter().map(|field| field.tag).collect();
        Some(match tags[..] {
            [SEQUENCE, BIT_STRING] => PublicKey::from_spki(der),
            [INTEGER, INTEGER] => RsaPublicKey::from_pkcs1(der).map(PublicKey::Rsa),
            _ => PublicKey::from_spki(Certificate::parse(der)?.public_key),
        })
    }

    pub(crate) fn from_spki(der: &[u8]) -> Result<PublicKey, String> {
        let all = Element::whole(der).and_then(Element::fields).unwrap_or_default();
        let [algorithm, bits] = all[..] else { return Err(MALFORMED.into()) };
        // The first byte counts unused bits.
        let Some([0, key @ ..]) = bits.of(BIT_STRING) else { return Err(MALFORMED.into()) };
        let key = match Algorithm::parse(algorithm)? {
            Algorithm::Rsa => return RsaPublicKey::from_pkcs1(key).map(PublicKey::Rsa),
            Algorithm::Ed25519 => key.try_into().ok().map(PublicKey::Ed25519),
            Algorithm::Ecdsa(parameters) => match Curve::from_parameters(parameters)? {
                Curve::P256 => p256::PublicKey::from_sec1_bytes(key).ok().map(PublicKey::P256),
                Curve::P384 => p384::PublicKey::from_sec1_bytes(key).ok().map(PublicKey::P384),
                Curve::P521 => p521::PublicKey::from_sec1_bytes(key).ok().map(PublicKey::P521),
            },
        };
        Ok(key.ok_or(MALFORMED)?)
    }

    /// The kind of key, for messages.
    pub fn kind(&self) -> &'static str {
        match self {
            PublicKey::Rsa(_) => "RSA",
            PublicKey::P256(_) => "ECDSA on P-256",
            PublicKey::P384(_) => "ECDSA on P-384",
            PublicKey::P521(_) => "ECDSA on P-521",
            PublicKey::Ed25519(_) => "Ed25519",
        }
    }
}

// The algorithm and the curve that a private or public key names.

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
