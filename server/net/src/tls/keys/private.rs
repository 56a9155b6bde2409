//! Private keys in PKCS #1, PKCS #8 and SEC 1 form.

use std::sync::Arc;

use p256::pkcs8::EncodePrivateKey as _;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;

use super::public::{Algorithm, Curve, PublicKey};
use super::rsa::RsaPrivateKey;
use crate::tls::der::{
    Der, Element, INTEGER, OCTET_STRING, OID, SEQUENCE, constructed, without_leading_zeros,
};
use crate::tls::pem::{Block, Pem};

/// A PKCS #8 document up to the 32 bytes of an Ed25519 seed.
const ED25519_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

const MALFORMED: &str = "it is not a key in PKCS #1, PKCS #8 or SEC 1 form";

/// A validated private key.
pub enum PrivateKey {
    /// RSA.
    Rsa(RsaPrivateKey),
    /// ECDSA on P-256.
    P256(p256::SecretKey),
    /// ECDSA on P-384.
    P384(p384::SecretKey),
    /// ECDSA on P-521.
    P521(p521::SecretKey),
    /// The seed of an Ed25519 key.
    Ed25519([u8; 32]),
}

impl PrivateKey {
    /// Reads the first private key in a PEM text.
    ///
    /// # Errors
    /// If there is none, or it is encrypted, malformed or not supported.
    pub fn from_pem(text: &[u8]) -> Result<PrivateKey, String> {
        let pem = Pem::parse(text);
        let is_key =
            |block: &&Block| block.label.ends_with("PRIVATE KEY") || PrivateKey::from_der(&block.der).is_ok();
        let block = pem.blocks.iter().find(is_key);
        PrivateKey::from_block(block.ok_or_else(|| pem.explain("it contains no private key in PEM form"))?)
    }

    pub(crate) fn from_block(block: &Block) -> Result<PrivateKey, String> {
        PrivateKey::from_der(&block.der).map_err(|why| match block.label.as_str() {
            _ if block.is_encrypted => "it is encrypted; decrypt it with `openssl pkey -in FILE`".to_owned(),
            "OPENSSH PRIVATE KEY" => {
                "it is in OpenSSH's format; convert it with `ssh-keygen -p -m pkcs8`".to_owned()
            }
            _ => why,
        })
    }

    fn from_der(der: &[u8]) -> Result<PrivateKey, String> {
        let all = Der(der).any().and_then(Element::fields).ok_or(MALFORMED)?;
        let tags: Vec<u8> = all.iter().map(|field| field.tag).collect();
        match tags[..] {
            [INTEGER, INTEGER, ..] => RsaPrivateKey::from_pkcs1(der).map(PrivateKey::Rsa),
            [INTEGER, OCTET_STRING, ..] => PrivateKey::from_sec1(der, None),
            [INTEGER, SEQUENCE, OCTET_STRING, ..] => PrivateKey::from_pkcs8(all[1], all[2].contents),
            _ => Err(MALFORMED.into()),
        }
    }

    fn from_pkcs8(algorithm: Element<'_>, key: &[u8]) -> Result<PrivateKey, String> {
        match Algorithm::parse(algorithm)? {
            Algorithm::Rsa => RsaPrivateKey::from_pkcs1(key).map(PrivateKey::Rsa),
            Algorithm::Ecdsa(parameters) => PrivateKey::from_sec1(key, parameters),
            Algorithm::Ed25519 => {
                let seed = Der(key).any().and_then(|seed| seed.of(OCTET_STRING));
                Ok(PrivateKey::Ed25519(seed.and_then(|seed| seed.try_into().ok()).ok_or(MALFORMED)?))
            }
        }
    }

    /// The curve of a PKCS #8 wrapper takes precedence. The optional public key is ignored, because it is derived.
    fn from_sec1(der: &[u8], outer_curve: Option<Element<'_>>) -> Result<PrivateKey, String> {
        let all = Der(der).any().and_then(Element::fields).ok_or(MALFORMED)?;
        let [version, scalar, rest @ ..] = &all[..] else { return Err(MALFORMED.into()) };
        let scalar = scalar.of(OCTET_STRING);
        let scalar = scalar.filter(|_| version.of(INTEGER) == Some(&[1])).ok_or(MALFORMED)?;
        let inner_curve = rest.first().and_then(|curve| Der(curve.of(constructed(0))?).any());
        let curve = outer_curve.filter(|curve| curve.tag == OID).or(inner_curve);
        let key = match Curve::from_parameters(curve)? {
            Curve::P256 => p256::SecretKey::from_slice(&padded(scalar, 32)).map(PrivateKey::P256),
            Curve::P384 => p384::SecretKey::from_slice(&padded(scalar, 48)).map(PrivateKey::P384),
            Curve::P521 => p521::SecretKey::from_slice(&padded(scalar, 66)).map(PrivateKey::P521),
        };
        key.map_err(|_| "the ECDSA key is out of range for its curve".to_owned())
    }

    /// The matching public key.
    pub fn public_key(&self) -> PublicKey {
        match self {
            PrivateKey::Rsa(key) => PublicKey::Rsa(key.public_key().clone()),
            PrivateKey::P256(key) => PublicKey::P256(key.public_key()),
            PrivateKey::P384(key) => PublicKey::P384(key.public_key()),
            PrivateKey::P521(key) => PublicKey::P521(key.public_key()),
            PrivateKey::Ed25519(seed) => {
                let pair = Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a seed");
                PublicKey::Ed25519(pair.public_key().as_ref().try_into().expect("a public key has 32 bytes"))
            }
        }
    }

    /// `ring` reads only one encoding of each key, so this encodes the key again.
    pub(crate) fn into_signing_key(self) -> Result<Arc<dyn SigningKey>, String> {
        let pkcs8 = match self {
            PrivateKey::Rsa(key) => return Ok(Arc::new(key)),
            PrivateKey::P521(key) => return Ok(crate::tls::p521::signing_key(&key)),
            PrivateKey::P256(key) => key.to_pkcs8_der().map(|der| der.as_bytes().to_vec()),
            PrivateKey::P384(key) => key.to_pkcs8_der().map(|der| der.as_bytes().to_vec()),
            PrivateKey::Ed25519(seed) => Ok([ED25519_PREFIX, &seed].concat()),
        };
        let pkcs8 = pkcs8.map_err(|error| error.to_string())?;
        any_supported_type(&PrivateKeyDer::Pkcs8(pkcs8.into())).map_err(|error| error.to_string())
    }
}

/// Some tools remove leading zeros from the scalar, and others add one. A scalar that is too large stays too long.
fn padded(scalar: &[u8], length: usize) -> Vec<u8> {
    let digits = without_leading_zeros(scalar);
    [&vec![0; length.saturating_sub(digits.len())], digits].concat()
}
