//! The envelope of every backup object, and the encryption key. Numbers are big-endian.
//!
//! ```text
//! "GRAVENBK" | format u8 = 1 | key id u64, 0 for none | salt [32] | length of name u16 | name | body | SHA-256 of all before
//! ```
//!
//! The body is one zstd frame (`compress.rs`). With a key it is encrypted with AES-256-GCM, which also authenticates the
//! header. Each object has its own key, derived from the salt, so the nonce can be zero.

use std::fs::File;
use std::io::{self, Read as _};
use std::ops::Range;
use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN, digest};
use aws_lc_rs::{hkdf, hmac};
use bytes::{Buf as _, BufMut as _};
use rand::TryRng as _;
use rand::rngs::SysRng;
use server_base::encoding;

use crate::backup::Error;
use crate::backup::buffer::MAX_BUFFER_BYTES;
use crate::backup::compress::{compress, paced_chunks};

const MAGIC: &[u8] = b"GRAVENBK";
const FORMAT: u8 = 1;
const SALT_BYTES: usize = 32;

/// An object is closed once it has this many uncompressed bytes.
pub(crate) const TARGET_OBJECT_BYTES: usize = 4 << 20;
/// An entry is never split, and may be as large as the buffer.
pub(crate) const MAX_OBJECT_BYTES: u64 = 2 * MAX_BUFFER_BYTES as u64;

struct Header<'a> {
    key_id: u64,
    salt: &'a [u8],
    name: &'a [u8],
}

/// `secrets` are the parts of `contents` that must not be compressed, ascending.
pub(crate) fn finish(
    name: &str,
    contents: &[u8],
    secrets: &[Range<usize>],
    key: Option<&Key>,
) -> Result<Vec<u8>, Error> {
    let salt = random()?;
    let mut body = compress(contents, secrets)?;
    let mut object = MAGIC.to_vec();
    object.put_u8(FORMAT);
    object.put_u64(key.map_or(0, Key::id));
    object.put_slice(&salt);
    object.put_u16(u16::try_from(name.len()).expect("names are a few numbers"));
    object.put_slice(name.as_bytes());
    if let Some(key) = key {
        let encrypted = key.derive(&salt).seal_in_place_append_tag(nonce(), Aad::from(&object), &mut body);
        encrypted.expect("an object is smaller than GCM's 64 GiB");
    }
    object.reserve_exact(body.len() + SHA256_OUTPUT_LEN);
    paced_chunks(&body).for_each(|chunk| object.put_slice(chunk));
    let mut checksum = Context::new(&SHA256);
    paced_chunks(&object).for_each(|chunk| checksum.update(chunk));
    object.put_slice(checksum.finish().as_ref());
    Ok(object)
}

/// Verifies and decodes the object stored under `name`.
pub(crate) fn open(name: &str, object: &[u8], key: Option<&Key>) -> Result<Vec<u8>, Error> {
    let covered = object.split_last_chunk::<SHA256_OUTPUT_LEN>();
    let covered = covered.filter(|(covered, checksum)| digest(&SHA256, covered).as_ref() == *checksum);
    let (covered, _) =
        covered.ok_or_else(|| Error::object(name, "is corrupt: its checksum does not match"))?;
    decode(name, covered, key).map_err(|fault| Error::object(name, fault))
}

/// Like `open`, for an object without its checksum.
pub(crate) fn decode(name: &str, covered: &[u8], key: Option<&Key>) -> Result<Vec<u8>, String> {
    let mut body = match covered.strip_prefix(MAGIC) {
        Some([FORMAT, rest @ ..]) => rest,
        Some([format, ..]) => return Err(format!("has format {format}; this version reads format {FORMAT}")),
        _ => return Err("is not a backup object".into()),
    };
    let header = take_header(&mut body).ok_or("is corrupt: its header is truncated")?;
    if header.name != name.as_bytes() {
        return Err(format!("has the wrong name: it was written as {}", header.name.escape_ascii()));
    }
    match (header.key_id, key) {
        (0, None) => decompress(body),
        (0, Some(_)) => Err("is not encrypted, but --backup-key-file was given".into()),
        (_, None) => Err("is encrypted: name its key with --backup-key-file".into()),
        (id, Some(key)) if id != key.id() => Err(format!(
            "is encrypted with another key (id {id:016x}) than --backup-key-file (id {:016x})",
            key.id()
        )),
        (_, Some(key)) => {
            let (before, mut body) = (&covered[..covered.len() - body.len()], body.to_vec());
            let opened = key.derive(header.salt).open_in_place(nonce(), Aad::from(before), &mut body);
            decompress(opened.map_err(|_| "was changed after it was encrypted")?)
        }
    }
}

/// The key ID in an object's header, unverified.
pub(crate) fn key_id(object: &[u8]) -> Option<u64> {
    let mut rest = object.strip_prefix(MAGIC)?.strip_prefix(&[FORMAT])?;
    take_header(&mut rest).map(|header| header.key_id)
}

/// From the kernel, because a generator in this process would repeat a salt in a copy of its memory.
pub(crate) fn random() -> io::Result<[u8; SALT_BYTES]> {
    let mut bytes = [0; SALT_BYTES];
    SysRng
        .try_fill_bytes(&mut bytes)
        .map_err(|_| io::Error::other("the system's random number generator failed"))?;
    Ok(bytes)
}

fn take_header<'a>(rest: &mut &'a [u8]) -> Option<Header<'a>> {
    let (key_id, salt) = (rest.try_get_u64().ok()?, rest.split_off(..SALT_BYTES)?);
    let length = usize::from(rest.try_get_u16().ok()?);
    Some(Header { key_id, salt, name: rest.split_off(..length)? })
}

/// Allocates as bytes are decompressed, not by the size that the frame declares.
fn decompress(frame: &[u8]) -> Result<Vec<u8>, String> {
    let declared = zstd::zstd_safe::get_frame_content_size(frame).ok().flatten();
    let length =
        declared.filter(|length| *length <= MAX_OBJECT_BYTES).ok_or("is corrupt: its length is invalid")?;
    let mut contents = Vec::new();
    let read =
        zstd::Decoder::with_buffer(frame).and_then(|decoder| decoder.take(length).read_to_end(&mut contents));
    read.map(|_| contents).map_err(|error| format!("is corrupt: {error}"))
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

const KEY_BYTES: usize = 32;
/// Larger than a key in any encoding.
const MAX_KEY_FILE_BYTES: u64 = 1024;
const EXPECTED_KEY: &str = "expected 64 hexadecimal digits, as `openssl rand -hex 32` prints them";

/// A 256-bit secret key. It cannot be printed.
#[derive(Clone)]
pub struct Key([u8; KEY_BYTES]);

impl Key {
    /// Reads a file of 64 hexadecimal digits.
    pub fn read(path: &Path) -> Result<Key, Error> {
        let invalid = |why: &dyn std::fmt::Display| Error::Setting(format!("{}: {why}", path.display()));
        let mut saved = Vec::new();
        let read = File::open(path).and_then(|file| file.take(MAX_KEY_FILE_BYTES).read_to_end(&mut saved));
        read.map_err(|error| invalid(&error))?;
        let text = encoding::decode(&saved).map_err(|why| invalid(&format!("{EXPECTED_KEY}; {why}")))?;
        Key::parse(text.as_bytes()).ok_or_else(|| invalid(&EXPECTED_KEY))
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
