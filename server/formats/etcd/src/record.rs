//! Records of a log's file.
//!
//! ```text
//! length u64 | walpb.Record { type, crc, data } | zeros, so that the next record begins at a multiple of 8
//! ```
//!
//! The length is little-endian. If there are zeros behind the record, its highest bit is set and the next byte's worth of
//! bits says how many; they do not count as length. The checksum is CRC-32C over the data of all records up to this one,
//! those of earlier files included: each file begins with a record of type 4 that says where it stands. What follows the
//! last record is zeros, because files get their space before they are used.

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
/// What a device writes as a whole.
const SECTOR_BYTES: usize = 512;
/// The longest record that is read into memory: etcd refuses requests beyond 1.5 MiB, unless told otherwise.
pub(crate) const LONGEST: u64 = 64 << 20;

/// Where a record stands.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    offset: u64,
    length: u32,
}

/// Reads a file from its beginning.
pub(crate) struct Records {
    path: PathBuf,
    file: BufReader<File>,
    file_bytes: u64,
    offset: u64,
    /// Over all data so far.
    crc: u32,
}

/// What comes next in a file.
pub(crate) enum Next {
    /// Its checksum holds.
    Record { kind: i64, data: Bytes, place: Place },
    /// Nothing: its end, or zeros.
    End,
    /// A write that was cut short: it can only be the last one of the log.
    Torn { offset: u64 },
}

impl Records {
    /// Begins with the checksum that the file before has ended with; `None` if that file is gone.
    pub(crate) fn open(path: &Path, before: Option<u32>) -> Result<Records, Error> {
        let file = File::open(path).map_err(Error::io("open", path))?;
        let file_bytes = file.metadata().map_err(Error::io("look at", path))?.len();
        let file = BufReader::with_capacity(256 << 10, file);
        let mut records = Records { path: path.to_owned(), file, file_bytes, offset: 0, crc: 0 };
        let Some(first) = records.read()? else { return Ok(records) };
        let crc = first.record.crc.unwrap_or_default();
        if first.record.kind != Some(CHECKSUM) {
            return Err(records.damaged("it does not begin with a checksum"));
        }
        if before.is_some_and(|before| before != crc) {
            return Err(records.damaged("it does not continue the file before it"));
        }
        records.crc = crc;
        records.offset = first.end;
        Ok(records)
    }

    /// Over all data so far.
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
                false => Err(self.damaged("the record's checksum does not hold")),
            };
        }
        let place = Place { offset: self.offset, length };
        (self.crc, self.offset) = (crc, end);
        Ok(Next::Record { kind, data, place })
    }

    /// Where the record that was read last ends.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    pub(crate) fn damaged(&self, reason: impl Into<String>) -> Error {
        Error::Damaged { path: self.path.clone(), offset: self.offset, reason: reason.into() }
    }

    /// `None` at the end.
    fn read(&mut self) -> Result<Option<Raw>, Error> {
        let left = self.file_bytes.saturating_sub(self.offset);
        if left == 0 {
            return Ok(None);
        }
        let Some(left) = left.checked_sub(LENGTH_BYTES) else {
            return Err(self.damaged("the file ends within the length of a record"));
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
            _ => return Err(self.damaged("this is no length of a record")),
        };
        let whole = length + padding;
        if length == 0 || whole > left {
            return Err(self.damaged(format!("a record of {length} bytes does not fit into the file")));
        }
        if whole > LONGEST {
            return Err(self.damaged(format!("a record has {length} bytes, and {LONGEST} are the most")));
        }
        let mut bytes = BytesMut::zeroed(whole as usize);
        self.file.read_exact(&mut bytes).map_err(Error::io("read", &self.path))?;
        let bytes = bytes.freeze();
        let record = Record::decode(bytes.slice(..length as usize)).unwrap_or_default();
        Ok(Some(Raw { record, length: length as u32, bytes, end: self.offset + LENGTH_BYTES + whole }))
    }

    /// A sector is written as a whole: where there is no length, nothing of a record follows in the same one. etcd takes any
    /// length of 0 for the end, and loses what is behind a damaged one.
    fn check_end(&mut self, left: u64) -> Result<(), Error> {
        let behind = (self.offset + LENGTH_BYTES).next_multiple_of(SECTOR_BYTES as u64);
        let mut rest = vec![0; (behind - self.offset - LENGTH_BYTES).min(left) as usize];
        self.file.read_exact(&mut rest).map_err(Error::io("read", &self.path))?;
        match rest.iter().all(|byte| *byte == 0) {
            true => Ok(()),
            false => Err(self.damaged("the length of a record is missing")),
        }
    }
}

/// A record whose checksum was not looked at; one that can't be decoded has no type.
struct Raw {
    record: Record,
    length: u32,
    /// With the zeros behind it.
    bytes: Bytes,
    end: u64,
}

/// Reads the data of a record again.
pub(crate) fn data_at(file: &File, path: &Path, place: Place) -> Result<Bytes, Error> {
    let mut bytes = BytesMut::zeroed(place.length as usize);
    file.read_exact_at(&mut bytes, place.offset + LENGTH_BYTES).map_err(Error::io("read", path))?;
    let record = Record::decode(bytes.freeze());
    let changed = |_| Error::Damaged {
        path: path.to_owned(),
        offset: place.offset,
        reason: "the record has changed while the file was read".into(),
    };
    Ok(record.map_err(changed)?.data.unwrap_or_default())
}

/// Whether a part of the record that lies in one sector is all zeros: then it never got to the disk, and nobody was told
/// that it had.
fn is_torn(offset: u64, bytes: &[u8]) -> bool {
    let first = SECTOR_BYTES - (offset % SECTOR_BYTES as u64) as usize;
    let (first, rest) = bytes.split_at(first.min(bytes.len()));
    let mut parts = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES));
    parts.any(|part| part.iter().all(|byte| *byte == 0))
}

/// Appends a record to a file's bytes; returns the checksum with it.
pub(crate) fn append(out: &mut Vec<u8>, kind: i64, crc: u32, data: Option<Bytes>) -> u32 {
    let crc = if kind == CHECKSUM { crc } else { crc32c::crc32c_append(crc, data.as_deref().unwrap_or(&[])) };
    let record = Record { kind: Some(kind), crc: Some(crc), data };
    let length = record.encoded_len();
    let padding = length.next_multiple_of(8) - length;
    let mark = if padding == 0 { 0 } else { 0x80 | padding as u64 };
    out.extend_from_slice(&(length as u64 | mark << 56).to_le_bytes());
    record.encode(out).expect("a Vec has room");
    out.resize(out.len() + padding, 0);
    crc
}
