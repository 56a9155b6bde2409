//! Writes zeros into segment files.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{io, thread};

use base::mutants::fault;
use base::thresholds::crossed;

use super::failure::{Failure, SYNC, step};
use super::fill_pacer::{FillPacer, Urgency, fill_bytes};
use super::state::AllocatorState;
use crate::io::{AlignedBuffer, File};
use crate::options::SMALL_SEGMENT_BYTES;
use crate::segment::sector::BLOCK;
use crate::thresholds::FILL_BLOCKS;

/// A longer pause checks this often whether it must end.
const PAUSE_STEP: Duration = Duration::from_millis(20);

/// A new file that is filled with zeros.
pub(super) struct NewFile<'a> {
    pub(super) path: &'a Path,
    pub(super) file: &'a mut dyn File,
    pub(super) file_bytes: u64,
    pub(super) state: &'a AllocatorState,
    pub(super) clock: fn() -> Instant,
}

impl NewFile<'_> {
    /// While filling is well ahead of the appends it goes slowly, to leave the device to the clients. `pace`, in bytes
    /// a second, applies when the appends catch up. The caller must sync the last zeros.
    pub(super) fn fill_with_zeros(&mut self, pace: u64) -> Result<(), Failure> {
        // While segments still grow there is no pause, because the appends would soon wait.
        let is_short = self.file_bytes < self.state.max_bytes() || self.file_bytes <= SMALL_SEGMENT_BYTES;
        let is_paced = pace > 0 && !is_short;
        let mut pacer = is_paced.then(|| FillPacer::new(pace, self.state.used_bytes()));
        let zeros = AlignedBuffer::new(fill_bytes().min(self.file_bytes as usize));
        let mut filled = 0;
        while filled < self.file_bytes {
            let max_bytes = match &pacer {
                Some(pacer) if !self.is_awaited() => pacer.write_bytes(self.urgency(filled)),
                Some(_) | None => fill_bytes() as u64,
            };
            let bytes = max_bytes.min(self.file_bytes - filled);
            if filled > 0 {
                crossed!(FILL_BLOCKS, filled += BLOCK as u64);
            }
            let time = self.write(filled, &zeros.as_ref()[..bytes as usize])?;
            filled += bytes;

            // If a caller waits for this segment and its space is reserved, filling stops early. Unwritten extents read
            // as zeros too, but the first write to each costs a journal commit: about 50 us on a fast disk.
            let is_awaited = self.is_awaited();
            let has_timed_out = pacer.as_ref().is_some_and(FillPacer::has_timed_out);
            // The part that compressed frames are not expected to reach stays unwritten too.
            let is_enough = filled + self.state.unused_bytes() >= self.file_bytes;
            if (is_awaited || has_timed_out || is_enough) && self.file.takes_space() {
                break;
            }

            if !is_awaited && let Some(pacer) = &mut pacer {
                pacer.record_write(bytes, time);
                self.sync_if_due(pacer, filled)?;
                self.pause(pacer, bytes, filled);
            }
        }
        Ok(())
    }

    /// After a full disk, rejected writes wait for this segment as an append does, and so does an erasure.
    fn is_awaited(&self) -> bool {
        self.state.is_awaited() || self.state.is_out_of_space() || self.state.is_erasing()
    }

    fn urgency(&self, filled: u64) -> Urgency {
        if self.state.is_unpaced() {
            return Urgency::Unpaced;
        }
        Urgency::of_progress(filled, self.state.used_bytes())
    }

    /// Returns the time that the write took.
    fn write(&mut self, offset: u64, zeros: &[u8]) -> Result<Duration, Failure> {
        let began = (self.clock)();
        check_written("fill", self.path, self.file.write(offset, zeros), zeros.len())?;
        if self.state.is_stopped() {
            let source = io::Error::new(io::ErrorKind::Interrupted, "the log is being closed");
            return Err(Failure::new("fill", self.path, source));
        }
        Ok((self.clock)().saturating_duration_since(began))
    }

    fn sync_if_due(&mut self, pacer: &mut FillPacer, filled: u64) -> Result<(), Failure> {
        let urgency = self.urgency(filled);
        // Zeros in the page cache would reach the device in one burst.
        let must_avoid_burst = urgency != Urgency::Unpaced && !self.file.is_direct();
        if !pacer.is_batch_full(urgency) && !must_avoid_burst {
            return Ok(());
        }
        let began = (self.clock)();
        step(SYNC, self.path, self.file.sync())?;
        let now = (self.clock)();
        pacer.record_sync(urgency, now.saturating_duration_since(began));
        pacer.record_appends(self.state.used_bytes(), now);
        Ok(())
    }

    /// Sleeps after a write of `bytes`, until the time is over or the zeros are needed sooner.
    fn pause(&self, pacer: &mut FillPacer, bytes: u64, filled: u64) {
        let urgency = self.urgency(filled);
        let mut left = pacer.pause(urgency, bytes, (self.clock)());
        while !left.is_zero() {
            let time = left.min(PAUSE_STEP);
            thread::sleep(time);
            left -= time;
            if self.urgency(filled) != urgency || self.is_awaited() || self.state.is_stopped() {
                return;
            }
        }
    }
}

/// Durably zeroes the first block of a spare, so that it no longer has its old segment's header.
pub(super) fn clear_header(path: &Path, file: &mut dyn File) -> Result<(), Failure> {
    fault!(WalFault::KeepsOldHeader, return Ok(()));
    let zeros = AlignedBuffer::new(BLOCK);
    check_written("write", path, file.write_durable(0, zeros.as_ref()), BLOCK)
}

/// Durably zeroes all of a spare, without pauses.
pub(super) fn clear_file(path: &Path, file: &mut dyn File, file_bytes: u64) -> Result<(), Failure> {
    let zeros = AlignedBuffer::new(fill_bytes());
    for offset in (0..file_bytes).step_by(fill_bytes()) {
        let bytes = (file_bytes - offset).min(fill_bytes() as u64) as usize;
        check_written("write", path, file.write(offset, &zeros.as_ref()[..bytes]), bytes)?;
    }
    step(SYNC, path, file.sync())
}

/// Turns a short write into a failure.
fn check_written(
    operation: &'static str,
    path: &Path,
    result: io::Result<usize>,
    bytes: usize,
) -> Result<(), Failure> {
    let written = step(operation, path, result)?;
    if written == bytes {
        return Ok(());
    }
    let source = io::Error::new(io::ErrorKind::WriteZero, format!("{written} of {bytes} bytes were written"));
    Err(Failure::new(operation, path, source))
}
