//! Replays the frames of consecutive segments into one log, in which later entries replace earlier ones.

use bytes::Bytes;

use super::scan::{Frame, Scanned};
use crate::batch::{Entry, HardState, Position};
use crate::error::{Error, Evidence};
use crate::segment::sector::offset_of;
use crate::terms::{Terms, runs};

/// The range of indexes in a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SegmentInfo {
    pub(crate) id: u64,
    /// The highest index in it, including replaced entries, or the index before it.
    pub(crate) highest: u64,
    /// The position before the lowest entry in it.
    pub(crate) floor: Position,
}

impl SegmentInfo {
    pub(crate) fn new(id: u64, start: Position) -> Self {
        Self { id, highest: start.index, floor: start }
    }

    /// Adds a frame with the entries after `before`, up to the index `last`.
    pub(crate) fn extend(&mut self, before: Position, last: u64) {
        self.highest = self.highest.max(last);
        if before.index < self.floor.index {
            self.floor = before;
        }
    }
}

/// How much of the entries recovery keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keep {
    Entries,
    /// Their terms only, so that memory does not grow with the log.
    Terms,
}

impl Keep {
    /// Drops what is not kept as soon as a frame is verified. The terms need only the first entry of each term, and
    /// the last entry, without their data.
    pub(super) fn reduce(self, frame: &mut Frame) {
        if self == Keep::Entries {
            return;
        }
        let last = frame.entries.last().map(Entry::position);
        let without_data = |Position { index, term }| Entry { index, term, kind: 0, data: Bytes::new() };
        let mut kept: Vec<Entry> = runs(&frame.entries).chain(last).map(without_data).collect();
        kept.dedup_by_key(|entry| entry.index);
        kept.shrink_to_fit();
        frame.entries = kept;
    }
}

/// The log that the segments so far make up.
pub(super) struct Replay {
    keep: Keep,
    pub(super) start: Position,
    pub(super) entries: Vec<Entry>,
    pub(super) last: Position,
    pub(super) terms: Terms,
    pub(super) hard_state: Option<HardState>,
    /// The highest commit index in the frames, as far as they had its entry.
    commit: u64,
    pub(super) replaced_commit: Option<u64>,
    pub(super) segments: Vec<SegmentInfo>,
}

impl Replay {
    pub(super) fn new(keep: Keep) -> Self {
        let zero = Position::default();
        Self {
            keep,
            start: zero,
            entries: Vec::new(),
            last: zero,
            terms: Terms::new(zero),
            hard_state: None,
            commit: 0,
            replaced_commit: None,
            segments: Vec::new(),
        }
    }

    /// Moves the entries out of the frames if they are to be kept.
    pub(super) fn add_segment(&mut self, scanned: &mut Scanned) -> Result<(), Error> {
        let header = &scanned.header;
        if self.segments.is_empty() {
            self.begin_at(header.start);
            self.hard_state = header.hard_state;
        } else if header.start != self.last || header.hard_state != self.hard_state {
            return Err(Error::Foreign {
                path: scanned.path.clone(),
                expected: format!("a segment after {:?} with {:?}", self.last, self.hard_state),
                found: format!("{:?} with {:?}", header.start, header.hard_state),
            });
        }

        let mut info = SegmentInfo::new(header.id, header.start);
        for frame in &mut scanned.frames {
            if let Some(last) = frame.entries.last() {
                info.extend(frame.header.before, last.index);
            }
            if let Err(found) = self.add_frame(frame) {
                let offset = offset_of(frame.position);
                let expected = format!("a frame that continues the log at index {}", self.last.index + 1);
                return Err(scanned.corruption(offset, expected, found, Evidence::Contradiction));
            }
        }
        self.segments.push(info);
        Ok(())
    }

    fn begin_at(&mut self, start: Position) {
        self.entries.clear();
        self.start = start;
        self.last = start;
        self.terms = Terms::new(start);
    }

    /// The error describes a frame that does not continue the log.
    fn add_frame(&mut self, frame: &mut Frame) -> Result<(), String> {
        let before = frame.header.before;
        if before.index > self.last.index {
            return Err(format!("entries from index {}", before.index + 1));
        }
        if frame.entries.is_empty() && before != self.last {
            return Err(format!("an empty frame after {before:?}"));
        }
        let committed_term = self.terms.at(self.commit);
        self.replace_entries_after(before, &mut frame.entries)?;
        let may_replace_commit = before.index < self.commit;
        if may_replace_commit
            && (self.last.index < self.commit || self.terms.at(self.commit) != committed_term)
        {
            self.replaced_commit = Some(self.commit);
        }
        if let Some(hard_state) = frame.hard_state {
            self.hard_state = Some(hard_state);
            self.commit = self.commit.max(hard_state.commit.min(self.last.index));
        }
        Ok(())
    }

    fn replace_entries_after(&mut self, before: Position, entries: &mut Vec<Entry>) -> Result<(), String> {
        let Some(last) = entries.last() else { return Ok(()) };
        if before.index < self.start.index {
            // The frame replaced entries in segments that have since been released.
            self.begin_at(before);
        }
        self.terms.truncate(before.index);
        if self.terms.at(before.index) != before.term {
            return Err(format!("entries after {before:?}"));
        }
        self.terms.append(runs(entries));
        self.last = last.position();
        if self.keep == Keep::Entries {
            self.entries.truncate((before.index - self.start.index) as usize);
            self.entries.append(entries);
        }
        Ok(())
    }
}
