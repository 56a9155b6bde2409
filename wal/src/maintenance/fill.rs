//! Writes zeros into segment files.

use std::io;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use mutants::fault;

use super::failure::{Failure, SYNC, step};
use super::state::AllocatorState;
use crate::io::{AlignedBuffer, File};
use crate::options::SMALL_SEGMENT_BYTES;
use crate::segment::sector::BLOCK;

/// The size of the writes that fill a new file. An append waits for at most one of them.
pub(super) const FILL_BYTES: usize = 256 << 10;
/// Filling is ahead of the appends if it has written more than they have, by one part in this many.
const LEAD_DIVISOR: u64 = 4;
/// While filling is ahead of the appends, its pauses are at least this many times as long.
const SLOWDOWN_WHILE_AHEAD: u32 = 8;
/// While filling is ahead of the appends, it takes at most one part in this many of a slow disk's time.
const DISK_TIME_DIVISOR: u32 = 16;
/// Bounds the pause for that, which an append or a close may have to wait for.
const MAX_SLOW_DISK_PAUSE: Duration = Duration::from_millis(250);

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Fills a new file with zeros. While it is well ahead of the appends it goes slowly, to leave the device to the clients
/// of a member that has just started; `pace`, in bytes a second, applies when the appends catch up.
pub(super) fn fill_with_zeros(
    path: &Path,
    file: &mut dyn File,
    file_bytes: u64,
    pace: u64,
    state: &AllocatorState,
) -> Result<(), Failure> {
    // While segments still grow there is no pause, because the appends would soon wait.
    let is_short = file_bytes < state.max_bytes() || file_bytes <= SMALL_SEGMENT_BYTES;
    let is_paced = pace > 0 && !is_short;
    let zeros = AlignedBuffer::new(FILL_BYTES.min(file_bytes as usize));
    let mut filled = 0;
    let mut last_used = state.used_bytes();
    while filled < file_bytes {
        let began = Instant::now();
        let bytes = (file_bytes - filled).min(zeros.len() as u64) as usize;
        check_written("fill", path, file.write(filled, &zeros.as_ref()[..bytes]), bytes)?;
        filled += bytes as u64;
        if state.is_stopped() {
            let source = io::Error::new(io::ErrorKind::Interrupted, "the log is being closed");
            return Err(Failure::new("fill", path, source));
        }

        // If an append is waiting and the space is reserved, the rest stays unwritten. It reads as zeros too, and each
        // first write there costs about 50 us more, whereas filling it would take 0.1 s. After a full disk, rejected
        // writes wait for this segment too, and so does an erasure.
        let is_awaited = state.is_awaited() || state.is_out_of_space() || state.is_erasing();
        // The part that compressed frames are not expected to reach stays unwritten too.
        let is_enough = filled + state.unused_bytes() >= file_bytes;
        if (is_awaited || is_enough) && file.takes_space() {
            break;
        }

        if is_paced && !is_awaited && !state.is_unpaced() {
            // Zeros in the page cache would reach the device in one burst.
            if !file.is_direct() {
                step(SYNC, path, file.sync())?;
            }
            let used = state.used_bytes();
            let has_appends = used != last_used;
            last_used = used;
            let contended = has_appends.then(|| began.elapsed());
            thread::sleep(fill_pause(pace, filled, used, contended));
        }
    }
    Ok(())
}

/// The pause after a write of zeros. `used` is the bytes used of the current segment. `contended` is the time of the
/// write, if appends are arriving.
fn fill_pause(pace: u64, filled: u64, used: u64, contended: Option<Duration>) -> Duration {
    let at_full_pace = Duration::from_nanos(FILL_BYTES as u64 * NANOS_PER_SECOND / pace);
    let is_ahead = filled >= used + used / LEAD_DIVISOR;
    if !is_ahead {
        return at_full_pace;
    }
    let for_appends = (contended.unwrap_or_default() * (DISK_TIME_DIVISOR - 1)).min(MAX_SLOW_DISK_PAUSE);
    for_appends.max(SLOWDOWN_WHILE_AHEAD * at_full_pace)
}

/// Durably zeroes the first block of a spare, so that it no longer has its old segment's header.
pub(super) fn clear_header(path: &Path, file: &mut dyn File) -> Result<(), Failure> {
    fault!(WalFault::KeepsOldHeader, return Ok(()));
    let zeros = AlignedBuffer::new(BLOCK);
    check_written("write", path, file.write_durable(0, zeros.as_ref()), BLOCK)
}

/// Durably zeroes all of a spare, without pauses.
pub(super) fn clear_file(path: &Path, file: &mut dyn File, file_bytes: u64) -> Result<(), Failure> {
    let zeros = AlignedBuffer::new(FILL_BYTES);
    for offset in (0..file_bytes).step_by(FILL_BYTES) {
        let bytes = (file_bytes - offset).min(FILL_BYTES as u64) as usize;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filling_is_slow_while_it_is_ahead() {
        let millis = Duration::from_millis;
        for (filled, used, contended, pause) in [
            (0, 0, None, 16),
            (50, 40, Some(1), 16),
            (50, 40, Some(10), 150),
            (50, 40, Some(900), 250),
            (40, 40, Some(10), 2),
        ] {
            assert_eq!(
                fill_pause(500 * FILL_BYTES as u64, filled, used, contended.map(millis)),
                millis(pause)
            );
        }
    }
}
