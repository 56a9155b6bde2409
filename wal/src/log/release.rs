//! Gives up segments: those that the caller no longer needs, or all.
//!
//! A release first changes only memory. The next frame records it, and the files go to maintenance once that frame is
//! durable (`in_flight.rs`). If they went earlier, recovery could miss a segment that the last frame names as needed.

use base::mutants::fault;

use super::prepare::Content;
use super::{Wal, check_consecutive};
use crate::batch::{Entry, HardState, Position, Terms, runs};
use crate::error::Error;
use crate::sync::lock;

impl Wal {
    /// Releases the segments whose entries are all before `index`. They are recycled once the next frame or seal has
    /// recorded the release.
    pub fn release_before(&mut self, index: u64) -> Result<(), Error> {
        self.ensure_usable()?;

        // The log keeps as many spares as it has used. If it stays shorter than before, the surplus of spares halves at
        // each release.
        let reduced_limit = (self.spare_limit + self.options.spares) / 2;
        self.set_spare_limit(self.segments.len().max(reduced_limit));

        // The tail segment stays. If its first frame is in flight, it may yet be abandoned for the previous one, which
        // therefore stays too.
        let unstarted = self.in_flight.iter().filter(|frame| frame.starts_segment()).count();
        while self.segments.len() > 1 + unstarted && self.segments[0].highest < index {
            let segment = self.segments.pop_front().expect("there are several segments");
            self.released.push(segment.id);
            fault!(WalFault::ReleasesEarly, self.maintainer.release(self.released.pop()));
        }
        self.terms.forget_before(self.lowest_replaceable_index() - 1);
        Ok(())
    }

    /// Removes all but [`Options::spares`](crate::Options::spares) of the released segments, and frees the buffers of a
    /// burst. Call it when the log is idle or space is needed elsewhere.
    pub fn trim_spares(&mut self) {
        self.set_spare_limit(self.options.spares);
        if self.in_flight.is_empty() && self.begun.is_none() {
            self.tail.free_buffers();
            lock(&self.encoder.payloads).free_buffers();
        }
    }

    pub(super) fn set_spare_limit(&mut self, limit: usize) {
        // An erasure keeps no spare, because it would have the old bytes.
        let limit = if self.first_clean.is_some() { 0 } else { limit };
        if limit != self.spare_limit {
            self.spare_limit = limit;
            self.maintainer.set_spare_limit(limit);
        }
    }
}

/// Discards the whole log and continues in a new segment.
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
