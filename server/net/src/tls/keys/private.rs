//! Private keys in PKCS #1, PKCS #8 and SEC 1 form.

use std::sync::Arc;

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::signature::{EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaKeyPair};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;

use super::algorithm::{Algorithm, Curve, KeyKind};
use super::public::PublicKey;
use super::rsa;
use crate::tls::der::{
    Der, Element, INTEGER, OCTET_STRING, OID, SEQUENCE, constructed, without_leading_zeros,
};
use crate::tls::pem::{Block, Pem};

const MALFORMED: &str = "it is not a key in PKCS #1, PKCS #8 or SEC 1 form";

/// A validated private key.
pub enum PrivateKey {
    /// RSA.
    Rsa(RsaKeyPair),
    /// ECDSA. It signs with its curve's own digest, and its signatures have a fixed length, as in a signed token.
    Ecdsa(KeyKind, EcdsaKeyPair),
    /// Ed25519.
    Ed25519(Ed25519KeyPair),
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
            [INTEGER, INTEGER, ..] => rsa::key_pair(der).map(PrivateKey::Rsa),
            [INTEGER, OCTET_STRING, ..] => PrivateKey::from_sec1(der, None),
            [INTEGER, SEQUENCE, OCTET_STRING, ..] => PrivateKey::from_pkcs8(all[1], all[2].contents),
            _ => Err(MALFORMED.into()),
        }
    }

    fn from_pkcs8(algorithm: Element<'_>, key: &[u8]) -> Result<PrivateKey, String> {
        match Algorithm::parse(algorithm)? {
            Algorithm::Rsa => rsa::key_pair(key).map(PrivateKey::Rsa),
            Algorithm::Ecdsa(parameters) => PrivateKey::from_sec1(key, parameters),
            Algorithm::Ed25519 => {
                let seed = Der(key).any().and_then(|seed| seed.of(OCTET_STRING));
                let seed = seed.filter(|seed| seed.len() == 32).ok_or(MALFORMED)?;
                Ok(PrivateKey::Ed25519(Ed25519KeyPair::from_seed_unchecked(seed).map_err(|_| MALFORMED)?))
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
        let curve = Curve::from_parameters(curve)?;
        let pair = bare_sec1(scalar, curve.bytes)
            .and_then(|der| EcdsaKeyPair::from_private_key_der(curve.algorithm, &der).ok());
        Ok(PrivateKey::Ecdsa(curve.kind, pair.ok_or("the ECDSA key is out of range for its curve")?))
    }

    /// The matching public key.
    pub fn public_key(&self) -> PublicKey {
        let (kind, bytes) = match self {
            PrivateKey::Rsa(pair) => (KeyKind::Rsa, pair.public_key().as_ref()),
            PrivateKey::Ecdsa(kind, pair) => (*kind, pair.public_key().as_ref()),
            PrivateKey::Ed25519(pair) => (KeyKind::Ed25519, pair.public_key().as_ref()),
        };
        PublicKey { kind, bytes: bytes.to_vec() }
    }

    /// rustls takes only an encoded key.
    pub(crate) fn into_signing_key(self) -> Result<Arc<dyn SigningKey>, String> {
        let pkcs8 = match self {
            PrivateKey::Rsa(pair) => pair.as_der().map(|der| der.as_ref().to_vec()),
            PrivateKey::Ecdsa(_, pair) => pair.to_pkcs8v1().map(|der| der.as_ref().to_vec()),
            PrivateKey::Ed25519(pair) => pair.to_pkcs8v1().map(|der| der.as_ref().to_vec()),
        };
        let pkcs8 = pkcs8.map_err(|_| "the key cannot be encoded")?;
        any_supported_type(&PrivateKeyDer::Pkcs8(pkcs8.into())).map_err(|error| error.to_string())
    }
}

/// An `ECPrivateKey` with only its version and a scalar of `length` bytes. `None` if the scalar is too large.
///
/// Some tools remove leading zeros from the scalar, and others add one.
fn bare_sec1(scalar: &[u8], length: usize) -> Option<Vec<u8>> {
    let digits = without_leading_zeros(scalar);
    let zeros = vec![0; length.checked_sub(digits.len())?];
    let head = [SEQUENCE, 5 + length as u8, INTEGER, 1, 1, OCTET_STRING, length as u8];
    Some([&head[..], &zeros, digits].concat())
}
