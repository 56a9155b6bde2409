//! Segments that grow with the load, and shrink again.
//!
//! The format is the same, because each segment's header records its own length.

use super::Wal;
use crate::error::Error;
use crate::segment::MAX_EXTENDED_BYTES;
use crate::segment::sector::BLOCK;

/// Each segment is this many times as long as the previous one.
const GROWTH_FACTOR: u64 = 4;
/// The reserve is at least one part in this many of the current segment.
const RESERVE_DIVISOR: u64 = 8;

impl Wal {
    /// From now on, each segment is four times as long as the previous one, up to `max_bytes`, 1 GiB and
    /// `ulimit -f`. On a full disk it may have the configured length instead.
    ///
    /// Implies [`Wal::allow_longer_segments`]. Only [`Wal::reserve`] tells whether a batch fits.
    pub fn grow_segments(&mut self, max_bytes: u64) {
        let whole_blocks =
            max_bytes.min(MAX_EXTENDED_BYTES).min(base::files::max_file_bytes()) / BLOCK as u64;
        let max_bytes = (whole_blocks * BLOCK as u64).max(self.options.segment_bytes);
        self.allow_longer_segments();
        self.grown_segment_bytes = Some(max_bytes);
        self.maintainer.state.set_max_bytes(max_bytes);
    }

    /// The space that a batch which adds data should leave for those that free space on a full disk: an eighth of the
    /// current segment, and at least half of the configured length.
    pub fn reserve_bytes(&self) -> u64 {
        let min_reserve = self.options.segment_bytes / 2;
        let Some(max_bytes) = self.grown_segment_bytes else { return min_reserve };
        // A segment that was extended for one batch counts only up to the limit of growth.
        let current_bytes = self.tail.file_bytes().min(max_bytes);
        (current_bytes / RESERVE_DIVISOR).max(min_reserve)
    }

    /// Returns the log to two segments of the configured length, and [`Options::spares`](crate::Options::spares). For a
    /// caller that has checkpointed all entries: any of them may be released. Writes at most a seal if the log is that
    /// small already. The other files are removed in the background.
    ///
    /// After [`Error::NoSegment`] the log continues, but is not yet small.
    pub fn shrink(&mut self) -> Result<(), Error> {
        self.ensure_idle()?;
        let small = self.options.segment_bytes;
        self.maintainer.state.set_wanted_bytes(small);

        // The release comes first, because on a full disk a released segment becomes the next one.
        if self.segments.len() > 1 {
            self.release_before(self.last.index + 1)?;
        }
        self.seal()?;
        self.truncate_next_segment()?;

        // Only a rotation gets rid of a long tail segment.
        if self.tail.file_bytes() > small || self.segments.len() > 1 {
            self.release_all()?;
            self.truncate_next_segment()?;
        }
        self.trim_spares();
        Ok(())
    }

    /// Truncating keeps the space that is still needed, which a new file might not get.
    fn truncate_next_segment(&mut self) -> Result<(), Error> {
        if self.maintainer.ready_bytes() == Some(self.options.segment_bytes) {
            return Ok(());
        }
        self.check_no_other_writer()?;
        let next = self.take_next_segment()?;
        if next.file_bytes > self.options.segment_bytes {
            return self.resize_next_segment(next, self.options.segment_bytes);
        }
        self.maintainer.put(next);
        Ok(())
    }

    /// Chooses the length of the segment after one that has just started.
    pub(super) fn grow_next_segment(&self) {
        let Some(max_bytes) = self.grown_segment_bytes else { return };
        // A segment that starts with a seal was not started for lack of room.
        if self.sealed {
            return;
        }
        let grown = (self.tail.file_bytes() * GROWTH_FACTOR).next_power_of_two();
        self.maintainer.state.set_wanted_bytes(grown.min(max_bytes));
    }
}
