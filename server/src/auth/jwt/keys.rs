//! Loads the keys for `--auth-token jwt`.

use std::path::{Path, PathBuf};

use ring::rand::SystemRandom;
use ring::signature::{
    Ed25519KeyPair, KeyPair as _, RsaEncoding, RsaKeyPair, RsaParameters, UnparsedPublicKey,
};
use ring::{hmac, signature};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::{self, SectionKind};

use crate::config::JwtOptions;

/// Why the keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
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

pub(super) enum Key {
    Hmac(hmac::Key),
    Rsa {
        pair: Option<Box<RsaKeyPair>>,
        public: Vec<u8>,
        sign: &'static dyn RsaEncoding,
        verify: &'static RsaParameters,
    },
    Ed25519 {
        pair: Option<Box<Ed25519KeyPair>>,
        public: Vec<u8>,
    },
    Ecdsa(Box<dyn Curve>),
}

impl Key {
    pub(super) fn open(options: &JwtOptions) -> Result<Key, KeyError> {
        let method = options.sign_method.as_str();
        let rsa = |sign, verify| Key::rsa(options, sign, verify);
        match method {
            "HS256" => Key::hmac(options, hmac::HMAC_SHA256),
            "HS384" => Key::hmac(options, hmac::HMAC_SHA384),
            "HS512" => Key::hmac(options, hmac::HMAC_SHA512),
            "RS256" => rsa(&signature::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => rsa(&signature::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => rsa(&signature::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => rsa(&signature::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => rsa(&signature::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => rsa(&signature::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => p256_key::open(options),
            "ES384" => p384_key::open(options),
            "ES512" => p521_key::open(options),
            "EdDSA" => Key::ed25519(options),
            _ => Err(KeyError::Unsupported),
        }
    }

    /// The whole file is the secret, as in etcd.
    fn hmac(options: &JwtOptions, algorithm: hmac::Algorithm) -> Result<Key, KeyError> {
        let secret = options.private_key.as_deref().map(bytes_of).transpose()?.unwrap_or_default();
        if secret.is_empty() {
            Err(KeyError::Missing)
        } else {
            Ok(Key::Hmac(hmac::Key::new(algorithm, &secret)))
        }
    }

    fn rsa(
        options: &JwtOptions,
        sign: &'static dyn RsaEncoding,
        verify: &'static RsaParameters,
    ) -> Result<Key, KeyError> {
        let files = Files::open(options)?;
        let pair = files.private(|kind, der| match kind {
            SectionKind::RsaPrivateKey => RsaKeyPair::from_der(der).map_err(|error| error.to_string()),
            _ => RsaKeyPair::from_pkcs8(der).map_err(|error| error.to_string()),
        })?;
        let public = files.public(|der| Ok(public_bits(der)?.to_vec()))?;
        let of_pair = pair.as_ref().map(|pair| pair.public_key().as_ref().to_vec());
        Ok(Key::Rsa { pair: pair.map(Box::new), public: one(of_pair, public)?, sign, verify })
    }

    fn ed25519(options: &JwtOptions) -> Result<Key, KeyError> {
        let files = Files::open(options)?;
        let pair = files.private(|_, der| {
            Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map_err(|error| error.to_string())
        })?;
        let public = files.public(|der| Ok(public_bits(der)?.to_vec()))?;
        let of_pair = pair.as_ref().map(|pair| pair.public_key().as_ref().to_vec());
        Ok(Key::Ed25519 { pair: pair.map(Box::new), public: one(of_pair, public)? })
    }

    /// `None` with a key that can only verify.
    pub(super) fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            Key::Hmac(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Key::Rsa { pair, sign, .. } => {
                let pair = pair.as_ref()?;
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(*sign, &SystemRandom::new(), message, &mut signature).ok()?;
                Some(signature)
            }
            Key::Ed25519 { pair, .. } => Some(pair.as_ref()?.sign(message).as_ref().to_vec()),
            Key::Ecdsa(curve) => curve.sign(message),
        }
    }

    pub(super) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Key::Hmac(key) => hmac::verify(key, message, signature).is_ok(),
            Key::Rsa { public, verify, .. } => {
                UnparsedPublicKey::new(*verify, public).verify(message, signature).is_ok()
            }
            Key::Ed25519 { public, .. } => {
                UnparsedPublicKey::new(&signature::ED25519, public).verify(message, signature).is_ok()
            }
            Key::Ecdsa(curve) => curve.verify(message, signature),
        }
    }
}

/// The public key, from the private key or its own file. If both exist, they must match.
fn one<T: PartialEq>(of_pair: Option<T>, given: Option<T>) -> Result<T, KeyError> {
    match (of_pair, given) {
        (Some(one), Some(other)) if one != other => Err(KeyError::Mismatch),
        (Some(key), _) | (None, Some(key)) => Ok(key),
        (None, None) => Err(KeyError::Missing),
    }
}

pub(super) trait Curve: Send + Sync {
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>>;
    fn verify(&self, message: &[u8], signature: &[u8]) -> bool;
}

macro_rules! curves {
    ($($module:ident $curve:ident;)*) => {
        $(mod $module {
            use $curve::ecdsa::signature::{Signer as _, Verifier as _};
            use $curve::ecdsa::{Signature, SigningKey, VerifyingKey};
            use $curve::pkcs8::{DecodePrivateKey as _, DecodePublicKey as _};
            use $curve::{PublicKey, SecretKey};

            use super::{Curve, Files, JwtOptions, Key, KeyError, SectionKind, one};

            struct Keys {
                pair: Option<SigningKey>,
                public: VerifyingKey,
            }

            pub(super) fn open(options: &JwtOptions) -> Result<Key, KeyError> {
                let files = Files::open(options)?;
                let secret = files.private(|kind, der| match kind {
                    SectionKind::EcPrivateKey => {
                        SecretKey::from_sec1_der(der).map_err(|error| error.to_string())
                    }
                    _ => SecretKey::from_pkcs8_der(der).map_err(|error| error.to_string()),
                })?;
                let public = files.public(|der| {
                    PublicKey::from_public_key_der(der).map_err(|error| error.to_string())
                })?;
                let public = one(secret.as_ref().map(SecretKey::public_key), public)?;
                let pair = secret.map(|secret| SigningKey::from(&secret));
                Ok(Key::Ecdsa(Box::new(Keys { pair, public: VerifyingKey::from(&public) })))
            }

            impl Curve for Keys {
                fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
                    let signature: Signature = self.pair.as_ref()?.try_sign(message).ok()?;
                    Some(signature.to_bytes().to_vec())
                }

                fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
                    let signature = Signature::from_slice(signature);
                    signature.is_ok_and(|signature| self.public.verify(message, &signature).is_ok())
                }
            }
        })*
    };
}

curves! {
    p256_key p256;
    p384_key p384;
    p521_key p521;
}

fn bytes_of(path: &Path) -> Result<Vec<u8>, KeyError> {
    std::fs::read(path).map_err(|source| KeyError::Unreadable { path: path.to_owned(), source })
}

/// The private and public key files, of which one may be absent.
struct Files<'o> {
    options: &'o JwtOptions,
    private: Option<Sections>,
    public: Option<Sections>,
}

type Sections = Vec<(SectionKind, Vec<u8>)>;

impl Files<'_> {
    fn open(options: &JwtOptions) -> Result<Files<'_>, KeyError> {
        let sections = |path: &Option<PathBuf>| -> Result<Option<Sections>, KeyError> {
            let Some(path) = path else { return Ok(None) };
            let bytes = bytes_of(path)?;
            let mut rest = &mut &bytes[..];
            let mut found = Vec::new();
            while let Ok(Some(section)) = pem::from_buf(&mut rest) {
                found.push(section);
            }
            Ok(Some(found))
        };
        Ok(Files {
            options,
            private: sections(&options.private_key)?,
            public: sections(&options.public_key)?,
        })
    }

    fn private<K>(
        &self,
        read: impl Fn(SectionKind, &[u8]) -> Result<K, String>,
    ) -> Result<Option<K>, KeyError> {
        let kinds = [SectionKind::PrivateKey, SectionKind::RsaPrivateKey, SectionKind::EcPrivateKey];
        self.key(&self.private, &self.options.private_key, &kinds, read)
    }

    /// Accepts a public key or a certificate.
    fn public<K>(&self, read: impl Fn(&[u8]) -> Result<K, String>) -> Result<Option<K>, KeyError> {
        let kinds = [SectionKind::PublicKey, SectionKind::Certificate];
        self.key(&self.public, &self.options.public_key, &kinds, |kind, der| match kind {
            SectionKind::Certificate => {
                let certificate = CertificateDer::from(der);
                let certificate = webpki::EndEntityCert::try_from(&certificate);
                read(&certificate.map_err(|error| error.to_string())?.subject_public_key_info())
            }
            _ => read(der),
        })
    }

    fn key<K>(
        &self,
        sections: &Option<Sections>,
        path: &Option<PathBuf>,
        kinds: &[SectionKind],
        read: impl Fn(SectionKind, &[u8]) -> Result<K, String>,
    ) -> Result<Option<K>, KeyError> {
        let (Some(sections), Some(path)) = (sections, path) else { return Ok(None) };
        let found = sections.iter().find(|(kind, _)| kinds.contains(kind));
        let found = found.ok_or_else(|| "there is no such key in it".to_owned());
        found.and_then(|(kind, der)| read(*kind, der)).map(Some).map_err(|reason| {
            let method = self.options.sign_method.clone();
            KeyError::Unfit { path: path.clone(), method, reason }
        })
    }
}

fn public_bits(der: &[u8]) -> Result<&[u8], String> {
    let info =
        p256::pkcs8::spki::SubjectPublicKeyInfoRef::try_from(der).map_err(|error| error.to_string())?;
    info.subject_public_key.as_bytes().ok_or_else(|| "its bits are no bytes".to_owned())
}
