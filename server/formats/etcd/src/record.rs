//! The records in one file of the log.
//!
//! ```text
//! length u64 | walpb.Record { type, crc, data } | zeros, so that the next record begins at a multiple of 8
//! ```
//!
//! The length is little-endian. If padding follows the record, the length's highest bit is set and the rest of its
//! highest byte is the padding's size, which the length does not include. The checksum is CRC-32C over the data of all
//! records so far, across files: each file begins with a record of type 4 that carries the running checksum. Files are
//! preallocated, so zeros follow the last record.

use std::fs::File;
use std::io::{BufReader, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use prost::Message as _;

use crate::Error;
use crate::wire::Record;

/// Types of records.
pub(crate) const METADATA: i64 = 1;
pub(crate) const ENTRY: i64 = 2;
pub(crate) const STATE: i64 = 3;
pub(crate) const CHECKSUM: i64 = 4;
pub(crate) const SNAPSHOT: i64 = 5;

const LENGTH_BYTES: u64 = 8;
/// The unit that a device writes atomically.
const SECTOR_BYTES: usize = 512;
/// The largest record that is read into memory. By default etcd rejects requests above 1.5 MiB.
pub(crate) const MAX_RECORD_BYTES: u64 = 64 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Location {
    offset: u64,
    length: u32,
}

pub(crate) struct Records {
    path: PathBuf,
    file: BufReader<File>,
    file_bytes: u64,
    offset: u64,
    crc: u32,
}

pub(crate) enum Next {
    Record {
        kind: i64,
        data: Bytes,
        location: Location,
    },
    /// The end of the file, or zeros.
    End,
    /// A torn write, which is valid only at the end of the log.
    Torn {
        offset: u64,
    },
}

impl Records {
    /// `before` is the previous file's final checksum, or `None` if that file was removed.
    pub(crate) fn open(path: &Path, before: Option<u32>) -> Result<Records, Error> {
        let file = File::open(path).map_err(Error::io("open", path))?;
        let file_bytes = file.metadata().map_err(Error::io("stat", path))?.len();
        let file = BufReader::with_capacity(256 << 10, file);
        let mut records = Records { path: path.to_owned(), file, file_bytes, offset: 0, crc: 0 };
        let Some(first) = records.read()? else { return Ok(records) };
        let crc = first.record.crc.unwrap_or_default();
        if first.record.kind != Some(CHECKSUM) {
            return Err(records.corrupt("it does not begin with a checksum"));
        }
        if before.is_some_and(|before| before != crc) {
            return Err(records.corrupt("it does not continue the file before it"));
        }
        records.crc = crc;
        records.offset = first.end;
        Ok(records)
    }

    pub(crate) fn crc(&self) -> u32 {
        self.crc
    }

    pub(crate) fn next(&mut self) -> Result<Next, Error> {
        let Some(Raw { record, length, bytes, end }) = self.read()? else { return Ok(Next::End) };
        let data = record.data.unwrap_or_default();
        let crc = crc32c::crc32c_append(self.crc, &data);
        let kind = record.kind.unwrap_or_default();
        if record.crc != Some(crc) || kind == 0 {
            let offset = self.offset;
            return match is_torn(offset + LENGTH_BYTES, &bytes) {
                true => Ok(Next::Torn { offset }),
                false => Err(self.corrupt("the record's checksum does not match")),
            };
        }
        let location = Location { offset: self.offset, length };
        (self.crc, self.offset) = (crc, end);
        Ok(Next::Record { kind, data, location })
    }

    /// The end of the last record read.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    pub(crate) fn corrupt(&self, reason: impl Into<String>) -> Error {
        Error::Damaged { path: self.path.clone(), offset: self.offset, reason: reason.into() }
    }

    /// `None` at the end.
    fn read(&mut self) -> Result<Option<Raw>, Error> {
        let left = self.file_bytes.saturating_sub(self.offset);
        if left == 0 {
            return Ok(None);
        }
        let Some(left) = left.checked_sub(LENGTH_BYTES) else {
            return Err(self.corrupt("the file ends within the length of a record"));
        };
        let mut length = [0; LENGTH_BYTES as usize];
        self.file.read_exact(&mut length).map_err(Error::io("read", &self.path))?;
        let length = u64::from_le_bytes(length);
        if length == 0 {
            return self.check_end(left).map(|()| None);
        }
        let (mark, length) = (length >> 56, length & (u64::MAX >> 8));
        let padding = match mark {
            0 => 0,
            0x80..=0x87 => mark & 7,
            _ => return Err(self.corrupt("the record length is invalid")),
        };
        let padded = length + padding;
        if length == 0 || padded > left {
            return Err(self.corrupt(format!("a record of {length} bytes does not fit into the file")));
        }
        if padded > MAX_RECORD_BYTES {
            return Err(self
                .corrupt(format!("a record has {length} bytes, more than the limit of {MAX_RECORD_BYTES}")));
        }
        let mut bytes = BytesMut::zeroed(padded as usize);
        self.file.read_exact(&mut bytes).map_err(Error::io("read", &self.path))?;
        let bytes = bytes.freeze();
        let record = Record::decode(bytes.slice(..length as usize)).unwrap_or_default();
        Ok(Some(Raw { record, length: length as u32, bytes, end: self.offset + LENGTH_BYTES + padded }))
    }

    /// Checks that a zero length is the end of the log: sectors are atomic, so the rest of its sector must be zeros.
    /// etcd treats any zero length as the end, and so loses the records after a corrupt one.
    fn check_end(&mut self, left: u64) -> Result<(), Error> {
        let sector_end = (self.offset + LENGTH_BYTES).next_multiple_of(SECTOR_BYTES as u64);
        let mut rest = vec![0; (sector_end - self.offset - LENGTH_BYTES).min(left) as usize];
        self.file.read_exact(&mut rest).map_err(Error::io("read", &self.path))?;
        match rest.iter().all(|byte| *byte == 0) {
            true => Ok(()),
            false => Err(self.corrupt("the length of a record is missing")),
        }
    }
}

/// A record whose checksum is not yet verified. One that can't be decoded has no type.
struct Raw {
    record: Record,
    length: u32,
    /// Including the padding.
    bytes: Bytes,
    end: u64,
}

pub(crate) fn data_at(file: &File, path: &Path, location: Location) -> Result<Bytes, Error> {
    let mut bytes = BytesMut::zeroed(location.length as usize);
    file.read_exact_at(&mut bytes, location.offset + LENGTH_BYTES).map_err(Error::io("read", path))?;
    let record = Record::decode(bytes.freeze());
    let changed = |_| Error::Damaged {
        path: path.to_owned(),
        offset: location.offset,
        reason: "the record has changed while the file was read".into(),
    };
    Ok(record.map_err(changed)?.data.unwrap_or_default())
}

/// Whether the record's part in some sector is all zeros. Then it never reached the disk, and was never acknowledged.
fn is_torn(offset: u64, bytes: &[u8]) -> bool {
    let first = SECTOR_BYTES - (offset % SECTOR_BYTES as u64) as usize;
    let (first, rest) = bytes.split_at(first.min(bytes.len()));
    let mut parts = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES));
    parts.any(|part| part.iter().all(|byte| *byte == 0))
}

/// Appends a record to a file's bytes, and returns the new running checksum.
pub(crate) fn append(out: &mut Vec<u8>, kind: i64, crc: u32, data: Option<Bytes>) -> u32 {
    let crc = if kind == CHECKSUM { crc } else { crc32c::crc32c_append(crc, data.as_deref().unwrap_or(&[])) };
    let record = Record { kind: Some(kind), crc: Some(crc), data };
    let length = record.encoded_len();
    let padding = length.next_multiple_of(8) - length;
    let mark = if padding == 0 { 0 } else { 0x80 | padding as u64 };
    out.extend_from_slice(&(length as u64 | mark << 56).to_le_bytes());
    record.encode(out).expect("a Vec grows");
    out.resize(out.len() + padding, 0);
    crc
}
