//! Entries that their owner has acknowledged without a sync. They wait in a file of their own until the next append.
//!
//! That file is never synced, so it outlives the process, but not always a crash of the machine. The log cannot hold
//! such entries: its recovery takes a later frame as proof that an earlier one was durable.
//!
//! The file has one record for each entry. Numbers are little endian:
//!
//! | bytes | |
//! |---|---|
//! | 4 | CRC-32 of the rest of the record |
//! | 4 | length of the data |
//! | 8, 8 | index and term of the entry before |
//! | 8, 8 | term of the entry, and the vote in that term |
//! | 1 | kind of the entry |
//! | any | data |
//!
//! A record counts only if it continues the log, or the record before it. So a file that is torn, or older than the
//! log's last append, adds nothing wrong.

use bytes::Bytes;

use super::Wal;
use crate::batch::{Batch, Entry, HardState, Position};
use crate::error::Error;
use crate::segment::fields::{get_u32, get_u64, put_u32, put_u64};

pub(super) const HEADER_BYTES: usize = 41;

/// The offsets of the fields of a record's header.
mod offset {
    pub(super) const CHECKSUM: usize = 0;
    /// The checksum covers the record from here on.
    pub(super) const DATA_BYTES: usize = 4;
    pub(super) const INDEX_BEFORE: usize = 8;
    pub(super) const TERM_BEFORE: usize = 16;
    pub(super) const TERM: usize = 24;
    pub(super) const VOTE: usize = 32;
    pub(super) const KIND: usize = 40;
}

/// The entries of such a file that continue a log.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct UnsyncedEntries {
    /// In order.
    pub entries: Vec<Entry>,
    vote: u64,
}

impl UnsyncedEntries {
    /// Decodes the records that follow `last`, up to the first invalid one.
    pub fn decode(mut file: Bytes, mut last: Position) -> UnsyncedEntries {
        let mut found = UnsyncedEntries::default();
        while let Some(record_bytes) = valid_record_bytes(&file, last) {
            let record = file.split_to(record_bytes);
            let entry = Entry {
                index: last.index + 1,
                term: get_u64(&record, offset::TERM),
                kind: record[offset::KIND],
                data: record.slice(HEADER_BYTES..),
            };
            last = entry.position();
            found.entries.push(entry);
            found.vote = get_u64(&record, offset::VOTE);
        }
        found
    }
}

/// The length of the first record of `file`, if it is intact and follows the entry `last`.
pub(super) fn valid_record_bytes(file: &[u8], last: Position) -> Option<usize> {
    let header = file.get(..HEADER_BYTES)?;
    if position_before(header) != last || get_u64(header, offset::TERM) < last.term {
        return None;
    }
    let record = file.get(..HEADER_BYTES + get_u32(header, offset::DATA_BYTES) as usize)?;
    (get_u32(header, offset::CHECKSUM) == record_checksum(record)).then_some(record.len())
}

pub(super) fn position_before(header: &[u8]) -> Position {
    Position { index: get_u64(header, offset::INDEX_BEFORE), term: get_u64(header, offset::TERM_BEFORE) }
}

pub(super) fn encode_record(before: Position, entry: &Entry, vote: u64, out: &mut Vec<u8>) {
    let data_bytes = u32::try_from(entry.data.len()).expect("it fits in a segment");
    let mut header = [0; HEADER_BYTES];
    put_u32(&mut header, offset::DATA_BYTES, data_bytes);
    put_u64(&mut header, offset::INDEX_BEFORE, before.index);
    put_u64(&mut header, offset::TERM_BEFORE, before.term);
    put_u64(&mut header, offset::TERM, entry.term);
    put_u64(&mut header, offset::VOTE, vote);
    header[offset::KIND] = entry.kind;

    let start = out.len();
    out.extend_from_slice(&header);
    out.extend_from_slice(&entry.data);
    let record = &mut out[start..];
    let checksum = record_checksum(record);
    put_u32(record, offset::CHECKSUM, checksum);
}

fn record_checksum(record: &[u8]) -> u32 {
    crc32fast::hash(&record[offset::DATA_BYTES..])
}

impl Wal {
    /// Adds the records of `entries[from..]` to `out`. `entries` are those of the next append.
    pub fn encode_unsynced(&self, entries: &[Entry], from: usize, vote: u64, out: &mut Vec<u8>) {
        let mut before = entries[..from].last().map_or(self.last, Entry::position);
        for entry in &entries[from..] {
            encode_record(before, entry, vote, out);
            before = entry.position();
        }
    }

    /// Appends and commits the records of `file` that continue this log. Returns their number.
    pub fn append_unsynced(&mut self, file: Bytes) -> Result<usize, Error> {
        let UnsyncedEntries { entries, vote } = UnsyncedEntries::decode(file, self.last);
        let Some(last) = entries.last() else { return Ok(0) };
        let hard_state = match self.hard_state {
            // The term must not go back.
            Some(stored) if stored.term > last.term => HardState { commit: last.index, ..stored },
            _ => HardState { term: last.term, vote, commit: last.index },
        };
        self.append(&Batch { entries: &entries, hard_state: Some(hard_state) })?;
        Ok(entries.len())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{Metadata, Options, OsIo, SMALL_SEGMENT_BYTES};

    #[test]
    fn only_intact_records_that_continue_the_log_are_appended() {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { segment_bytes: SMALL_SEGMENT_BYTES, ..Options::default() };
        let mut wal =
            Wal::create(dir.path(), Arc::new(OsIo::new()), Metadata("".into()), Position::default(), options)
                .unwrap();
        let entries =
            Vec::from_iter((1..=3).map(|index| Entry { index, term: 2, kind: 1, data: "data".into() }));
        let mut file = Vec::new();
        wal.encode_unsynced(&entries[..1], 0, 7, &mut file);
        wal.encode_unsynced(&entries, 1, 7, &mut file);
        let decode = |file: &[u8]| UnsyncedEntries::decode(file.to_vec().into(), Position::default()).entries;
        for at in 0..file.len() {
            let intact = &entries[..at / (HEADER_BYTES + 4)];
            let mut flipped = file.clone();
            flipped[at] ^= 0x80;
            assert!(decode(&file[..at]) == intact && decode(&flipped) == intact, "byte {at}");
        }
        assert_eq!(wal.append_unsynced(file.clone().into()).unwrap(), 3);
        assert_eq!(wal.hard_state(), Some(HardState { term: 2, vote: 7, commit: 3 }));
        assert_eq!(wal.append_unsynced(file.into()).unwrap(), 0, "the log has them already");
    }
}
