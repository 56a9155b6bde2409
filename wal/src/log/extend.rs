//! Extends the next segment for a batch that exceeds the configured segment length.
//!
//! The file is extended and synced before its header records the new length. A crash in between leaves a preallocated
//! file of an unexpected length, which the next open replaces.

use super::Wal;
use crate::error::Error;
use crate::maintenance::Preallocated;
use crate::segment::MAX_EXTENDED_BYTES;
use crate::segment::header::FIRST_FRAME_POSITION;
use crate::segment::sector::{BLOCK, offset_of};
use crate::tail::Tail;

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
