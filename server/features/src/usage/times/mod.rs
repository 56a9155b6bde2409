//! When the cluster reached each revision, as bounds.
//!
//! A mark says that the store had a revision at a time. Marks ascend in both, so two neighbors enclose the revisions
//! between them. Losing marks, to thinning, a crash or corruption, only widens the bounds.
//!
//! ```text
//!   marks       10:00:00.0 rev 7    10:04:59.9 rev 7    10:05:00.0 rev 12
//!   revision 9 was applied between 10:04:59.9 and 10:05:00.0, and at 10:02 the revision was exactly 7
//! ```

mod sampler;
#[cfg(test)]
mod tests;

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::SystemTime;

use base::files;
use base::threads::lock;
use engine::Reader;
use server_base::admin_api::gravenpb as pb;
use tracing::warn;

pub(super) use sampler::{ReadIndex, Sampler};

const MAX_MARKS: usize = 16 << 10;
/// Thinning leaves marks this fraction of their age apart: 7 seconds after an hour, and 3 minutes after a day.
const AGE_PER_GAP: i64 = 512;
/// Nothing is recorded while the clock is behind the last mark. After this long, the marks ahead of it are dropped.
const MAX_WAIT_FOR_CLOCK_MS: u64 = 60_000;

/// Milliseconds since 1970.
pub fn wall_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as i64)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) revision: i64,
    pub(crate) time_ms: i64,
}

impl Mark {
    pub(crate) fn now(reader: &Reader) -> Mark {
        Mark { revision: reader.view().revision(), time_ms: wall_ms() }
    }

    fn follows(self, earlier: Mark) -> bool {
        self.revision >= earlier.revision && self.time_ms >= earlier.time_ms
    }
}

#[derive(Default)]
pub(crate) struct RevisionTimes {
    marks: Vec<Mark>,
    /// The first marks are in the file.
    saved: usize,
    /// Marks were removed, so the file must be written anew.
    is_rewritten: bool,
    /// Since when the clock is behind the last mark, on a monotonic clock.
    behind_since_ms: Option<u64>,
}

impl RevisionTimes {
    /// `marks` come from the file.
    pub(crate) fn new(mut marks: Vec<Mark>) -> RevisionTimes {
        // Allocated once, so that the heap does not grow for the half hour in which the marks reach their limit.
        marks.reserve_exact((MAX_MARKS + 1).saturating_sub(marks.len()));
        RevisionTimes { saved: marks.len(), marks, ..RevisionTimes::default() }
    }

    pub(crate) fn observe(&mut self, now: Mark, monotonic_ms: u64) {
        // The operator has put back an older database.
        while self.marks.pop_if(|last| last.revision > now.revision).is_some() {
            self.is_rewritten = true;
        }
        if self.marks.last().is_some_and(|last| !now.follows(*last)) {
            let since_ms = *self.behind_since_ms.get_or_insert(monotonic_ms);
            if monotonic_ms.saturating_sub(since_ms) < MAX_WAIT_FOR_CLOCK_MS {
                return;
            }
            self.marks.retain(|mark| now.follows(*mark));
            self.is_rewritten = true;
        }
        self.behind_since_ms = None;
        if self.is_idle_mark_last() && self.marks.last().is_some_and(|last| last.revision == now.revision) {
            self.marks.pop();
        }
        self.marks.push(now);
        if self.marks.len() > MAX_MARKS {
            self.thin(now.time_ms);
        }
    }

    pub(crate) fn time_of(&self, revision: i64) -> pb::TimeBounds {
        let after = self.marks.partition_point(|mark| mark.revision < revision);
        let time = |mark: Option<&Mark>| mark.map_or(0, |mark| mark.time_ms);
        pb::TimeBounds {
            earliest_ms: time(self.marks[..after].last()),
            latest_ms: time(self.marks.get(after)),
        }
    }

    pub(crate) fn revision_at(&self, time_ms: i64, now: Mark) -> pb::RevisionBounds {
        if time_ms >= now.time_ms {
            return pb::RevisionBounds { at_least: now.revision, at_most: now.revision };
        }
        let after = self.marks.partition_point(|mark| mark.time_ms <= time_ms);
        pb::RevisionBounds {
            at_least: self.marks[..after].last().map_or(0, |mark| mark.revision),
            at_most: self.marks.get(after).map_or(now.revision, |mark| mark.revision),
        }
    }

    /// Whether the last mark only says how long a revision has lasted so far. It moves with the time, so it is not saved.
    fn is_idle_mark_last(&self) -> bool {
        let is_unsaved = self.is_rewritten || self.marks.len() > self.saved;
        is_unsaved && matches!(self.marks[..], [.., before, last] if before.revision == last.revision)
    }

    /// The marks to write, and whether they replace the file's.
    fn take_unsaved(&mut self, must_rewrite: bool) -> (Vec<Mark>, bool) {
        let end = self.marks.len() - usize::from(self.is_idle_mark_last());
        let is_whole = std::mem::take(&mut self.is_rewritten) || must_rewrite;
        let start = if is_whole { 0 } else { self.saved };
        self.saved = end;
        (self.marks[start..end].to_vec(), is_whole)
    }

    fn thin(&mut self, now_ms: i64) {
        let mut kept = vec![self.marks[0]];
        for pair in self.marks[1..].windows(2) {
            let gap_without = pair[1].time_ms.saturating_sub(kept[kept.len() - 1].time_ms);
            if gap_without > now_ms.saturating_sub(pair[1].time_ms) / AGE_PER_GAP {
                kept.push(pair[0]);
            }
        }
        kept.extend(self.marks.last());
        self.marks.clear();
        self.marks.extend(&kept[kept.len().saturating_sub(MAX_MARKS * 3 / 4)..]);
        self.is_rewritten = true;
    }
}

const RECORD_BYTES: usize = 20;
const MAX_FILE_BYTES: usize = (1 + MAX_MARKS) * RECORD_BYTES;
/// After a failed write, this many saves are skipped.
const SAVES_PER_RETRY: u32 = 30;

/// The file with the marks. Nothing depends on it, so appends are not synced.
///
/// It is a sequence of records of 20 bytes: two numbers of 8 bytes and a CRC-32 of them, all little endian. The first
/// record has the ids of the cluster and the member. Each other one has a revision and a time in milliseconds.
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
        let records: Vec<_> = bytes.as_chunks().0.iter().map(decode).collect();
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
            true => files::write_atomic(&self.path, &bytes),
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

fn decode(record: &[u8; RECORD_BYTES]) -> Option<[u64; 2]> {
    let ([first, second], checksum) = record.as_chunks::<8>() else { return None };
    let is_valid = *checksum == crc32fast::hash(&record[..16]).to_le_bytes();
    is_valid.then_some([*first, *second].map(u64::from_le_bytes))
}
