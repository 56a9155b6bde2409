//! Giving up all that a log holds, and going on in a segment of its own.

use std::mem;

use super::{Wal, check_consecutive};
use crate::batch::{Entry, HardState, Start};
use crate::error::Error;
use crate::terms::{Terms, runs};

impl Wal {
    /// Replaces the whole log with one that holds `entries` after `start`, wherever that is. One write, the first of a
    /// segment, which names its own segment as the oldest needed: a crash leaves the old log or the new one. After
    /// [`Error::NoSegment`] or [`Error::TooLarge`] the old one goes on.
    pub fn begin_anew(
        &mut self,
        start: Start,
        entries: &[Entry],
        hard_state: HardState,
    ) -> Result<(), Error> {
        self.check_usable()?;
        check_consecutive(start.index + 1, entries)?;
        let last = mem::replace(&mut self.last, start);
        self.stands_alone = true;
        let written = self.in_next_segment(|wal| wal.write(start, entries, Some(hard_state), false));
        self.stands_alone = false;
        written.inspect_err(|_| self.last = last)?;
        self.terms = Terms::new(start);
        self.terms.append(runs(entries));
        self.options.watch.set_oldest(self.tail.id);
        let given_up = self.segments.len() - 1;
        self.upkeep.release(self.segments.drain(..given_up).map(|segment| segment.id));
        Ok(())
    }

    /// Gives up every entry and begins the next segment at once, so that no byte written before is read again: for a
    /// caller that has stored what all of them say, and no longer trusts the log's bytes. Two writes; an end of the
    /// process before the second leaves the log as it was. After [`Error::NoSegment`] nothing happened, and it may be
    /// tried again.
    pub fn release_all(&mut self) -> Result<(), Error> {
        self.check_usable()?;
        self.in_next_segment(|wal| wal.write(wal.last, &[], None, true))?;
        let given_up = self.segments.len() - 1;
        self.released.extend(self.segments.drain(..given_up).map(|segment| segment.id));
        self.terms.forget_before(self.last.index);
        // In a frame after the one that begins the segment: that one may be cut short, and then the old ones are
        // needed.
        self.write(self.last, &[], None, true)
    }

    fn in_next_segment(&mut self, write: impl FnOnce(&mut Wal) -> Result<(), Error>) -> Result<(), Error> {
        let (closed, passed_over) = (mem::replace(&mut self.tail_closed, true), self.counters.passed_over);
        write(self).inspect_err(|_| self.tail_closed = closed || self.counters.passed_over != passed_over)
    }
}
