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
use crate::segment::Fields;

const CHECKSUM_BYTES: usize = 4;
const HEADER_BYTES: usize = CHECKSUM_BYTES + 4 + 4 * 8 + 1;

/// The entries of such a file that continue a log.
#[doc(hidden)]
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
        while let Some(header) = file.get(..HEADER_BYTES) {
            let mut fields = Fields(header);
            let checksum = fields.u32();
            let end = HEADER_BYTES + fields.u32() as usize;
            let before = Position { index: fields.u64(), term: fields.u64() };
            let term = fields.u64();
            let vote = fields.u64();
            let kind = fields.u8();
            if before != last
                || term < last.term
                || file.get(CHECKSUM_BYTES..end).map(crc32fast::hash) != Some(checksum)
            {
                break;
            }
            last = Position { index: last.index + 1, term };
            let data = file.split_to(end).slice(HEADER_BYTES..);
            found.entries.push(Entry { index: last.index, term, kind, data });
            found.vote = vote;
        }
        found
    }
}

impl Wal {
    /// Adds the records of `entries[from..]` to `out`. `entries` are those of the next append.
    #[doc(hidden)]
    pub fn encode_unsynced(&self, entries: &[Entry], from: usize, vote: u64, out: &mut Vec<u8>) {
        let position = |entry: &Entry| Position { index: entry.index, term: entry.term };
        let mut before = entries[..from].last().map_or(self.last, position);
        for entry in &entries[from..] {
            let start = out.len();
            out.extend_from_slice(&[0; CHECKSUM_BYTES]);
            out.extend_from_slice(
                &u32::try_from(entry.data.len()).expect("it fits in a segment").to_le_bytes(),
            );
            for number in [before.index, before.term, entry.term, vote] {
                out.extend_from_slice(&number.to_le_bytes());
            }
            out.push(entry.kind);
            out.extend_from_slice(&entry.data);
            let (checksum, rest) = out[start..].split_at_mut(CHECKSUM_BYTES);
            checksum.copy_from_slice(&crc32fast::hash(rest).to_le_bytes());
            before = position(entry);
        }
    }

    /// Appends and commits the records of `file` that continue this log. Returns their number.
    #[doc(hidden)]
    pub fn append_unsynced(&mut self, file: Bytes) -> Result<usize, Error> {
        let UnsyncedEntries { entries, vote } = UnsyncedEntries::decode(file, self.last);
        let Some(last) = entries.last() else { return Ok(0) };
        let own = HardState { term: last.term, vote, commit: last.index };
        let newer = self.hard_state.filter(|stored| stored.term > last.term);
        let hard_state = Some(HardState { commit: last.index, ..newer.unwrap_or(own) });
        self.append(&Batch { entries: &entries, hard_state })?;
        Ok(entries.len())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{Metadata, Options, OsIo, SMALL_SEGMENT_BYTES, Start};

    #[test]
    fn only_intact_records_that_continue_the_log_are_appended() {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { segment_bytes: SMALL_SEGMENT_BYTES, ..Options::default() };
        let mut wal =
            Wal::create(dir.path(), Arc::new(OsIo::new()), Metadata("".into()), Start::default(), options)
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
