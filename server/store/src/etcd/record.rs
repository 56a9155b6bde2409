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
//!
//! A crash can tear the last write in two ways. In preallocated space, some of its sectors are still zeros. If the
//! write extends the file, the file ends within a record.

use std::fs::File;
use std::io::{BufReader, Read as _, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use prost::encoding::decode_varint;

use crate::etcd::Error;
use crate::etcd::wire::Record;

/// Types of records.
pub(crate) const METADATA: i64 = 1;
pub(crate) const ENTRY: i64 = 2;
pub(crate) const STATE: i64 = 3;
pub(crate) const CHECKSUM: i64 = 4;
pub(crate) const SNAPSHOT: i64 = 5;

const LENGTH_BYTES: u64 = 8;
/// etcd preallocates a file with this length, and begins the next once it is full.
const FILE_BYTES: u64 = 64_000_000;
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
    /// The end of the last record read, and the running checksum there.
    pub(crate) offset: u64,
    pub(crate) crc: u32,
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
    Torn,
}

impl Records {
    /// `before` is the previous file's final checksum, or `None` if that file was removed.
    pub(crate) fn open(path: &Path, before: Option<u32>) -> Result<Records, Error> {
        let file = File::open(path).map_err(Error::io("open", path))?;
        let file_bytes = file.metadata().map_err(Error::io("stat", path))?.len();
        let file = BufReader::with_capacity(256 << 10, file);
        let crc = before.unwrap_or_default();
        let mut records = Records { path: path.to_owned(), file, file_bytes, offset: 0, crc };
        let first = match records.read()? {
            Frame::Complete(first) => first,
            // etcd syncs the beginning of a file before it gives the file its name.
            Frame::Truncated => return Err(records.corrupt("the first record is incomplete")),
            Frame::End => {
                records.file.rewind().map_err(Error::io("read", path))?;
                return Ok(records);
            }
        };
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

    pub(crate) fn next(&mut self) -> Result<Next, Error> {
        let Raw { record, length, bytes, end } = match self.read()? {
            Frame::Complete(raw) => raw,
            Frame::Truncated => return Ok(Next::Torn),
            Frame::End => return Ok(Next::End),
        };
        let data = record.data.unwrap_or_default();
        let crc = crc32c::crc32c_append(self.crc, &data);
        let kind = record.kind.unwrap_or_default();
        if record.crc != Some(crc) || kind == 0 {
            return match is_torn(self.offset + LENGTH_BYTES, &bytes) {
                true => Ok(Next::Torn),
                false => Err(self.corrupt("the record's checksum does not match")),
            };
        }
        if !end.is_multiple_of(8) {
            return Err(self.corrupt("the record's padding is invalid"));
        }
        let location = Location { offset: self.offset, length };
        (self.crc, self.offset) = (crc, end);
        Ok(Next::Record { kind, data, location })
    }

    pub(crate) fn corrupt(&self, reason: impl Into<String>) -> Error {
        Error::Damaged { path: self.path.clone(), offset: self.offset, reason: reason.into() }
    }

    fn read(&mut self) -> Result<Frame, Error> {
        let left = self.file_bytes.saturating_sub(self.offset);
        if left == 0 {
            return Ok(Frame::End);
        }
        let Some(left) = left.checked_sub(LENGTH_BYTES) else { return Ok(Frame::Truncated) };
        let mut length = [0; LENGTH_BYTES as usize];
        self.file.read_exact(&mut length).map_err(Error::io("read", &self.path))?;
        let length = u64::from_le_bytes(length);
        if length == 0 {
            return self.check_end(left).map(|()| Frame::End);
        }
        let (mark, length) = (length >> 56, length & (u64::MAX >> 8));
        let padded = length + if mark < 0x80 { 0 } else { mark & 7 };
        if length == 0 || !matches!(mark, 0 | 0x80..=0x87) {
            return Err(self.corrupt("the record length is invalid"));
        }
        if padded > MAX_RECORD_BYTES {
            return Err(self
                .corrupt(format!("a record has {length} bytes, more than the limit of {MAX_RECORD_BYTES}")));
        }
        if padded > left {
            return self.check_truncated(padded, left).map(|()| Frame::Truncated);
        }
        let mut bytes = BytesMut::zeroed(padded as usize);
        self.file.read_exact(&mut bytes).map_err(Error::io("read", &self.path))?;
        let bytes = bytes.freeze();
        let record = Record::decode(bytes.slice(..length as usize)).unwrap_or_default();
        let end = self.offset + LENGTH_BYTES + padded;
        Ok(Frame::Complete(Raw { record, length: length as u32, bytes, end }))
    }

    /// Checks that a record which reaches beyond the end of the file is the last one, and has a correct length. etcd
    /// assumes both, and so loses the records after a corrupt length.
    fn check_truncated(&mut self, padded: u64, left: u64) -> Result<(), Error> {
        let mut rest = vec![0; left as usize];
        self.file.read_exact(&mut rest).map_err(Error::io("read", &self.path))?;
        let has_other_length = Unframed::parse(&rest)
            .is_some_and(|record| record.follows(self.crc) && record.padded_bytes as u64 != padded);
        match has_other_length || has_chained_records(&rest) {
            true => Err(self.corrupt(format!("a record of {padded} bytes does not fit into the file"))),
            false => Ok(()),
        }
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

enum Frame {
    Complete(Raw),
    /// The file ends within the record or its length.
    Truncated,
    End,
}

/// A record whose checksum is not yet verified. One that can't be decoded has no type.
struct Raw {
    record: Record,
    length: u32,
    /// Including the padding.
    bytes: Bytes,
    end: u64,
}

/// A record that is parsed without the length before it.
struct Unframed<'b> {
    crc: u64,
    data: &'b [u8],
    padded_bytes: usize,
}

impl Unframed<'_> {
    /// `None` unless `bytes` begin with a complete record that has data.
    fn parse(bytes: &[u8]) -> Option<Unframed<'_>> {
        let mut rest = bytes;
        let mut number_after = |key: u8| {
            rest = rest.strip_prefix(&[key])?;
            decode_varint(&mut rest).ok()
        };
        let (_kind, crc, length) = (number_after(0x08)?, number_after(0x10)?, number_after(0x1a)?);
        let data = rest.get(..usize::try_from(length).ok()?).filter(|data| !data.is_empty())?;
        Some(Unframed {
            crc,
            data,
            padded_bytes: (bytes.len() - rest.len() + data.len()).next_multiple_of(8),
        })
    }

    fn follows(&self, crc: u32) -> bool {
        self.crc == u64::from(crc32c::crc32c_append(crc, self.data))
    }
}

/// Whether the bytes contain a record that continues the checksum of the one before it.
fn has_chained_records(bytes: &[u8]) -> bool {
    let is_chain_at = |offset: usize| {
        let first = Unframed::parse(&bytes[offset..])?;
        let second = Unframed::parse(bytes.get(offset + first.padded_bytes + LENGTH_BYTES as usize..)?)?;
        Some(second.follows(u32::try_from(first.crc).ok()?))
    };
    (0..bytes.len()).step_by(8).any(|offset| is_chain_at(offset) == Some(true))
}

/// Whether etcd was still appending to the file at `offset`: preallocated space follows, and no more records.
pub(crate) fn is_open_end(path: &Path, offset: u64) -> Result<bool, Error> {
    let file = File::open(path).map_err(Error::io("open", path))?;
    let file_bytes = file.metadata().map_err(Error::io("stat", path))?.len();
    if file_bytes < FILE_BYTES || offset >= file_bytes {
        return Ok(false);
    }
    let mut rest = vec![0; (file_bytes - offset).min(FILE_BYTES) as usize];
    file.read_exact_at(&mut rest, offset).map_err(Error::io("read", path))?;
    Ok(!has_chained_records(&rest))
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
