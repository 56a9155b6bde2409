//! Key and CA files as other tools write them. `tests/compat/go/keys` compares many more forms with Go.
//!
//! Each `keys/NAME.pem` was written by OpenSSL 3, and has a self-signed certificate and its key.

use net::tls;
use net::tls::{Bundle, Certificate, KeyPairError, parse_key_pair};
use rustls::SignatureScheme;
use rustls::sign::CertifiedKey;
use x509_cert::der::Decode as _;
use x509_cert::spki::SubjectPublicKeyInfoRef;

fn fixture(name: &str) -> String {
    std::fs::read_to_string(format!("{}/tests/keys/{name}.pem", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn pair(text: &str) -> Result<CertifiedKey, KeyPairError> {
    parse_key_pair(text.as_bytes(), text.as_bytes())
}

/// Signs with every scheme that the key offers, and verifies with the certificate's public key.
fn verified_schemes(pair: &CertifiedKey) -> Vec<SignatureScheme> {
    let spki =
        SubjectPublicKeyInfoRef::from_der(Certificate::parse(&pair.cert[0]).unwrap().public_key).unwrap();
    let key = spki.subject_public_key.raw_bytes();
    let mut verified = Vec::new();
    for (scheme, algorithms) in tls::provider().signature_verification_algorithms.mapping {
        let Some(signer) = pair.key.choose_scheme(&[*scheme]) else { continue };
        let signature = signer.sign(b"message").unwrap();
        assert!(algorithms[0].verify_signature(key, b"message", &signature).is_ok(), "{scheme:?}");
        verified.push(*scheme);
    }
    verified
}

#[test]
fn signs_with_unusual_keys() {
    for (name, schemes) in [
        ("rsa-2560", 6),
        ("rsa-exponent-3", 6),
        ("p256-without-public-key", 1),
        ("p384-without-public-key", 1),
        ("p521-without-public-key", 1),
    ] {
        assert_eq!(verified_schemes(&pair(&fixture(name)).unwrap()).len(), schemes, "{name}");
    }
}

#[test]
fn the_label_of_a_key_does_not_decide_its_format() {
    for (name, own, other) in [
        ("rsa-exponent-3", "RSA PRIVATE KEY", "PRIVATE KEY"),
        ("rsa-2560", "PRIVATE KEY", "RSA PRIVATE KEY"),
        ("p256-without-public-key", "PRIVATE KEY", "EC PRIVATE KEY"),
        ("p256-without-public-key", "PRIVATE KEY", "ECDSA PRIVATE KEY"),
    ] {
        assert!(fixture(name).contains(&format!("BEGIN {own}")));
        assert_eq!(pair(&fixture(name).replace(own, other)).err(), None, "{name} as {other}");
    }
}

#[test]
fn a_rejected_key_is_named_for_what_it_is() {
    for (name, expected) in [
        ("rsa-1024", "the RSA key has 1024 bits; use one of 2048 to"),
        ("rsa-three-primes", "the RSA key has more than two primes"),
        ("secp256k1", "is not supported; use RSA, ECDSA on P-256"),
        ("encrypted", "it is encrypted; decrypt it with"),
    ] {
        let error = pair(&fixture(name)).unwrap_err();
        assert!(matches!(&error, KeyPairError::Key(why) if why.contains(expected)), "{error:?}");
    }
}

/// Each changed character alters a number or the structure around it.
#[test]
fn a_corrupt_rsa_key_is_rejected() {
    let text = fixture("rsa-exponent-3");
    let start = text.find("PRIVATE KEY-----\n").unwrap() + "PRIVATE KEY-----\n".len();
    let end = text.rfind("\n-----END").unwrap() - 4;
    for at in (start..end).filter(|at| *at < start + 16 || at % 37 == 0).filter(|at| &text[*at..=*at] != "\n")
    {
        let mut damaged = text.clone();
        damaged.replace_range(at..=at, if &text[at..=at] == "z" { "y" } else { "z" });
        assert!(matches!(pair(&damaged), Err(KeyPairError::Key(_))), "at {at}");
    }
}

#[test]
fn a_ca_file_may_have_any_label_but_no_trust_settings() {
    let text = fixture("rsa-2560");
    let expected = tls::certificates(text.as_bytes()).unwrap();
    assert_eq!(expected.len(), 1);
    for label in ["TRUSTED CERTIFICATE", "X509 CERTIFICATE", "CA"] {
        assert_eq!(tls::certificates(text.replace("CERTIFICATE", label).as_bytes()).as_ref(), Ok(&expected));
    }
    let error = tls::certificates(fixture("trust-settings").as_bytes()).unwrap_err();
    assert!(error.contains("at line 1 has OpenSSL's trust settings"), "{error}");
    assert!(Bundle::parse(&expected[0]).why_empty().unwrap().contains("DER form"));
}
