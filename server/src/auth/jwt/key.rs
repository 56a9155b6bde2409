//! Loads the keys for `--auth-token jwt`, and signs and verifies with them.

use std::path::{Path, PathBuf};

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self, ParsedPublicKey, RsaEncoding, RsaParameters, VerificationAlgorithm};
use net::tls::{KeyKind, PrivateKey, PublicKey};

use crate::config::JwtOptions;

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

pub(super) struct Key {
    /// `None` if there is only a public key.
    sign: Option<Sign>,
    verify: Verify,
}

/// A signing method that uses a key pair.
struct SignMethod {
    kind: KeyKind,
    verification: &'static dyn VerificationAlgorithm,
    /// Only for RSA. The other keys have one way to sign.
    padding: Option<&'static dyn RsaEncoding>,
}

impl Key {
    pub(super) fn open(options: &JwtOptions) -> Result<Key, KeyError> {
        let method = match options.sign_method.as_str() {
            "HS256" => return Key::hmac(options, hmac::HMAC_SHA256),
            "HS384" => return Key::hmac(options, hmac::HMAC_SHA384),
            "HS512" => return Key::hmac(options, hmac::HMAC_SHA512),
            name => SignMethod::named(name).ok_or(KeyError::Unsupported)?,
        };
        let private = load(options, options.private_key.as_deref(), |text| {
            let private = PrivateKey::from_pem(text)?;
            let public = private.public_key();
            Ok((Some(method.signer(private)), method.verifier(&public)?, public))
        })?;
        let public = load(options, options.public_key.as_deref(), |text| {
            let public = PublicKey::from_pem(text)?;
            Ok((method.verifier(&public)?, public))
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
    pub(super) fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.sign.as_ref()?(message)
    }

    pub(super) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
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

impl SignMethod {
    fn named(name: &str) -> Option<SignMethod> {
        let rsa = |verification: &'static RsaParameters, padding: &'static dyn RsaEncoding| SignMethod {
            kind: KeyKind::Rsa,
            verification,
            padding: Some(padding),
        };
        let curve = |kind, verification: &'static dyn VerificationAlgorithm| SignMethod {
            kind,
            verification,
            padding: None,
        };
        Some(match name {
            "RS256" => rsa(&signature::RSA_PKCS1_2048_8192_SHA256, &signature::RSA_PKCS1_SHA256),
            "RS384" => rsa(&signature::RSA_PKCS1_2048_8192_SHA384, &signature::RSA_PKCS1_SHA384),
            "RS512" => rsa(&signature::RSA_PKCS1_2048_8192_SHA512, &signature::RSA_PKCS1_SHA512),
            "PS256" => rsa(&signature::RSA_PSS_2048_8192_SHA256, &signature::RSA_PSS_SHA256),
            "PS384" => rsa(&signature::RSA_PSS_2048_8192_SHA384, &signature::RSA_PSS_SHA384),
            "PS512" => rsa(&signature::RSA_PSS_2048_8192_SHA512, &signature::RSA_PSS_SHA512),
            "ES256" => curve(KeyKind::P256, &signature::ECDSA_P256_SHA256_FIXED),
            "ES384" => curve(KeyKind::P384, &signature::ECDSA_P384_SHA384_FIXED),
            "ES512" => curve(KeyKind::P521, &signature::ECDSA_P521_SHA512_FIXED),
            "EdDSA" => curve(KeyKind::Ed25519, &signature::ED25519),
            _ => return None,
        })
    }

    /// `verifier` checks the kind of the key.
    fn signer(&self, key: PrivateKey) -> Sign {
        let padding = self.padding;
        Box::new(move |message| match &key {
            PrivateKey::Rsa(pair) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(padding?, &SystemRandom::new(), message, &mut signature).ok()?;
                Some(signature)
            }
            PrivateKey::Ecdsa(_, pair) => {
                Some(pair.sign(&SystemRandom::new(), message).ok()?.as_ref().to_vec())
            }
            PrivateKey::Ed25519(pair) => Some(pair.sign(message).as_ref().to_vec()),
        })
    }

    fn verifier(&self, key: &PublicKey) -> Result<Verify, String> {
        if key.kind != self.kind {
            return Err(format!("the key is {}; change the key or sign-method", key.kind));
        }
        let key = ParsedPublicKey::new(self.verification, &key.bytes).map_err(|_| "the key is invalid")?;
        Ok(Box::new(move |message, signature| key.verify_sig(message, signature).is_ok()))
    }
}
