//! Public keys: a `SubjectPublicKeyInfo`, a certificate, or an RSA key in PKCS #1 form.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::signature::ParsedPublicKey;

use super::algorithm::{Algorithm, Curve, KeyKind};
use super::rsa;
use crate::tls::der::{BIT_STRING, Element, INTEGER, SEQUENCE};
use crate::tls::pem::Pem;
use crate::tls::x509::Certificate;

const MALFORMED: &str = "the public key is malformed";

/// A validated public key. Equal keys have equal bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    /// Its algorithm.
    pub kind: KeyKind,
    /// As `aws-lc-rs` takes it: RSA in PKCS #1 form, an uncompressed point, or the 32 bytes of Ed25519.
    pub bytes: Vec<u8>,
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
            [INTEGER, INTEGER] => PublicKey::from_pkcs1(der),
            _ => PublicKey::from_spki(Certificate::parse(der)?.public_key),
        })
    }

    pub(crate) fn from_spki(der: &[u8]) -> Result<PublicKey, String> {
        let all = Element::whole(der).and_then(Element::fields).unwrap_or_default();
        let [algorithm, bits] = all[..] else { return Err(MALFORMED.into()) };
        // The first byte counts unused bits.
        let Some([0, key @ ..]) = bits.of(BIT_STRING) else { return Err(MALFORMED.into()) };
        match Algorithm::parse(algorithm)? {
            Algorithm::Rsa => PublicKey::from_pkcs1(key),
            Algorithm::Ed25519 if key.len() == 32 => {
                Ok(PublicKey { kind: KeyKind::Ed25519, bytes: key.to_vec() })
            }
            Algorithm::Ed25519 => Err(MALFORMED.into()),
            Algorithm::Ecdsa(parameters) => {
                Ok(PublicKey::from_point(&Curve::from_parameters(parameters)?, key).ok_or(MALFORMED)?)
            }
        }
    }

    fn from_pkcs1(der: &[u8]) -> Result<PublicKey, String> {
        Ok(PublicKey { kind: KeyKind::Rsa, bytes: rsa::public_key(der)? })
    }

    fn from_point(curve: &Curve, point: &[u8]) -> Option<PublicKey> {
        // Compressed or not. The library would also take other structures.
        let point = Some(point).filter(|point| matches!(point, [2..=4, ..]))?;
        let spki = ParsedPublicKey::new(&**curve.algorithm, point).ok()?.as_der().ok()?;
        // The uncompressed point ends the structure.
        let uncompressed = spki.as_ref().rchunks(1 + 2 * curve.bytes).next()?;
        Some(PublicKey { kind: curve.kind, bytes: uncompressed.to_vec() })
    }
}
