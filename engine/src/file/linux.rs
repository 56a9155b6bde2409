//! The file operations that only Linux has. `unix.rs` has the same functions for other systems.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{Advice, FallocateFlags, IFlags, Mode, OFlags};
use rustix::io::{Errno, retry_on_intr};

use crate::mmap::{ReadRing, sync_file_range};

/// The flag for I/O that bypasses the page cache, if there is one.
pub(super) const DIRECT: Option<OFlags> = Some(OFlags::DIRECT);
/// The flag that creates a file without a name in a directory, if there is one.
pub(super) const UNNAMED: Option<OFlags> = Some(OFlags::TMPFILE);

// The magic numbers of file systems. That of ext4 also stands for ext2 and ext3.
const EXT4: u32 = 0xef53;
const XFS: u32 = 0x5846_5342;
const BTRFS: u32 = 0x9123_683e;
const F2FS: u32 = 0xf2f5_2010;
const BCACHEFS: u32 = 0xca45_1a4e;
const ZFS: u32 = 0x2fc1_2fc1;
const TMPFS: u32 = 0x0102_1994;
const OVERLAY: u32 = 0x794c_7630;

/// The file systems whose maps show direct writes. An overlay passes both to a local file system.
const COHERENT: [u32; 8] = [EXT4, XFS, BTRFS, F2FS, BCACHEFS, ZFS, TMPFS, OVERLAY];

/// The magic number of the file's file system.
fn file_system(file: &File) -> Option<u32> {
    // The kernel's type is signed on some machines, and 32 bits wide on others.
    rustix::fs::fstatfs(file).ok().map(|found| found.f_type as u32)
}

pub(super) fn is_coherent(file: &File) -> bool {
    is_coherent_on(file_system(file))
}

pub(super) fn is_coherent_on(file_system: Option<u32>) -> bool {
    file_system.is_some_and(|magic| COHERENT.contains(&magic))
}

/// Disables copy-on-write for an empty file on btrfs. With copy-on-write, even an overwrite fails on a full disk.
pub(super) fn disable_copy_on_write(file: &File) -> io::Result<()> {
    if file_system(file) != Some(BTRFS) {
        return Ok(());
    }
    let flags = rustix::fs::ioctl_getflags(file)?;
    Ok(rustix::fs::ioctl_setflags(file, flags | IFlags::NOCOW)?)
}

/// Opens the same file without `O_DIRECT` if `file` is direct, and else with it. This needs `/proc`. The flags of `file`
/// cannot tell which it is, because another thread may be in [`with_other_caching`].
pub(super) fn reopen_with_other_caching(file: &File, is_direct: bool) -> io::Result<File> {
    let access = rustix::fs::fcntl_getfl(file)? & OFlags::RWMODE;
    let caching = if is_direct { OFlags::empty() } else { OFlags::DIRECT };
    let flags = access | caching | OFlags::CLOEXEC;
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    Ok(base::files::open_above_stdio(|| retry_on_intr(|| rustix::fs::open(&path, flags, Mode::empty())))?)
}

/// Runs `io` while a direct descriptor uses the page cache, or a buffered one bypasses it. That also holds for the I/O of
/// other threads meanwhile. Only one thread at a time may call it for a file.
pub(super) fn with_other_caching(file: &File, io: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
    let flags = rustix::fs::fcntl_getfl(file)?;
    rustix::fs::fcntl_setfl(file, flags ^ OFlags::DIRECT)?;
    let result = io(file);
    rustix::fs::fcntl_setfl(file, flags)?;
    result
}

pub(super) fn start_write_back(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    write_back(libc::SYNC_FILE_RANGE_WRITE, |flags| sync_file_range(file, offset, bytes, flags))
}

pub(super) fn finish_write_back(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    let waits = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    write_back(libc::SYNC_FILE_RANGE_WRITE | waits, |flags| sync_file_range(file, offset, bytes, flags))
}

/// Where the call is missing or denied, the next sync writes the pages. A failed write can have the same error numbers,
/// and no sync would report it again. A call without flags tells them apart, because it does not reach the file system.
/// That is not asked in advance, since a program may install a filter of system calls at any time.
fn write_back(flags: libc::c_uint, call: impl Fn(libc::c_uint) -> Result<(), Errno>) -> io::Result<()> {
    match retry_on_intr(|| call(flags)) {
        Err(errno @ (Errno::NOSYS | Errno::PERM | Errno::ACCESS | Errno::INVAL | Errno::OPNOTSUPP))
            if call(0) == Err(errno) =>
        {
            Ok(())
        }
        result => Ok(result?),
    }
}

/// Lengthens the file from `len` to `bytes`, and reserves the space if the file system can.
pub(super) fn grow(file: &File, len: u64, bytes: u64) -> io::Result<()> {
    match retry_on_intr(|| rustix::fs::fallocate(file, FallocateFlags::empty(), len, bytes - len)) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => file.set_len(bytes),
        result => Ok(result?),
    }
}

/// Each ring takes a descriptor. Further threads read without one.
const MAX_RINGS: usize = 4;

/// The rings of io_uring through which the threads of a process load pages of one file. A ring is set up when a thread
/// first needs it.
#[derive(Debug, Default)]
pub(super) struct ReadRings {
    rings: [Mutex<Option<Box<ReadRing>>>; MAX_RINGS],
    is_denied: AtomicBool,
}

impl ReadRings {
    /// See [`File::load_together`](super::File::load_together). `file` must use the page cache.
    pub(super) fn load(&self, file: &File, ranges: &[Range<u64>]) -> bool {
        if self.is_denied.load(Ordering::Relaxed) {
            return false;
        }
        let Some(mut idle) = self.rings.iter().find_map(|ring| ring.try_lock().ok()) else { return false };
        let Some(ring) = idle.take().or_else(|| self.set_up(file)) else { return false };
        *idle = ring.read(file, ranges);
        if idle.is_none() {
            self.is_denied.store(true, Ordering::Relaxed);
        }
        idle.is_some()
    }

    fn set_up(&self, file: &File) -> Option<Box<ReadRing>> {
        // Otherwise the kernel would read ahead of each range. The advice does not affect page faults.
        let ring = match rustix::fs::fadvise(file, 0, None, Advice::Random) {
            Ok(()) => ReadRing::new(),
            Err(error) => Err(error.into()),
        };
        if let Err(error) = &ring {
            let lacks_descriptor = matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE));
            self.is_denied.store(!lacks_descriptor, Ordering::Relaxed);
        }
        ring.ok().map(Box::new)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;
    use crate::limits::PAGE_BYTES;
    use crate::mmap::Map;

    #[test]
    fn a_failed_write_back_is_not_taken_for_a_missing_call() {
        for errno in [Errno::NOSYS, Errno::PERM, Errno::ACCESS, Errno::INVAL, Errno::OPNOTSUPP] {
            write_back(libc::SYNC_FILE_RANGE_WRITE, |_| Err(errno)).unwrap();
            let fails_to_write = |flags| if flags == 0 { Ok(()) } else { Err(errno) };
            let error = write_back(libc::SYNC_FILE_RANGE_WRITE, fails_to_write).unwrap_err();
            assert_eq!(Errno::from_io_error(&error), Some(errno));
        }
    }

    #[test]
    fn a_ring_loads_exactly_its_ranges() {
        const PAGE: u64 = PAGE_BYTES as u64;
        const PAGES: u64 = 1200;
        let file = tempfile::tempfile_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        file.write_all_at(&vec![7; PAGES as usize * PAGE_BYTES], 0).unwrap();
        file.sync_all().unwrap();
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        let map = Map::of_file(&file, PAGES * PAGE).unwrap();
        let cached =
            || Vec::from_iter((0..PAGES).filter(|page| map.is_cached(page * PAGE, PAGE_BYTES) == Some(true)));
        if ReadRing::new().is_err() || !cached().is_empty() || rustix::param::page_size() != PAGE_BYTES {
            return harness::test_size::skip("no io_uring, or single pages cannot be evicted");
        }

        // More ranges than the ring has entries, one that is longer than its buffer, and one beyond the file.
        let mut pages = Vec::from_iter((0..300).map(|step| 3 * step..3 * step + 1));
        pages.push(1000..1100);
        let expected: Vec<u64> = pages.iter().cloned().flatten().collect();
        pages.push(5000..5001);
        let ranges = Vec::from_iter(pages.iter().map(|pages| pages.start * PAGE..pages.end * PAGE));
        assert!(ReadRings::default().load(&file, &ranges));
        assert_eq!(cached(), expected);
    }
}
