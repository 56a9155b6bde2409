//! The encryption key.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use ring::aead::{AES_256_GCM, LessSafeKey};
use ring::{hkdf, hmac};
use server_base::encoding;

use crate::backup::Error;

const KEY_BYTES: usize = 32;
/// Larger than a key in any encoding.
const MAX_FILE_BYTES: u64 = 1024;
const EXPECTED: &str = "expected 64 hexadecimal digits, as `openssl rand -hex 32` prints them";

/// A 256-bit secret key. It cannot be printed.
#[derive(Clone)]
pub struct Key([u8; KEY_BYTES]);

impl Key {
    /// Reads a file of 64 hexadecimal digits.
    pub fn read(path: &Path) -> Result<Key, Error> {
        let invalid = |why: &dyn std::fmt::Display| Error::Setting(format!("{}: {why}", path.display()));
        let mut saved = Vec::new();
        let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut saved));
        read.map_err(|error| invalid(&error))?;
        let text = encoding::decode(&saved).map_err(|why| invalid(&format!("{EXPECTED}; {why}")))?;
        Key::parse(text.as_bytes()).ok_or_else(|| invalid(&EXPECTED))
    }

    pub(crate) fn parse(text: &[u8]) -> Option<Key> {
        let (pairs, []) = text.trim_ascii().as_chunks::<2>() else { return None };
        let digit = |digit: u8| char::from(digit).to_digit(16).map(|digit| digit as u8);
        let bytes: Option<Vec<u8>> =
            pairs.iter().map(|&[high, low]| Some(digit(high)? << 4 | digit(low)?)).collect();
        bytes?.try_into().ok().map(Key)
    }

    /// Identifies the key without revealing it. Never 0, which means no key.
    pub(crate) fn id(&self) -> u64 {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), b"graven backup key id");
        u64::from_be_bytes(*tag.as_ref().first_chunk().expect("a tag has 32 bytes")).max(1)
    }

    pub(crate) fn derive(&self, salt: &[u8]) -> LessSafeKey {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.0);
        let derived = secret.expand(&[b"graven backup piece"], &AES_256_GCM);
        LessSafeKey::new(derived.expect("a key is no longer than a hash").into())
    }
}
