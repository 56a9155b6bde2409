//! ECDSA on P-521, which etcd's `--auto-tls` uses and `ring` lacks.

use std::fmt;
use std::sync::{Arc, OnceLock};

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{DerSignature, VerifyingKey};
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, alg_id,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

static WITH_SHA256: Verification = Verification { digest: &SHA256, id: alg_id::ECDSA_SHA256 };
static WITH_SHA384: Verification = Verification { digest: &SHA384, id: alg_id::ECDSA_SHA384 };
static WITH_SHA512: Verification = Verification { digest: &SHA512, id: alg_id::ECDSA_SHA512 };

/// Adds the P-521 algorithms to `known`.
pub(super) fn add_algorithms(known: WebPkiSupportedAlgorithms) -> WebPkiSupportedAlgorithms {
    // rustls needs `'static` slices, so leak them only once. Every caller passes the same `known`.
    static ALL: OnceLock<WebPkiSupportedAlgorithms> = OnceLock::new();
    *ALL.get_or_init(|| {
        let ours: [Algorithm; 3] = [&WITH_SHA256, &WITH_SHA384, &WITH_SHA512];
        let mut mapping = known.mapping.to_vec();
        for (scheme, algorithms) in &mut mapping {
            // In TLS 1.2 a scheme selects the digest but not the curve.
            let own = match scheme {
                SignatureScheme::ECDSA_NISTP256_SHA256 => ours[0],
                SignatureScheme::ECDSA_NISTP384_SHA384 => ours[1],
                _ => continue,
            };
            *algorithms = [*algorithms, &[own]].concat().leak();
        }
        mapping.push((SCHEME, vec![ours[2]].leak()));
        WebPkiSupportedAlgorithms { all: [known.all, &ours].concat().leak(), mapping: mapping.leak() }
    })
}

#[derive(Debug)]
struct Verification {
    digest: &'static digest::Algorithm,
    id: AlgorithmIdentifier,
}

impl SignatureVerificationAlgorithm for Verification {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(key).map_err(|_| InvalidSignature)?;
        let signature = DerSignature::from_bytes(signature).map_err(|_| InvalidSignature)?;
        let digest = digest::digest(self.digest, message);
        key.verify_prehash(digest.as_ref(), &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}

pub(super) fn signing_key(secret: &p521::SecretKey) -> Arc<dyn SigningKey> {
    let pair = p521::ecdsa::SigningKey::from(secret);
    let public = public_key_to_spki(&alg_id::ECDSA_P521, pair.verifying_key().to_sec1_point(false));
    Arc::new(Key(Arc::new(Pair { pair, public })))
}

#[derive(Clone)]
struct Key(Arc<Pair>);

struct Pair {
    pair: p521::ecdsa::SigningKey,
    public: SubjectPublicKeyInfoDer<'static>,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Key").field(&self.0.public).finish()
    }
}

impl SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&SCHEME).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(SubjectPublicKeyInfoDer::from(self.0.public.as_ref()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: DerSignature =
            self.0.pair.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::PrivateKeyDer;
    use rustls::pki_types::pem::PemObject;

    use super::*;

    #[test]
    fn a_signature_is_valid_for_one_message_and_one_key() {
        let key = |text: &[u8]| {
            signing_key(
                &p521::SecretKey::from_der(PrivateKeyDer::from_pem_slice(text).unwrap().secret_der())
                    .unwrap(),
            )
        };
        let keys = [
            key(include_bytes!("../../tests/keys/auto.key")),
            key(include_bytes!("../../tests/keys/signed.key")),
        ];
        let signature = keys[0].choose_scheme(&[SCHEME]).unwrap().sign(b"message").unwrap();
        // The curve point is at the end of the encoded key.
        let publics = keys.each_ref().map(|key| key.public_key().unwrap().as_ref().to_vec());
        let [own, other] = publics.each_ref().map(|public| &public[public.len() - 133..]);
        let verify = |key, message, signature| WITH_SHA512.verify_signature(key, message, signature).is_ok();
        assert!(verify(own, b"message", &signature));
        assert!(!verify(own, b"massage", &signature));
        assert!(!verify(other, b"message", &signature));
        assert!(!verify(own, b"message", &signature[1..]));
        assert!(WITH_SHA256.verify_signature(own, b"message", &signature).is_err());
        assert!(keys[0].choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]).is_none());
    }
}
