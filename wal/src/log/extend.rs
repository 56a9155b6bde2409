//! Extends the next segment for a batch that exceeds the configured segment length.
//!
//! The file is extended and synced before its header records the new length. A crash in between leaves a preallocated
//! file of an unexpected length, which the next open replaces.

use super::{Wal, fatal, no_segment};
use crate::error::Error;
use crate::maintenance::{Failure, Preallocated};
use crate::poison::Poison;
use crate::segment::MAX_EXTENDED_BYTES;
use crate::segment::sector::{BLOCK, LANE, offset_of};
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
        self.check_idle()?;
        if self.tail_headroom() >= bytes {
            return Ok(());
        }
        self.check_frame_size(bytes)?;
        self.extend_next_segment(bytes)?;
        self.await_segment()
    }

    pub(super) fn check_frame_size(&self, bytes: u64) -> Result<(), Error> {
        let limit = Tail::max_frame_bytes(self.max_segment_bytes);
        if bytes > limit { Err(Error::TooLarge { bytes, limit }) } else { Ok(()) }
    }

    /// Does nothing if the next segment is long enough for the frame.
    pub(super) fn extend_next_segment(&mut self, frame_bytes: u64) -> Result<(), Error> {
        if frame_bytes <= Tail::max_frame_bytes(self.options.segment_bytes) {
            return Ok(());
        }
        let next = self.take_segment(self.tail.id + 1)?;
        if frame_bytes <= Tail::max_frame_bytes(next.file_bytes) {
            self.maintainer.put(next);
            return Ok(());
        }
        self.resize_next_segment(next, offset_of(LANE as u64 + frame_bytes).next_multiple_of(BLOCK as u64))
    }

    /// Changes the length of the next segment, and gives it back to maintenance.
    pub(super) fn resize_next_segment(
        &mut self,
        mut next: Preallocated,
        file_bytes: u64,
    ) -> Result<(), Error> {
        let file = next.file.as_mut().expect("a taken segment is open");
        let allocated = file.allocate(file_bytes).map_err(|source| ("allocate", source));
        let extended = allocated.and_then(|()| file.sync().map_err(|source| ("sync", source)));
        let Err((operation, source)) = extended else {
            self.maintainer.put(Preallocated { file_bytes, ..next });
            return Ok(());
        };
        let failure = Failure { operation, path: next.path.clone(), source };
        if !failure.is_transient() {
            let error = fatal(failure);
            self.failed = Some(Poison::of(&error));
            return Err(error);
        }
        if file.length().is_ok_and(|length| length == next.file_bytes) {
            self.maintainer.put(next);
        } else {
            // The file has a length whose space is not reserved, so a new file replaces it.
            self.maintainer.release([next.id]);
            self.maintainer.request(next.id);
        }
        Err(no_segment(failure))
    }
}
