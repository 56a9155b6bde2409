//! What every object of a backup is wrapped in. Numbers are big-endian.
//!
//! ```text
//! "GRAVENBK" | format u8 = 1 | key id u64, 0 for none | salt [32] | length of name u16 | name | body | SHA-256 of all before
//! ```
//!
//! The body is one zstd frame. With a key it is encrypted by AES-256-GCM, which also authenticates all before it. Each piece
//! has a key of its own, derived from the salt, so that the nonce can be zero.

use std::io::{self, Read as _};

use bytes::{Buf as _, BufMut as _};
use ring::aead::{Aad, Nonce};
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};

use crate::{Error, Key, MOST_BUFFER_BYTES};

const MAGIC: &[u8] = b"GRAVENBK";
const FORMAT: u8 = 1;
const SALT_BYTES: usize = 32;
/// The fastest of zstd's ordinary levels: members have other work.
const LEVEL: i32 = 1;

/// A piece is closed once it has so many bytes, before compression.
pub(crate) const FULL_BYTES: usize = 4 << 20;
/// An entry is never split, and may be as long as the buffer.
pub(crate) const MOST_BYTES: u64 = 2 * MOST_BUFFER_BYTES as u64;

struct Header<'a> {
    key_id: u64,
    salt: &'a [u8],
    name: &'a [u8],
}

pub(crate) fn seal(name: &str, contents: &[u8], key: Option<&Key>) -> Result<Vec<u8>, Error> {
    let salt = random()?;
    let mut body = zstd::bulk::compress(contents, LEVEL)?;
    let mut piece = MAGIC.to_vec();
    piece.put_u8(FORMAT);
    piece.put_u64(key.map_or(0, Key::id));
    piece.put_slice(&salt);
    piece.put_u16(u16::try_from(name.len()).expect("names are a few numbers"));
    piece.put_slice(name.as_bytes());
    if let Some(key) = key {
        let sealed = key.derive(&salt).seal_in_place_append_tag(nonce(), Aad::from(&piece), &mut body);
        sealed.expect("a piece is shorter than GCM's 64 GiB");
    }
    piece.reserve_exact(body.len() + SHA256_OUTPUT_LEN);
    piece.put_slice(&body);
    let checksum = digest(&SHA256, &piece);
    piece.put_slice(checksum.as_ref());
    Ok(piece)
}

/// The contents of what was found under `name`.
pub(crate) fn open(name: &str, piece: &[u8], key: Option<&Key>) -> Result<Vec<u8>, Error> {
    let summed = piece.split_last_chunk::<SHA256_OUTPUT_LEN>();
    let summed = summed.filter(|(summed, checksum)| digest(&SHA256, summed).as_ref() == *checksum);
    let (summed, _) = summed.ok_or_else(|| Error::piece(name, "is damaged: its checksum does not match"))?;
    unwrap(name, summed, key).map_err(|fault| Error::piece(name, fault))
}

/// The same for a piece without its checksum.
pub(crate) fn unwrap(name: &str, summed: &[u8], key: Option<&Key>) -> Result<Vec<u8>, String> {
    let mut body = match summed.strip_prefix(MAGIC) {
        Some([FORMAT, rest @ ..]) => rest,
        Some([format, ..]) => return Err(format!("has format {format}; this version reads format {FORMAT}")),
        _ => return Err("is not of a backup".into()),
    };
    let header = take_header(&mut body).ok_or("is damaged: its header is cut short")?;
    if header.name != name.as_bytes() {
        return Err(format!("is in the wrong place: it was written as {}", header.name.escape_ascii()));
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
            let (before, mut body) = (&summed[..summed.len() - body.len()], body.to_vec());
            let opened = key.derive(header.salt).open_in_place(nonce(), Aad::from(before), &mut body);
            decompress(opened.map_err(|_| "was changed after it was encrypted")?)
        }
    }
}

/// What a piece says of its key, unverified.
pub(crate) fn key_id(piece: &[u8]) -> Option<u64> {
    let mut rest = piece.strip_prefix(MAGIC)?.strip_prefix(&[FORMAT])?;
    take_header(&mut rest).map(|header| header.key_id)
}

pub(crate) fn random() -> io::Result<[u8; SALT_BYTES]> {
    let made = ring::rand::generate(&ring::rand::SystemRandom::new());
    made.map(ring::rand::Random::expose).map_err(|_| io::Error::other("the system gives no random bytes"))
}

fn take_header<'a>(rest: &mut &'a [u8]) -> Option<Header<'a>> {
    let (key_id, salt) = (rest.try_get_u64().ok()?, rest.split_off(..SALT_BYTES)?);
    let length = usize::from(rest.try_get_u16().ok()?);
    Some(Header { key_id, salt, name: rest.split_off(..length)? })
}

/// Memory is taken as bytes come out, not as the frame announces them.
fn decompress(frame: &[u8]) -> Result<Vec<u8>, String> {
    let announced = zstd::zstd_safe::get_frame_content_size(frame).ok().flatten();
    let length =
        announced.filter(|length| *length <= MOST_BYTES).ok_or("is damaged: its length is absurd")?;
    let mut contents = Vec::new();
    let read =
        zstd::Decoder::with_buffer(frame).and_then(|decoder| decoder.take(length).read_to_end(&mut contents));
    read.map(|_| contents).map_err(|error| format!("is damaged: {error}"))
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}
