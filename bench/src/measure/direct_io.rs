//! The test of direct I/O, for every command that measures with it.
//!
//! A file system can accept `O_DIRECT` and use its cache anyway, as ext4 does with `data=journal`. So the kernel is asked
//! with `statx`, as the engine does, and test reads are compared with the counters of the device.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rustix::fs::{AtFlags, OFlags, StatxFlags, fcntl_getfl, fcntl_setfl, fstatfs, statx};

use super::disks::DeviceCounter;
use super::storage::Storage;
use crate::error::{Error, Result};

const PROBE_BYTES: usize = 16 * BLOCK;
const PROBE_READS: usize = 4;
/// The `statfs` magic number of ZFS.
const ZFS: u64 = 0x2fc1_2fc1;
const REJECTED: &str = "the file system rejects O_DIRECT";
const IGNORED: &str = "the file system ignores O_DIRECT, and uses its cache";

/// Whether I/O with `O_DIRECT` reaches the device. The reasons are clauses without a full stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirectIo {
    /// The device has counted the test reads.
    Verified,
    /// The file system accepts direct I/O, but a lower layer may have a cache.
    Unverified(String),
    /// The file system rejects or ignores `O_DIRECT`.
    Unavailable(String),
}

impl DirectIo {
    /// Writes, reads and removes a file of 64 KiB in `dir`, which is a work directory.
    pub fn probe(dir: &Path) -> Result<DirectIo> {
        let path = dir.join("direct-io");
        let file = File::create_new(&path).map_err(Error::io("write in", dir))?;
        let found = match DirectIo::enable(&file) {
            Ok(()) => DirectIo::read_back(dir, &file),
            Err(reason) => Ok(DirectIo::Unavailable(reason)),
        };
        drop(file);
        let removed = fs::remove_file(&path);
        match found {
            // Some file systems reject O_DIRECT only at the first write.
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                Ok(DirectIo::Unavailable(REJECTED.into()))
            }
            found => found.and_then(|found| removed.map(|()| found)).map_err(Error::io("write in", dir)),
        }
    }

    /// Switches an open file to direct I/O of whole [`BLOCK`]s, or says why the file system has none. It does no I/O.
    pub fn enable(file: &File) -> Result<(), String> {
        match reported_alignments(file) {
            Some([0, _] | [_, 0]) => return Err(IGNORED.to_owned()),
            Some(alignments) if !alignments.iter().all(|bytes| BLOCK.is_multiple_of(*bytes as usize)) => {
                let bytes = alignments[0].max(alignments[1]);
                return Err(format!("O_DIRECT needs blocks of {bytes} bytes here"));
            }
            // Versions of ZFS that do not report an alignment may accept the flag without any effect.
            None if fstatfs(file).is_ok_and(|found| found.f_type as u64 == ZFS) => {
                return Err(IGNORED.to_owned());
            }
            _ => {}
        }
        let enabled = fcntl_getfl(file).and_then(|flags| fcntl_setfl(file, flags | OFlags::DIRECT));
        enabled.map_err(|_| REJECTED.to_owned())
    }

    /// Whether files should be switched to direct I/O.
    pub fn is_available(&self) -> bool {
        !matches!(self, DirectIo::Unavailable(_))
    }

    fn read_back(dir: &Path, file: &File) -> io::Result<DirectIo> {
        let mut buffer = AlignedBuffer::new(PROBE_BYTES);
        // A layer may store zeros without a block.
        ChaCha8Rng::seed_from_u64(0).fill(buffer.as_mut_slice());
        file.write_all_at(buffer.as_slice(), 0)?;
        let counter = DeviceCounter::start(dir);
        for _ in 0..PROBE_READS {
            file.read_exact_at(buffer.as_mut_slice(), 0)?;
        }
        let were_cached = counter.were_reads_cached((PROBE_READS * PROBE_BYTES) as u64);
        Ok(match (were_cached, Storage::of(dir).buffering) {
            (Some(true), _) => {
                DirectIo::Unavailable("reads with O_DIRECT do not reach the device".to_owned())
            }
            (_, Some(reason)) => DirectIo::Unverified(reason),
            (None, None) => DirectIo::Unverified("no block device counts the reads".to_owned()),
            (Some(false), None) => DirectIo::Verified,
        })
    }
}

/// Those of memory and of offsets. Kernels before 6.1, and some file systems, do not report them.
fn reported_alignments(file: &File) -> Option<[u32; 2]> {
    let reported = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
    let is_known = StatxFlags::from_bits_retain(reported.stx_mask).contains(StatxFlags::DIOALIGN);
    is_known.then_some([reported.stx_dio_mem_align, reported.stx_dio_offset_align])
}

/// The alignment of buffers and the size of a probe write, in bytes.
pub const BLOCK: usize = 4096;

/// A zeroed buffer that starts at a multiple of [`BLOCK`].
pub struct AlignedBuffer {
    memory: Box<[u8]>,
    start: usize,
    length: usize,
}

impl AlignedBuffer {
    /// Allocates `length` bytes.
    pub fn new(length: usize) -> AlignedBuffer {
        let mut memory = vec![0; length + BLOCK].into_boxed_slice();
        // On btrfs, the page cache answers a direct read into pages that were never written.
        std::hint::black_box(&mut memory).fill(0);
        let start = memory.as_ptr().align_offset(BLOCK);
        assert!(start < BLOCK, "bytes can be aligned to a block");
        AlignedBuffer { memory, start, length }
    }

    /// The contents.
    pub fn as_slice(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.length]
    }

    /// The contents, mutable.
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..self.start + self.length]
    }
}
