//! Discards the whole log and continues in a new segment.

use super::prepare::Content;
use super::{Wal, check_consecutive};
use crate::batch::{Entry, HardState, Position};
use crate::error::Error;
use crate::terms::{Terms, runs};

impl Wal {
    /// Atomically replaces the log with one that contains `entries` after `start`, which may be any position. This is
    /// one write, the first of a new segment, and it names that segment as the oldest needed. After
    /// [`Error::NoSegment`] or [`Error::TooLarge`] the old log continues.
    pub fn reset(&mut self, start: Position, entries: &[Entry], hard_state: HardState) -> Result<(), Error> {
        self.ensure_idle()?;
        check_consecutive(start.index + 1, entries)?;

        // The new segment's header takes its start from `last`.
        let old_last = self.last;
        self.last = start;
        self.replaces_log = true;
        let written = self.append_frame_in_next_segment(&Content::batch(start, entries, Some(hard_state)));
        self.replaces_log = false;
        if let Err(error) = written {
            self.last = old_last;
            return Err(error);
        }

        // The durable frame names its own segment as the oldest, so the others can be recycled at once.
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
        self.ensure_idle()?;
        self.append_frame_in_next_segment(&Content::seal(self.last))?;

        let obsolete = self.segments.len() - 1;
        self.released.extend(self.segments.drain(..obsolete).map(|segment| segment.id));
        self.terms.forget_before(self.last.index);
        // A second frame records the release: the segment's first frame may be torn, and then the old segments are
        // needed.
        self.append_frame(&Content::seal(self.last))
    }

    /// Appends a frame as the first of a new segment.
    pub(super) fn append_frame_in_next_segment(&mut self, content: &Content<'_>) -> Result<(), Error> {
        self.check_no_other_writer()?;
        let was_closed = self.tail_closed;
        let skipped_frames = self.counters.skipped_frames;
        self.tail_closed = true;
        let written = self.append_frame(content);
        if written.is_err() {
            // The old segment can continue, unless the log has already left its file for a write that found no space.
            let has_abandoned_write = self.counters.skipped_frames != skipped_frames;
            self.tail_closed = was_closed || has_abandoned_write;
        }
        written
    }
}
