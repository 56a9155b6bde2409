//! RSA keys in PKCS #1 form, within the limits of `aws-lc-rs`. A key beyond them gets an error that names the limit.

use std::ops::RangeInclusive;

use aws_lc_rs::rsa::{KeyPair, KeyPairComponents, PublicKey, PublicKeyComponents};
use x509_cert::der::Encode as _;
use x509_cert::der::asn1::UintRef;

use crate::tls::der::{Der, Element, INTEGER, SEQUENCE};

/// The sizes of a modulus.
pub(in crate::tls) const RSA_BITS: RangeInclusive<usize> = 2048..=8192;
/// As in Go.
const MAX_EXPONENT_BITS: usize = 31;

const MALFORMED: &str = "the RSA key is malformed";

/// Validates an `RSAPublicKey`, and returns its canonical encoding.
pub(super) fn public_key(der: &[u8]) -> Result<Vec<u8>, String> {
    let numbers = Element::whole(der).and_then(Element::fields).and_then(|fields| positive(&fields));
    let Some(&[modulus, exponent]) = numbers.as_deref() else { return Err(MALFORMED.into()) };
    check_limits(modulus, exponent)?;
    let encode = || [UintRef::new(modulus)?, UintRef::new(exponent)?].to_der();
    let canonical = encode().map_err(|_| MALFORMED)?;
    PublicKey::from_der(&canonical).map_err(|_| "the RSA key is invalid")?;
    Ok(canonical)
}

/// Validates an `RSAPrivateKey`.
pub(super) fn key_pair(der: &[u8]) -> Result<KeyPair, String> {
    let mut fields = Element::whole(der).and_then(Element::fields).ok_or(MALFORMED)?;
    let more_primes = fields.pop_if(|last| last.of(SEQUENCE).is_some());
    let (version, numbers) = fields.split_first().ok_or(MALFORMED)?;
    let numbers = positive(numbers).filter(|_| matches!(version.of(INTEGER), Some([0 | 1])));
    let Some([n, e, d, p, q, crt @ ..]) = numbers.as_deref() else { return Err(MALFORMED.into()) };
    check_limits(n, e)?;
    if more_primes.is_some_and(|primes| !primes.contents.is_empty()) {
        return Err("the RSA key has more than two primes; generate another".into());
    }
    let [p_exponent, q_exponent, coefficient] = crt else {
        return Err("the RSA key lacks its CRT values; generate another".into());
    };
    let public_key = PublicKeyComponents { n, e };
    let numbers =
        KeyPairComponents { public_key, d, p, q, dP: p_exponent, dQ: q_exponent, qInv: coefficient };
    KeyPair::from_components(&numbers).map_err(|_| "the RSA key is invalid: its numbers do not match".into())
}

fn check_limits(modulus: &[u8], exponent: &[u8]) -> Result<(), String> {
    let bits = bit_length(modulus);
    if !RSA_BITS.contains(&bits) {
        return Err(format!(
            "the RSA key has {bits} bits; use one of {} to {} bits",
            RSA_BITS.start(),
            RSA_BITS.end()
        ));
    }
    if bit_length(exponent) > MAX_EXPONENT_BITS {
        return Err("the RSA key's public exponent is too large; use 65537".into());
    }
    Ok(())
}

fn positive<'a>(elements: &[Element<'a>]) -> Option<Vec<&'a [u8]>> {
    elements.iter().map(|element| Der(element.encoding).positive_integer()).collect()
}

/// `bytes` has no leading zeros.
pub(in crate::tls) fn bit_length(bytes: &[u8]) -> usize {
    bytes.first().map_or(0, |first| bytes.len() * 8 - first.leading_zeros() as usize)
}
