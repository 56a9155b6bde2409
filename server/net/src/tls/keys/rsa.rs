//! RSA keys of any size from 2048 bits.
//!
//! `ring` is several times faster, but signs only with two primes, 2048, 3072 or 4096 bits and an exponent of at least
//! 65537, and verifies up to 8192 bits. The `rsa` crate handles all other keys.

use std::fmt;
use std::sync::Arc;

use ring::rand::SystemRandom;
use ring::signature::{self, RsaEncoding, RsaKeyPair, RsaParameters, UnparsedPublicKey};
use rsa::BoxedUint;
use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::traits::PrivateKeyParts as _;
use rustls::pki_types::{SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use x509_cert::der::Encode;
use x509_cert::der::asn1::UintRef;

use crate::tls::der::{Der, Element, INTEGER, SEQUENCE};

/// Some tools generate a "2048-bit" modulus that is a few bits shorter. `ring` also counts whole bytes.
const MIN_BITS: usize = 2041;
/// Bounds the time that one signature takes.
const MAX_BITS: usize = 16384;
const MAX_RING_BITS: usize = 8192;
/// As in Go.
const MAX_EXPONENT_BITS: usize = 31;

const MALFORMED: &str = "the RSA key is malformed";

/// The padding and the digest of a signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RsaScheme {
    /// PKCS #1 v1.5 with SHA-256.
    Pkcs1Sha256,
    /// PKCS #1 v1.5 with SHA-384.
    Pkcs1Sha384,
    /// PKCS #1 v1.5 with SHA-512.
    Pkcs1Sha512,
    /// PSS with SHA-256.
    PssSha256,
    /// PSS with SHA-384.
    PssSha384,
    /// PSS with SHA-512.
    PssSha512,
}

/// In order of preference.
const TLS_SCHEMES: [(SignatureScheme, RsaScheme); 6] = [
    (SignatureScheme::RSA_PSS_SHA512, RsaScheme::PssSha512),
    (SignatureScheme::RSA_PSS_SHA384, RsaScheme::PssSha384),
    (SignatureScheme::RSA_PSS_SHA256, RsaScheme::PssSha256),
    (SignatureScheme::RSA_PKCS1_SHA512, RsaScheme::Pkcs1Sha512),
    (SignatureScheme::RSA_PKCS1_SHA384, RsaScheme::Pkcs1Sha384),
    (SignatureScheme::RSA_PKCS1_SHA256, RsaScheme::Pkcs1Sha256),
];

impl RsaScheme {
    fn in_ring(self) -> (&'static dyn RsaEncoding, &'static RsaParameters) {
        match self {
            RsaScheme::Pkcs1Sha256 => (&signature::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256),
            RsaScheme::Pkcs1Sha384 => (&signature::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384),
            RsaScheme::Pkcs1Sha512 => (&signature::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512),
            RsaScheme::PssSha256 => (&signature::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256),
            RsaScheme::PssSha384 => (&signature::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384),
            RsaScheme::PssSha512 => (&signature::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512),
        }
    }
}

/// An RSA public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RsaPublicKey {
    pkcs1: Vec<u8>,
    bits: usize,
    key: rsa::PublicKey,
}

impl RsaPublicKey {
    pub(super) fn from_pkcs1(der: &[u8]) -> Result<RsaPublicKey, String> {
        let numbers = Element::whole(der).and_then(Element::fields).unwrap_or_default();
        match numbers.into_iter().map(positive).collect::<Vec<_>>()[..] {
            [Some(modulus), Some(exponent)] => RsaPublicKey::new(modulus, exponent),
            _ => Err(MALFORMED.into()),
        }
    }

    fn new(modulus: &[u8], exponent: &[u8]) -> Result<RsaPublicKey, String> {
        let bits = bit_length(modulus);
        if !(MIN_BITS..=MAX_BITS).contains(&bits) {
            return Err(format!("the RSA key has {bits} bits; use one of 2048 to {MAX_BITS} bits"));
        }
        if bit_length(exponent) > MAX_EXPONENT_BITS {
            return Err("the RSA key's public exponent is too large; use 65537".into());
        }
        let key =
            rsa::PublicKey::new_with_size_limits(number(modulus), number(exponent), MIN_BITS..=MAX_BITS);
        let encode = || [UintRef::new(modulus)?, UintRef::new(exponent)?].to_der();
        Ok(RsaPublicKey { pkcs1: encode().map_err(|_| MALFORMED)?, bits, key: key.map_err(invalid)? })
    }

    /// Whether this key's owner has signed `message`.
    pub fn verify(&self, scheme: RsaScheme, message: &[u8], signature: &[u8]) -> bool {
        if self.bits <= MAX_RING_BITS {
            return UnparsedPublicKey::new(scheme.in_ring().1, &self.pkcs1)
                .verify(message, signature)
                .is_ok();
        }
        let verified = match scheme {
            RsaScheme::Pkcs1Sha256 => self.key.pkcs1v15_verify::<Sha256>(message, signature),
            RsaScheme::Pkcs1Sha384 => self.key.pkcs1v15_verify::<Sha384>(message, signature),
            RsaScheme::Pkcs1Sha512 => self.key.pkcs1v15_verify::<Sha512>(message, signature),
            RsaScheme::PssSha256 => self.key.pss_verify::<Sha256>(message, signature),
            RsaScheme::PssSha384 => self.key.pss_verify::<Sha384>(message, signature),
            RsaScheme::PssSha512 => self.key.pss_verify::<Sha512>(message, signature),
        };
        verified.is_ok()
    }
}

/// An RSA private key. Clones share it.
#[derive(Clone)]
pub struct RsaPrivateKey(Arc<(RsaPublicKey, Backend)>);

enum Backend {
    Ring(RsaKeyPair),
    RustCrypto(rsa::PrivateKey),
}

impl RsaPrivateKey {
    pub(super) fn from_pkcs1(der: &[u8]) -> Result<RsaPrivateKey, String> {
        let parts = Components::parse(der).ok_or(MALFORMED)?;
        let public = RsaPublicKey::new(parts.modulus, parts.public_exponent)?;
        let key = parts.validate()?;
        let backend = RsaKeyPair::from_der(der).map_or(Backend::RustCrypto(key), Backend::Ring);
        Ok(RsaPrivateKey(Arc::new((public, backend))))
    }

    pub(super) fn public_key(&self) -> &RsaPublicKey {
        &self.0.0
    }

    /// Signs `message`. Returns `None` if the system provides no random bytes.
    pub fn sign(&self, scheme: RsaScheme, message: &[u8]) -> Option<Vec<u8>> {
        match &self.0.1 {
            Backend::Ring(pair) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(scheme.in_ring().0, &SystemRandom::new(), message, &mut signature).ok()?;
                Some(signature)
            }
            Backend::RustCrypto(key) => match scheme {
                RsaScheme::Pkcs1Sha256 => key.pkcs1v15_sign::<Sha256>(message).ok(),
                RsaScheme::Pkcs1Sha384 => key.pkcs1v15_sign::<Sha384>(message).ok(),
                RsaScheme::Pkcs1Sha512 => key.pkcs1v15_sign::<Sha512>(message).ok(),
                RsaScheme::PssSha256 => key.pss_sign::<Sha256>(message).ok(),
                RsaScheme::PssSha384 => key.pss_sign::<Sha384>(message).ok(),
                RsaScheme::PssSha512 => key.pss_sign::<Sha512>(message).ok(),
            },
        }
    }
}

/// The numbers of an `RSAPrivateKey` structure.
struct Components<'a> {
    modulus: &'a [u8],
    public_exponent: &'a [u8],
    private_exponent: &'a [u8],
    primes: Vec<&'a [u8]>,
    /// The two exponents and the coefficient of the Chinese remainder theorem, which may be absent.
    derived: Vec<&'a [u8]>,
}

impl<'a> Components<'a> {
    fn parse(der: &'a [u8]) -> Option<Components<'a>> {
        let mut all = Element::whole(der)?.fields()?;
        let more_primes = all.pop_if(|last| last.of(SEQUENCE).is_some());
        let (version, numbers) = all.split_first()?;
        let numbers: Vec<&[u8]> = numbers.iter().copied().map(positive).collect::<Option<_>>()?;
        let (&[modulus, public_exponent, private_exponent, p, q], derived) = numbers.split_first_chunk()?;
        let mut primes = vec![p, q];
        for prime in more_primes.map_or(Some(Vec::new()), Element::fields)? {
            primes.push(positive(*prime.fields()?.first()?)?);
        }
        // Bounds the work of the validation.
        let fits = primes.iter().map(|prime| bit_length(prime) - 1).sum::<usize>() <= bit_length(modulus)
            && primes.iter().all(|prime| prime.len() > 1);
        let is_valid = fits && matches!(version.of(INTEGER), Some([0 | 1]));
        is_valid.then(|| Components {
            modulus,
            public_exponent,
            private_exponent,
            primes,
            derived: derived.to_vec(),
        })
    }

    fn validate(&self) -> Result<rsa::PrivateKey, String> {
        let build = |new: fn(_, _, _, _) -> rsa::Result<rsa::PrivateKey>| {
            let primes: Vec<BoxedUint> = self.primes.iter().copied().map(number).collect();
            new(number(self.modulus), number(self.public_exponent), number(self.private_exponent), primes)
        };
        // The second constructor accepts primes of unequal length, but its keys sign more slowly.
        let key = build(rsa::PrivateKey::from_components)
            .or_else(|_| build(rsa::PrivateKey::from_components_with_wide_primes))
            .map_err(invalid)?;
        // Go checks the derived numbers if there are two primes. `ring` would sign with them.
        if let (&[dp, dq, coefficient], 2) = (&self.derived[..], self.primes.len())
            && (key.dp(), key.dq(), key.crt_coefficient())
                != (Some(&number(dp)), Some(&number(dq)), Some(number(coefficient)))
        {
            return Err("the RSA key is invalid: its CRT values do not match its primes".into());
        }
        Ok(key)
    }
}

fn positive(element: Element<'_>) -> Option<&[u8]> {
    Der(element.encoding).positive_integer()
}

fn number(bytes: &[u8]) -> BoxedUint {
    BoxedUint::from_be_slice_vartime(bytes)
}

/// `bytes` has no leading zeros.
fn bit_length(bytes: &[u8]) -> usize {
    bytes.first().map_or(0, |first| bytes.len() * 8 - first.leading_zeros() as usize)
}

fn invalid(error: rsa::Error) -> String {
    format!("the RSA key is invalid: {error}")
}

impl fmt::Debug for RsaPrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RsaPrivateKey").field("bits", &self.0.0.bits).finish_non_exhaustive()
    }
}

impl SigningKey for RsaPrivateKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let (name, scheme) = TLS_SCHEMES.into_iter().find(|(name, _)| offered.contains(name))?;
        Some(Box::new(RsaSigner { key: self.clone(), name, scheme }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&alg_id::RSA_ENCRYPTION, &self.0.0.pkcs1))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

#[derive(Debug)]
struct RsaSigner {
    key: RsaPrivateKey,
    name: SignatureScheme,
    scheme: RsaScheme,
}

impl Signer for RsaSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.key.sign(self.scheme, message).ok_or_else(|| Error::General("signing failed".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.name
    }
}
