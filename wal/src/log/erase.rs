//! Erasure: removing all bytes of the earlier entries from the log's files.
//!
//! Such bytes are in the segments, in the spares, and in the unwritten part of a recycled segment, which the current
//! and the preallocated one may be. So an erasure takes three steps:
//!
//! 1. The log moves on by two segments. The second is preallocated after the erasure has begun, and so has only zeros.
//! 2. The caller releases the older segments, once it has stored their entries.
//! 3. Maintenance removes their files and the spares. On a full disk it overwrites one with zeros and reuses it.
//!
//! These are ordinary rotations and releases, so a crash at any point is harmless. It ends the erasure.

use super::Wal;
use super::prepare::Content;
use crate::batch::{Entry, Position};
use crate::error::Error;
use crate::segment::Name;

/// [`Wal::erase`] needs a few steps, unless its writes find no space.
const MAX_STEPS: u32 = 16;

/// The result of [`Wal::continue_erasure`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Erasure {
    /// It waits for a release, or for maintenance.
    Pending,
    /// No file has bytes from before the erasure.
    Done,
    /// It has ended for this reason, and the log continues.
    Failed(String),
}

impl Wal {
    /// Starts to erase all that has been written so far, or starts again.
    pub fn begin_erasure(&mut self) {
        // The next segment may already be preallocated from a recycled file.
        self.first_clean = Some(self.tail.id + 2);
        self.maintainer.state.set_erasing(true);
        self.set_spare_limit(0);
    }

    /// Releases the entries before `stored`, and takes the steps that are possible. Waits for a new segment only after
    /// its preallocation has failed.
    pub fn continue_erasure(&mut self, stored: u64) -> Result<Erasure, Error> {
        self.ensure_idle()?;
        let Some(first_clean) = self.first_clean else { return Ok(Erasure::Done) };
        self.maintainer.resume();
        let erasure = match self.leave_old_segments(first_clean, stored) {
            Ok(()) => self.erasure_progress(first_clean),
            // Without an older segment to reuse, only another program can make room.
            Err(error @ Error::NoSegment { .. }) if self.segments.len() == 1 => {
                Erasure::Failed(error.to_string())
            }
            Err(Error::NoSegment { .. }) => Erasure::Pending,
            Err(error) => return Err(error),
        };
        if erasure == Erasure::Pending {
            return Ok(erasure);
        }
        Ok(self.end_erasure(erasure))
    }

    /// Whether the erasure waits for a segment with entries from `stored` on, which may have been replaced. If the
    /// caller cannot store them, [`Wal::reset`] ends the wait. False while that would wait for the next segment.
    pub fn is_erasure_blocked(&self, stored: u64) -> bool {
        let Some(first_clean) = self.first_clean else { return false };
        let first_kept = first_clean.min(self.tail.id);
        let has_unstored_entries =
            self.segments.iter().any(|segment| segment.id < first_kept && segment.highest >= stored);
        has_unstored_entries && !self.is_next_segment_pending()
    }

    /// Erases everything but `later`, which are all entries after the index `stored`, and waits for that. Never returns
    /// [`Erasure::Pending`].
    pub fn erase(&mut self, stored: u64, later: &[Entry]) -> Result<Erasure, Error> {
        self.begin_erasure();
        for _ in 0..MAX_STEPS {
            // The later entries move along with each rotation, so that a full disk can reuse their old segment.
            let must_rotate = self.first_clean.is_some_and(|first_clean| self.tail.id < first_clean);
            let must_move = (must_rotate && !later.is_empty()) || self.is_erasure_blocked(stored + 1);
            if must_move {
                match self.move_to_next_segment(stored, later) {
                    Ok(()) => continue,
                    Err(error) if error.is_fatal() => return Err(error),
                    Err(error) => return Ok(self.end_erasure(Erasure::Failed(error.to_string()))),
                }
            }
            match self.continue_erasure(stored + 1)? {
                Erasure::Pending => self.maintainer.await_idle(),
                ended => return Ok(ended),
            }
        }
        Ok(self.end_erasure(Erasure::Failed("no space to record the release of its segments".to_owned())))
    }

    fn end_erasure(&mut self, outcome: Erasure) -> Erasure {
        self.first_clean = None;
        self.maintainer.state.set_erasing(false);
        self.trim_spares();
        outcome
    }

    fn move_to_next_segment(&mut self, stored: u64, later: &[Entry]) -> Result<(), Error> {
        self.release_now(stored + 1)?;
        let start = Position { index: stored, term: self.terms.at(stored) };
        let mut hard_state = self.hard_state.unwrap_or_default();
        hard_state.commit = hard_state.commit.max(stored);
        self.reset(start, later, hard_state)
    }

    /// Also records the release, because on a full disk a released segment becomes the next one.
    fn release_now(&mut self, before: u64) -> Result<(), Error> {
        self.release_before(before)?;
        if self.released.is_empty() {
            return Ok(());
        }
        self.seal()
    }

    fn leave_old_segments(&mut self, first_clean: u64, stored: u64) -> Result<(), Error> {
        loop {
            self.release_now(stored)?;
            if self.tail.id >= first_clean || self.is_next_segment_pending() {
                return Ok(());
            }
            self.append_frame_in_next_segment(&Content::seal(self.last))?;
        }
    }

    /// A rotation would stop all appends until maintenance has the segment. It may first remove a file, with pauses.
    fn is_next_segment_pending(&self) -> bool {
        !self.maintainer.is_ready() && !self.maintainer.is_idle()
    }

    fn erasure_progress(&self, first_clean: u64) -> Erasure {
        // Under a heavy load maintenance is never idle, because it has no spares. Two later segments show its progress.
        let is_idle = self.maintainer.is_idle();
        if self.segments[0].id < first_clean + if is_idle { 0 } else { 2 } {
            return Erasure::Pending;
        }

        // Maintenance only counts its failures, so the directory must show that the files are gone.
        let dir = self.tail.path.parent().expect("a segment is in a directory");
        let names = match self.io.list(dir) {
            Ok(names) => names,
            Err(error) => return Erasure::Failed(format!("cannot list {}: {error}", dir.display())),
        };
        let is_old = |name: &String| match Name::parse(name) {
            Name::Segment(id) | Name::Spare(id) | Name::New(id) => id < first_clean,
            Name::Other => false,
        };
        match names.into_iter().find(is_old) {
            None => Erasure::Done,
            Some(_) if !is_idle => Erasure::Pending,
            Some(name) => Erasure::Failed(format!("cannot remove {}", dir.join(name).display())),
        }
    }
}
