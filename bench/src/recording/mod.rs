//! Recordings: the keys of a store and their changes, as `record` writes them and `replay` reads them.
//!
//! A recording is a sequence of changes, plain or compressed with zstd. Each change has this form:
//!
//! | bytes | field |
//! |---|---|
//! | 1 | 0 for a put, 1 for a deletion |
//! | 4, 4 | the lengths of key and value, little endian |
//! | | the key, then the value |

pub(crate) mod record;

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::error::{Error, Result};
use crate::measure::units;

const HEADER_BYTES: usize = 9;
/// The limit for one key and its value. It is far above the requests that servers accept.
const MAX_CHANGE_BYTES: u64 = 64 << 20;
/// The limit for the memory of a recording: its keys and values, and [`INDEX_BYTES`] for each change.
const MAX_BYTES: u64 = 4 << 30;
const INDEX_BYTES: u64 = size_of::<Change>() as u64;
/// The first byte of a zstd frame. No change begins with it.
const ZSTD_FIRST_BYTE: u8 = 0x28;

/// A recording in memory.
#[derive(Debug, PartialEq)]
pub(crate) struct Recording {
    pub(crate) path: PathBuf,
    bytes: Vec<u8>,
    /// Never empty.
    pub(crate) changes: Vec<Change>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Change {
    pub(crate) is_delete: bool,
    key: Range<usize>,
    value: Range<usize>,
    /// The same for all changes of a key.
    pub(crate) key_number: usize,
    /// The size of the value that the change replaces or deletes. `None` if the key does not exist.
    pub(crate) previous_bytes: Option<u32>,
}

/// Why a recording cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("offset {offset}: {reason}")]
pub(crate) struct Corruption {
    /// Where the change begins, after decompression.
    offset: u64,
    reason: String,
}

impl Recording {
    /// Fails with [`Error::Usage`] if the file is unreadable, empty, truncated, corrupt or too large.
    pub(crate) fn open(path: &Path) -> Result<Recording> {
        let rejected = |why: String| Error::Usage(format!("{}: {why}", path.display()));
        let file = File::open(path).map_err(|error| rejected(error.to_string()))?;
        let recording = Recording::read(BufReader::new(file), MAX_BYTES);
        Ok(Recording { path: path.to_owned(), ..recording.map_err(|error| rejected(error.to_string()))? })
    }

    pub(crate) fn read<'a>(mut input: impl BufRead + 'a, max_bytes: u64) -> Result<Recording, Corruption> {
        let at_start = |reason: String| Corruption { offset: 0, reason };
        let first = input.fill_buf().map_err(|error| at_start(error.to_string()))?.first().copied();
        let mut input: Box<dyn BufRead + 'a> = if first == Some(ZSTD_FIRST_BYTE) {
            // The decoder accepts windows of up to 128 MiB, which is `zstd --long=27`.
            let decoder = zstd::Decoder::with_buffer(input).map_err(|error| at_start(error.to_string()))?;
            Box::new(BufReader::new(decoder))
        } else {
            Box::new(input)
        };
        let mut recording = Recording { path: PathBuf::new(), bytes: Vec::new(), changes: Vec::new() };
        loop {
            let offset = (recording.bytes.len() + HEADER_BYTES * recording.changes.len()) as u64;
            match recording.read_change(&mut input, max_bytes) {
                Ok(true) => {}
                Ok(false) if offset == 0 => return Err(at_start("the recording is empty".to_owned())),
                Ok(false) => break,
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    return Err(Corruption { offset, reason: "the recording is truncated".to_owned() });
                }
                Err(error) => return Err(Corruption { offset, reason: error.to_string() }),
            }
        }
        recording.link_changes();
        Ok(recording)
    }

    /// Appends the next change. Returns false at the end of the input.
    fn read_change(&mut self, input: &mut dyn BufRead, max_bytes: u64) -> io::Result<bool> {
        let Some(&kind) = input.fill_buf()?.first() else { return Ok(false) };
        let invalid = |reason: String| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        if kind > 1 {
            return invalid(format!("{kind} is not a kind of change; give a file of `graven-bench record`"));
        }
        let mut header = [0; HEADER_BYTES];
        input.read_exact(&mut header)?;
        let [_, a, b, c, d, lengths @ ..] = header;
        let key_bytes = u64::from(u32::from_le_bytes([a, b, c, d]));
        let length = key_bytes + u64::from(u32::from_le_bytes(lengths));
        let start = self.bytes.len();
        if key_bytes == 0 {
            return invalid("the key is empty; give a file of `graven-bench record`".to_owned());
        }
        if length > MAX_CHANGE_BYTES {
            return invalid(format!("a change of {length} bytes exceeds {}", units::bytes(MAX_CHANGE_BYTES)));
        }
        if start as u64 + length + INDEX_BYTES * self.changes.len() as u64 > max_bytes {
            let max = units::bytes(max_bytes);
            return invalid(format!("the recording needs more than {max} of memory; record one --prefix"));
        }
        if input.take(length).read_to_end(&mut self.bytes)? as u64 != length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let middle = start + key_bytes as usize;
        let (is_delete, key) = (kind == 1, start..middle);
        let value = middle..if is_delete { middle } else { self.bytes.len() };
        self.changes.push(Change { is_delete, key, value, key_number: 0, previous_bytes: None });
        Ok(true)
    }

    fn link_changes(&mut self) {
        let mut keys: HashMap<&[u8], (usize, Option<u32>)> = HashMap::new();
        for change in &mut self.changes {
            let next_number = keys.len();
            let (number, bytes) = keys.entry(&self.bytes[change.key.clone()]).or_insert((next_number, None));
            change.key_number = *number;
            change.previous_bytes = *bytes;
            *bytes = (!change.is_delete).then_some(change.value.len() as u32);
        }
    }

    pub(crate) fn key(&self, change: &Change) -> &[u8] {
        &self.bytes[change.key.clone()]
    }

    pub(crate) fn value(&self, change: &Change) -> &[u8] {
        &self.bytes[change.value.clone()]
    }

    /// The size of all keys and values.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }
}

/// Writes a put, or without a value a deletion.
fn write_change(out: &mut impl Write, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
    out.write_all(&[u8::from(value.is_none())])?;
    let value = value.unwrap_or_default();
    // Both come from one gRPC message, whose length has 32 bits.
    out.write_all(&(key.len() as u32).to_le_bytes())?;
    out.write_all(&(value.len() as u32).to_le_bytes())?;
    out.write_all(key)?;
    out.write_all(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three_changes() -> Vec<u8> {
        let mut bytes = Vec::new();
        for (key, value) in [(b"a", Some(&b"one"[..])), (b"b", Some(b"")), (b"a", None)] {
            write_change(&mut bytes, key, value).unwrap();
        }
        bytes
    }

    #[test]
    fn reads_plain_and_compressed_changes() {
        let plain = three_changes();
        let recording = Recording::read(&plain[..], MAX_BYTES).unwrap();
        let links: Vec<_> =
            recording.changes.iter().map(|one| (one.is_delete, one.key_number, one.previous_bytes)).collect();
        assert_eq!(links, [(false, 0, None), (false, 1, None), (true, 0, Some(3))]);
        let compressed = zstd::encode_all(&plain[..], 1).unwrap();
        assert_eq!(Recording::read(&compressed[..], MAX_BYTES).unwrap(), recording);
        for length in 0..compressed.len() {
            assert!(Recording::read(&compressed[..length], MAX_BYTES).is_err(), "{length}");
        }
    }

    #[test]
    fn names_the_offset_of_an_invalid_change() {
        let plain = three_changes();
        let error = |bytes: &[u8], max| Recording::read(bytes, max).unwrap_err().to_string();
        let changed = |at: usize, byte: u8| {
            let mut bytes = plain.clone();
            bytes[at] = byte;
            error(&bytes, MAX_BYTES)
        };
        assert!(changed(13, 7).starts_with("offset 13: 7 is not a kind"));
        assert!(changed(14, 0).starts_with("offset 13: the key is empty"));
        assert!(changed(21, 0xff).starts_with("offset 13: a change of 4278190081 bytes exceeds"));
        assert_eq!(error(&plain[..plain.len() - 1], MAX_BYTES), "offset 23: the recording is truncated");
        assert!(error(&plain, 4).starts_with("offset 13: the recording needs more than"));
    }
}
