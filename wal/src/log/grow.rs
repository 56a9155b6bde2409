//! Segments that are longer than configured: for a growing load, or for one large batch.
//!
//! The format is the same, because each segment's header records its own length.

use super::Wal;
use crate::error::Error;
use crate::maintenance::Preallocated;
use crate::segment::MAX_EXTENDED_BYTES;
use crate::segment::header::FIRST_FRAME_POSITION;
use crate::segment::sector::{BLOCK, offset_of};
use crate::tail::Tail;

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

/// Extends the next segment for a batch that exceeds the configured segment length.
///
/// The file is extended and synced before its header records the new length. A crash in between leaves a preallocated
/// file of an unexpected length, which the next open replaces.
impl Wal {
    /// Accepts batches of up to 1 GiB from now on. A batch that exceeds
    /// [`Options::segment_bytes`](crate::Options::segment_bytes) gets a longer segment.
    pub fn allow_longer_segments(&mut self) {
        self.max_segment_bytes = self.max_segment_bytes.max(MAX_EXTENDED_BYTES);
    }

    /// Makes sure that one segment has space for `bytes` more bytes, counted as in [`Wal::headroom`]. Waits for the
    /// next segment and extends it if necessary. Fails with [`Error::NoSegment`] if the disk is too full.
    pub fn reserve(&mut self, bytes: u64) -> Result<(), Error> {
        self.ensure_idle()?;
        if self.tail_headroom() >= bytes {
            return Ok(());
        }
        self.check_frame_size(bytes)?;
        self.check_no_other_writer()?;
        self.extend_next_segment(bytes)?;
        self.await_segment()
    }

    pub(super) fn check_frame_size(&self, bytes: u64) -> Result<(), Error> {
        let limit = Tail::max_frame_bytes(self.max_segment_bytes);
        if bytes > limit {
            return Err(Error::TooLarge { bytes, limit });
        }
        Ok(())
    }

    /// Does nothing if the next segment is long enough for the frame.
    pub(super) fn extend_next_segment(&mut self, frame_bytes: u64) -> Result<(), Error> {
        if frame_bytes <= Tail::max_frame_bytes(self.options.segment_bytes) {
            return Ok(());
        }
        let next = self.take_next_segment()?;
        if frame_bytes <= Tail::max_frame_bytes(next.file_bytes) {
            self.maintainer.put(next);
            return Ok(());
        }
        let file_bytes = offset_of(FIRST_FRAME_POSITION + frame_bytes).next_multiple_of(BLOCK as u64);
        self.resize_next_segment(next, file_bytes)
    }

    /// Changes the length of the next segment, and gives it back to maintenance.
    pub(super) fn resize_next_segment(
        &mut self,
        mut next: Preallocated,
        file_bytes: u64,
    ) -> Result<(), Error> {
        let Err(failure) = next.resize("allocate", file_bytes) else {
            self.maintainer.put(next);
            return Ok(());
        };
        if failure.is_transient() {
            if next.has_expected_length() {
                self.maintainer.put(next);
            } else {
                // The file has a length whose space is not reserved, so a new file replaces it.
                self.maintainer.recreate(next.id);
            }
        }
        Err(self.fail_for_next_segment(failure))
    }
}
