//! JSON web tokens, which carry the user name and the auth revision at which they were issued.
//!
//! Only the method from `--auth-token` is accepted, regardless of a token's header. A member with only the public key
//! can verify tokens that another party issues.

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::time::Duration;

use base::text::since_epoch;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use net::front::grpc::{Code, Status};
use net::tls::{PrivateKey, PublicKey, RsaScheme};
use p256::ecdsa::signature::{Signer as _, Verifier as _};
use ring::hmac;
use ring::signature::{ED25519, Ed25519KeyPair, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

use super::tokens::Token;
use crate::config::JwtOptions;

const VERIFY_ONLY: Status =
    Status::fixed(Code::Unknown, "auth: token signing attempted with verify-only key");

/// A token that expires later is verified again after this time.
const MAX_CACHE_TIME: Duration = Duration::from_secs(3600);

pub(super) struct Jwt {
    /// The encoded header of every token.
    header: String,
    method: String,
    key: Key,
    ttl: Duration,
}

#[derive(Serialize, Deserialize)]
struct Header {
    alg: String,
    #[serde(default)]
    typ: String,
}

/// The claims that this member writes.
#[derive(Serialize)]
struct Claims<'u> {
    exp: u64,
    revision: u64,
    username: &'u str,
}

/// The claims that this member accepts. Numbers may have any JSON form.
#[derive(Deserialize)]
struct ParsedClaims {
    username: String,
    revision: f64,
    /// Required: a token must expire.
    exp: f64,
    nbf: Option<f64>,
}

impl Jwt {
    pub(super) fn open(options: &JwtOptions) -> Result<Jwt, KeyError> {
        let method = options.sign_method.clone();
        let key = Key::open(options)?;
        let header = Header { alg: method.clone(), typ: "JWT".into() };
        Ok(Jwt { header: part(&header), method, key, ttl: options.ttl })
    }

    pub(super) fn sign(&self, user: &str, revision: u64) -> Result<String, Status> {
        let exp = since_epoch().saturating_add(self.ttl).as_secs();
        let signed = format!("{}.{}", self.header, part(&Claims { exp, revision, username: user }));
        let signature = self.key.sign(signed.as_bytes()).ok_or(VERIFY_ONLY)?;
        Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Verifies a token, and returns it with the time for which it may be cached. `None` if it is invalid.
    pub(super) fn read(&self, token: &[u8]) -> Option<(Token, Duration)> {
        let text = std::str::from_utf8(token).ok()?;
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header: Header = read_part(header)?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        if header.alg != self.method || !self.key.verify(signed.as_bytes(), &signature) {
            return None;
        }
        let ParsedClaims { username, revision, exp, nbf } = read_part(claims)?;
        let now = since_epoch().as_secs_f64();
        if username.is_empty() || revision < 0.0 || exp <= now || nbf.is_some_and(|begins| now < begins) {
            return None;
        }
        let left = Duration::try_from_secs_f64(exp - now).unwrap_or(MAX_CACHE_TIME).min(MAX_CACHE_TIME);
        // An oversized revision saturates, and so counts as a future one.
        Some((Token::signed(token, &username, revision as u64), left))
    }
}

fn part(value: &impl Serialize) -> String {
    URL_SAFE_NO_PAD.encode(serde_json::to_vec(value).expect("it has text and numbers only"))
}

fn read_part<T: for<'de> Deserialize<'de>>(text: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()
}

// Loads the keys for `--auth-token jwt`.

/// Why the keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyError {
    /// The signing method is unknown.
    #[error("auth: invalid auth options")]
    Unsupported,
    /// The key file that the method needs is not configured.
    #[error("auth: missing key data")]
    Missing,
    /// The public and private keys do not match.
    #[error("auth: public and private keys don't match")]
    Mismatch,
    /// A key file cannot be read.
    #[error("--auth-token: cannot read {path}: {source}")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file has no key for the method.
    #[error("--auth-token: {path} holds no key for {method}: {reason}")]
    Unfit {
        /// The file.
        path: PathBuf,
        /// The configured method.
        method: String,
        /// The reason.
        reason: String,
    },
}

type Sign = Box<dyn Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync>;

/// Takes the message and the signature.
type Verify = Box<dyn Fn(&[u8], &[u8]) -> bool + Send + Sync>;

struct Key {
    /// `None` if there is only a public key.
    sign: Option<Sign>,
    verify: Verify,
}

/// A signing method that uses a key pair.
#[derive(Clone, Copy)]
enum SignMethod {
    Rsa(RsaScheme),
    Es256,
    Es384,
    Es512,
    EdDsa,
}

impl Key {
    fn open(options: &JwtOptions) -> Result<Key, KeyError> {
        let method = match options.sign_method.as_str() {
            "HS256" => return Key::hmac(options, hmac::HMAC_SHA256),
            "HS384" => return Key::hmac(options, hmac::HMAC_SHA384),
            "HS512" => return Key::hmac(options, hmac::HMAC_SHA512),
            "RS256" => SignMethod::Rsa(RsaScheme::Pkcs1Sha256),
            "RS384" => SignMethod::Rsa(RsaScheme::Pkcs1Sha384),
            "RS512" => SignMethod::Rsa(RsaScheme::Pkcs1Sha512),
            "PS256" => SignMethod::Rsa(RsaScheme::PssSha256),
            "PS384" => SignMethod::Rsa(RsaScheme::PssSha384),
            "PS512" => SignMethod::Rsa(RsaScheme::PssSha512),
            "ES256" => SignMethod::Es256,
            "ES384" => SignMethod::Es384,
            "ES512" => SignMethod::Es512,
            "EdDSA" => SignMethod::EdDsa,
            _ => return Err(KeyError::Unsupported),
        };
        let private = load(options, options.private_key.as_deref(), |text| {
            let private = PrivateKey::from_pem(text)?;
            let public = private.public_key();
            Ok((method.signer(private), method.verifier(public.clone())?, public))
        })?;
        let public = load(options, options.public_key.as_deref(), |text| {
            let public = PublicKey::from_pem(text)?;
            Ok((method.verifier(public.clone())?, public))
        })?;
        match (private, public) {
            (Some((_, _, own)), Some((_, given))) if own != given => Err(KeyError::Mismatch),
            (Some((sign, verify, _)), _) => Ok(Key { sign, verify }),
            (None, Some((verify, _))) => Ok(Key { sign: None, verify }),
            (None, None) => Err(KeyError::Missing),
        }
    }

    /// The whole file is the secret, as in etcd.
    fn hmac(options: &JwtOptions, algorithm: hmac::Algorithm) -> Result<Key, KeyError> {
        let key =
            load(options, options.private_key.as_deref(), |secret| Ok(hmac::Key::new(algorithm, secret)))?;
        let key = key.ok_or(KeyError::Missing)?;
        let signing = key.clone();
        Ok(Key {
            sign: Some(Box::new(move |message| Some(hmac::sign(&signing, message).as_ref().to_vec()))),
            verify: Box::new(move |message, signature| hmac::verify(&key, message, signature).is_ok()),
        })
    }

    /// `None` with a key that can only verify.
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.sign.as_ref()?(message)
    }

    fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        (self.verify)(message, signature)
    }
}

/// Reads and parses a key file. As in etcd, an empty file counts as none.
fn load<K>(
    options: &JwtOptions,
    path: Option<&Path>,
    parse: impl FnOnce(&[u8]) -> Result<K, String>,
) -> Result<Option<K>, KeyError> {
    let Some(path) = path else { return Ok(None) };
    let bytes =
        std::fs::read(path).map_err(|source| KeyError::Unreadable { path: path.to_owned(), source })?;
    let unfit =
        |reason| KeyError::Unfit { path: path.to_owned(), method: options.sign_method.clone(), reason };
    (!bytes.is_empty()).then(|| parse(&bytes).map_err(unfit)).transpose()
}

macro_rules! ecdsa_signer {
    ($curve:ident, $key:expr) => {{
        let key = $curve::ecdsa::SigningKey::from($key);
        Box::new(move |message| {
            let signature: $curve::ecdsa::Signature = key.try_sign(message).ok()?;
            Some(signature.to_bytes().to_vec())
        })
    }};
}

macro_rules! ecdsa_verifier {
    ($curve:ident, $key:expr) => {{
        let key = $curve::ecdsa::VerifyingKey::from($key);
        Box::new(move |message, signature| {
            let signature = $curve::ecdsa::Signature::from_slice(signature);
            signature.is_ok_and(|signature| key.verify(message, &signature).is_ok())
        })
    }};
}

impl SignMethod {
    /// `None` if the key is of another kind.
    fn signer(self, key: PrivateKey) -> Option<Sign> {
        Some(match (self, key) {
            (SignMethod::Rsa(scheme), PrivateKey::Rsa(key)) => {
                Box::new(move |message| key.sign(scheme, message))
            }
            (SignMethod::Es256, PrivateKey::P256(key)) => ecdsa_signer!(p256, key),
            (SignMethod::Es384, PrivateKey::P384(key)) => ecdsa_signer!(p384, key),
            (SignMethod::Es512, PrivateKey::P521(key)) => ecdsa_signer!(p521, key),
            (SignMethod::EdDsa, PrivateKey::Ed25519(seed)) => {
                let key = Ed25519KeyPair::from_seed_unchecked(&seed).expect("any 32 bytes are a seed");
                Box::new(move |message| Some(key.sign(message).as_ref().to_vec()))
            }
            _ => return None,
        })
    }

    fn verifier(self, key: PublicKey) -> Result<Verify, String> {
        Ok(match (self, key) {
            (SignMethod::Rsa(scheme), PublicKey::Rsa(key)) => {
                Box::new(move |message, signature| key.verify(scheme, message, signature))
            }
            (SignMethod::Es256, PublicKey::P256(key)) => ecdsa_verifier!(p256, key),
            (SignMethod::Es384, PublicKey::P384(key)) => ecdsa_verifier!(p384, key),
            (SignMethod::Es512, PublicKey::P521(key)) => ecdsa_verifier!(p521, key),
            (SignMethod::EdDsa, PublicKey::Ed25519(key)) => {
                let key = UnparsedPublicKey::new(&ED25519, key);
                Box::new(move |message, signature| key.verify(message, signature).is_ok())
            }
            (_, key) => return Err(format!("the key is {}; change the key or sign-method", key.kind())),
        })
    }
}
