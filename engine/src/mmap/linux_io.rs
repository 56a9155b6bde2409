//! The calls of Linux for the page cache that have no safe wrapper: reads through io_uring, and `sync_file_range`.

use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::{fmt, io};

use io_uring::{IoUring, opcode, types};
use memmap2::{MmapMut, MmapRaw};
use rustix::io::Errno;

/// The most reads in flight.
const RING_ENTRIES: u32 = 128;
/// The reads that one system call submits. The device works on them while the kernel prepares the next ones.
const SUBMITTED_READS: usize = 8;
/// A longer range takes several reads.
const MAX_READ_BYTES: u64 = 128 << 10;

/// Loads pages into the page cache by reading them. One system call submits many reads, and the device gets them
/// together, which takes less CPU time than a call for each.
pub(crate) struct ReadRing {
    ring: IoUring,
    /// All reads write to this buffer, and nothing reads it.
    discarded: MmapRaw,
}

impl fmt::Debug for ReadRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadRing").finish_non_exhaustive()
    }
}

impl ReadRing {
    /// Fails if io_uring is denied, or the kernel is older than 5.19.
    pub(crate) fn new() -> io::Result<ReadRing> {
        base::files::occupy_stdio();
        let ring = IoUring::builder().setup_coop_taskrun().setup_submit_all().build(RING_ENTRIES)?;
        let discarded = MmapMut::map_anon(MAX_READ_BYTES as usize)?.into();
        Ok(ReadRing { ring, discarded })
    }

    /// Reads the ranges, and waits for them. It ignores the result of each read. Returns the ring unless that has failed.
    pub(crate) fn read(mut self: Box<Self>, file: &File, ranges: &[Range<u64>]) -> Option<Box<ReadRing>> {
        let reads: Vec<_> = ranges.iter().flat_map(split).collect();
        for batch in reads.chunks(RING_ENTRIES as usize) {
            if self.read_batch(file, batch).is_err() {
                // Reads may still be in flight, so their buffer is never freed.
                std::mem::forget(self.discarded);
                return None;
            }
        }
        Some(self)
    }

    fn read_batch(&mut self, file: &File, reads: &[Range<u64>]) -> io::Result<()> {
        for (index, read) in reads.iter().enumerate() {
            if index > 0 && index.is_multiple_of(SUBMITTED_READS) {
                // After an error the entries stay queued, and the call below submits them or fails.
                let _ = self.ring.submit();
            }
            let bytes = (read.end - read.start).min(MAX_READ_BYTES) as u32;
            let entry = opcode::Read::new(types::Fd(file.as_raw_fd()), self.discarded.as_mut_ptr(), bytes)
                .offset(read.start)
                .build();
            // SAFETY: the read fits into the buffer, to which no reference exists. The buffer is freed only after all
            // completions have arrived: this function waits for them, and `read` leaks it after an error.
            unsafe { self.ring.submission().push(&entry) }.map_err(io::Error::other)?;
        }

        let mut in_flight = reads.len();
        while in_flight > 0 {
            match self.ring.submit_and_wait(in_flight) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => in_flight = in_flight.saturating_sub(self.ring.completion().count()),
            }
        }
        Ok(())
    }
}

/// The parts of a range that fit into the buffer.
fn split(range: &Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let starts = range.clone().step_by(MAX_READ_BYTES as usize);
    starts.map(|start| start..range.end.min(start + MAX_READ_BYTES))
}

/// `flags` are the `SYNC_FILE_RANGE_` constants of `libc`.
pub(crate) fn sync_file_range(
    file: &File,
    offset: u64,
    bytes: u64,
    flags: libc::c_uint,
) -> Result<(), Errno> {
    let offset = offset.try_into().map_err(|_| Errno::INVAL)?;
    let bytes = bytes.try_into().map_err(|_| Errno::INVAL)?;
    // SAFETY: the call takes no pointer.
    match unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, flags) } {
        0 => Ok(()),
        _ => Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO)),
    }
}
