//! The file with the marks. Nothing depends on it, so appends are not synced.
//!
//! It is a sequence of records of 20 bytes: two numbers of 8 bytes and a CRC-32 of them, all little endian. The first
//! record has the ids of the cluster and the member. Each other one has a revision and a time in milliseconds.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Mutex;

use base::files;
use base::threads::lock;
use tracing::warn;

use super::{MAX_MARKS, Mark, RevisionTimes};

const RECORD_BYTES: usize = 20;
const MAX_FILE_BYTES: usize = (1 + MAX_MARKS) * RECORD_BYTES;
const MODE: u32 = 0o600;
/// After a failed write, this many saves are skipped.
const SAVES_PER_RETRY: u32 = 30;

pub(crate) struct TimesFile {
    path: PathBuf,
    ids: [u64; 2],
    /// The file has exactly the saved marks, so that more can be appended.
    is_intact: bool,
    failed_saves: u32,
}

impl TimesFile {
    /// Also returns the file's valid marks.
    pub(crate) fn open(path: PathBuf, ids: [u64; 2]) -> (TimesFile, Vec<Mark>) {
        let mut bytes = Vec::new();
        let read =
            File::open(&path).and_then(|file| file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes));
        if let Some(error) = read.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            warn!(path = %files::shown(&path), %error, "cannot read the times of revisions");
        }
        let records: Vec<_> = bytes.chunks_exact(RECORD_BYTES).map(decode).collect();
        if let Some(corrupt) = records.iter().position(Option::is_none) {
            let offset = corrupt * RECORD_BYTES;
            warn!(path = %files::shown(&path), offset, "ignoring times of revisions with a wrong checksum");
        }
        let is_own = records.first() == Some(&Some(ids));
        let mut marks = Vec::<Mark>::new();
        for [own, time_ms] in records.iter().skip(1).flatten().filter(|_| is_own) {
            let mark = Mark { revision: own.cast_signed(), time_ms: time_ms.cast_signed() };
            if marks.last().is_none_or(|last| mark.follows(*last)) {
                marks.push(mark);
            }
        }
        let is_intact = is_own && bytes.len() == (1 + marks.len()) * RECORD_BYTES;
        (TimesFile { path, ids, is_intact, failed_saves: 0 }, marks)
    }

    /// Writes the new marks. It does not hold the lock meanwhile.
    pub(crate) fn save(&mut self, times: &Mutex<RevisionTimes>) {
        if !self.failed_saves.is_multiple_of(SAVES_PER_RETRY) {
            self.failed_saves += 1;
            return;
        }
        let (marks, is_whole) = lock(times).take_unsaved(!self.is_intact);
        let numbers = marks.iter().map(|mark| [mark.revision, mark.time_ms].map(i64::cast_unsigned));
        let bytes: Vec<u8> =
            is_whole.then_some(self.ids).into_iter().chain(numbers).flat_map(encode).collect();
        let written = match is_whole {
            true => files::write_atomic(&self.path, MODE, &bytes),
            false if bytes.is_empty() => Ok(()),
            false => {
                OpenOptions::new().append(true).open(&self.path).and_then(|mut file| file.write_all(&bytes))
            }
        };
        self.is_intact = written.is_ok();
        if let (Err(error), 0) = (&written, self.failed_saves) {
            warn!(path = %files::shown(&self.path), %error, "cannot save the times of revisions");
        }
        self.failed_saves = if self.is_intact { 0 } else { self.failed_saves + 1 };
    }
}

fn encode(numbers: [u64; 2]) -> Vec<u8> {
    let mut record = numbers.map(u64::to_le_bytes).concat();
    record.extend(crc32fast::hash(&record).to_le_bytes());
    record
}

fn decode(record: &[u8]) -> Option<[u64; 2]> {
    let ([first, second], checksum) = record.as_chunks::<8>() else { return None };
    let is_valid = *checksum == crc32fast::hash(&record[..16]).to_le_bytes();
    is_valid.then_some([*first, *second].map(u64::from_le_bytes))
}
