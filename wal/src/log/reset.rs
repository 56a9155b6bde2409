//! Discards the whole log and continues in a new segment.

use std::mem;

use super::prepare::Content;
use super::{Wal, check_consecutive};
use crate::batch::{Entry, HardState, Start};
use crate::error::Error;
use crate::terms::{Terms, runs};

impl Wal {
    /// Atomically replaces the log with one that contains `entries` after `start`, which may be any position. This is
    /// one write, the first of a new segment, and it names that segment as the oldest needed. After
    /// [`Error::NoSegment`] or [`Error::TooLarge`] the old log continues.
    pub fn reset(&mut self, start: Start, entries: &[Entry], hard_state: HardState) -> Result<(), Error> {
        self.check_idle()?;
        check_consecutive(start.index + 1, entries)?;
        let last = mem::replace(&mut self.last, start);
        self.replaces_log = true;
        let content = Content { before: start, entries, hard_state: Some(hard_state), seal: false };
        let written = self.in_next_segment(|wal| wal.write(&content));
        self.replaces_log = false;
        written.inspect_err(|_| self.last = last)?;
        self.terms = Terms::new(start);
        self.terms.append(runs(entries));
        self.options.watch.set_oldest(self.tail.id);
        let obsolete = self.segments.len() - 1;
        self.maintainer.release(self.segments.drain(..obsolete).map(|segment| segment.id));
        Ok(())
    }

    /// Releases every entry and starts the next segment, so that no earlier byte is read again. For a caller that has
    /// checkpointed all entries and no longer trusts the log's files. This takes two writes; a crash before the second
    /// leaves the old log. After [`Error::NoSegment`] nothing has changed, and the caller may retry.
    pub fn release_all(&mut self) -> Result<(), Error> {
        self.check_idle()?;
        self.in_next_segment(|wal| wal.write(&Content::seal(wal.last)))?;
        let obsolete = self.segments.len() - 1;
        self.released.extend(self.segments.drain(..obsolete).map(|segment| segment.id));
        self.terms.forget_before(self.last.index);
        // A second frame records the release: the segment's first frame may be torn, and then the old segments are
        // needed.
        self.write(&Content::seal(self.last))
    }

    pub(super) fn in_next_segment(
        &mut self,
        write: impl FnOnce(&mut Wal) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let closed = mem::replace(&mut self.tail_closed, true);
        let skipped_frames = self.counters.skipped_frames;
        write(self)
            .inspect_err(|_| self.tail_closed = closed || self.counters.skipped_frames != skipped_frames)
    }
}
