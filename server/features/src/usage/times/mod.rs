//! When the cluster reached each revision, as bounds.
//!
//! A mark says that the store had a revision at a time. Marks ascend in both, so two neighbors enclose the revisions
//! between them. Losing marks, to thinning, a crash or corruption, only widens the bounds.
//!
//! ```text
//!   marks       10:00:00.0 rev 7    10:04:59.9 rev 7    10:05:00.0 rev 12
//!   revision 9 was applied between 10:04:59.9 and 10:05:00.0, and at 10:02 the revision was exactly 7
//! ```

mod file;
mod sampler;
#[cfg(test)]
mod tests;

use std::time::SystemTime;

use engine::Reader;
pub(crate) use file::TimesFile;
pub(crate) use sampler::{ReadIndex, Sampler};
use server_base::admin_api::gravenpb as pb;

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
