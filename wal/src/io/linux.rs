//! The calls that only Linux has, and the properties of its file systems by their `statfs` magic number. `unix.rs` has the
//! same functions for other systems.

use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd as _};
use std::path::PathBuf;

use rustix::fs::{AtFlags, FallocateFlags, IFlags, OFlags, StatxFlags, fallocate, statx};
use rustix::io::{Errno, ReadWriteFlags, pwritev2, retry_on_intr};

use super::Overwriting;

/// The flag for I/O that bypasses the page cache, if there is one.
pub(super) const DIRECT: Option<OFlags> = Some(OFlags::DIRECT);

/// The flag that creates a file without a name, if there is one.
pub(super) const UNNAMED_FILE: Option<OFlags> = Some(OFlags::TMPFILE);

const EXT4: u64 = 0xef53;
const XFS: u64 = 0x5846_5342;
const F2FS: u64 = 0xf2f5_2010;
const NFS: u64 = 0x6969;
const BTRFS: u64 = 0x9123_683e;
const ZFS: u64 = 0x2fc1_2fc1;
const BCACHEFS: u64 = 0xca45_1a4e;
const TMPFS: u64 = 0x0102_1994;
const RAMFS: u64 = 0x8584_58f6;
const FUSE: u64 = 0x6573_5546;

/// File systems whose sources show that a write with `RWF_DSYNC` returns only when it is durable. ext2 and ext3 have the
/// number of ext4, and in memory there is nothing to flush. No others are trusted. FUSE passes the flag to a daemon that
/// may ignore it, and an overlay hides the file system below it.
const DURABLE_WRITES: [u64; 9] = [EXT4, XFS, F2FS, NFS, BTRFS, ZFS, BCACHEFS, TMPFS, RAMFS];

fn magic_of(file: impl AsFd) -> io::Result<u64> {
    // The kernel's type is signed on some architectures, and 32 bits wide on others.
    Ok(rustix::fs::fstatfs(file)?.f_type as u64 & 0xffff_ffff)
}

/// Whether a write with `RWF_DSYNC` is known to flush.
pub(super) fn has_durable_writes(file: &File) -> bool {
    magic_of(file).is_ok_and(|magic| DURABLE_WRITES.contains(&magic))
}

/// Whether a directory is known to keep its inode number while nothing has it open. On an overlay of several file systems,
/// on FAT and on FUSE, it may get a new one when the kernel has dropped it from its cache.
pub(super) fn has_persistent_inode_numbers(dir: &File) -> bool {
    matches!(magic_of(dir), Ok(EXT4 | XFS | F2FS | BTRFS | ZFS | BCACHEFS | TMPFS | RAMFS))
}

/// Whether any build of the log may have written the file through io_uring.
pub(super) fn allows_ring_writes(file: &File) -> bool {
    has_durable_writes(file)
}

/// Whether a write to a map of the file's existing blocks is known to need no space at that moment. On XFS it does after
/// `cp`, which shares the blocks with the copy.
pub(super) fn allows_mapped_writes(file: &File) -> bool {
    matches!(magic_of(file), Ok(EXT4 | TMPFS | RAMFS | FUSE))
}

/// On ext4 and XFS, `fallocate` first waits for the file's direct writes.
pub(super) fn await_direct_writes(file: &File) -> io::Result<()> {
    if !matches!(magic_of(file), Ok(EXT4 | XFS)) {
        return Ok(());
    }
    let modified = file.metadata()?.modified()?;
    // Only the wait matters, which comes before a failure for lack of space.
    let allocated = retry_on_intr(|| fallocate(file, FallocateFlags::KEEP_SIZE, 0, 1));
    let is_read_only = allocated == Err(Errno::BADF);
    if !is_read_only {
        // The contents are unchanged. Only the owner may set the time.
        let _ = file.set_modified(modified);
    }
    Ok(())
}

/// One durable write, which may be short.
pub(super) fn write_dsync(file: &File, offset: u64, bytes: &[u8]) -> io::Result<usize> {
    let bytes = [IoSlice::new(bytes)];
    Ok(retry_on_intr(|| pwritev2(file, &bytes, offset, ReadWriteFlags::DSYNC))?)
}

/// Reserves the space of the first `bytes` bytes.
pub(super) fn reserve(file: &File, bytes: u64) -> Result<(), Errno> {
    retry_on_intr(|| fallocate(file, FallocateFlags::empty(), 0, bytes))
}

/// Copies the blocks that the range shares with other files.
pub(super) fn unshare(file: &File, from: u64, bytes: u64) -> Result<(), Errno> {
    retry_on_intr(|| fallocate(file, FallocateFlags::UNSHARE_RANGE, from, bytes))
}

/// The number of the file's names. `fstat` would also read its times, after which each write must update them precisely.
pub(super) fn links(file: &File) -> Option<u64> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let found = statx(file, c"", flags, StatxFlags::NLINK).ok()?;
    Some(found.stx_nlink.into())
}

/// A path that leads through the descriptor, if `/proc` is mounted.
pub(super) fn path_of(file: &File) -> Option<PathBuf> {
    Some(format!("/proc/self/fd/{}", file.as_raw_fd()).into())
}

pub(super) fn is_in_memory(file: &File) -> bool {
    matches!(magic_of(file), Ok(TMPFS | RAMFS))
}

/// Turns off copy-on-write for an empty file, on file systems that allow it.
pub(super) fn disable_copy_on_write(file: &File) -> io::Result<()> {
    if magic_of(file)? == BTRFS {
        let flags = rustix::fs::ioctl_getflags(file)?;
        rustix::fs::ioctl_setflags(file, flags | IFlags::NOCOW)?;
    }
    Ok(())
}

/// How the file system overwrites a file that shares no blocks.
pub(super) fn overwriting(file: &File) -> io::Result<Overwriting> {
    let magic = magic_of(file)?;
    let nocow = magic == BTRFS && rustix::fs::ioctl_getflags(file)?.contains(IFlags::NOCOW);
    Ok(overwriting_on(magic, nocow))
}

fn overwriting_on(magic: u64, nocow: bool) -> Overwriting {
    match magic {
        ZFS | BCACHEFS => Overwriting::AlwaysElsewhere,
        BTRFS if !nocow => Overwriting::Elsewhere,
        _ => Overwriting::InPlace,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_copy_on_write_file_systems() {
        for magic in [0x2fc1_2fc1, 0xca45_1a4e] {
            assert_eq!(overwriting_on(magic, false), Overwriting::AlwaysElsewhere, "{magic:x}");
        }
        assert_eq!(overwriting_on(0x9123_683e, false), Overwriting::Elsewhere);
        assert_eq!(overwriting_on(0x9123_683e, true), Overwriting::InPlace);
        // ext4, xfs, tmpfs, overlayfs.
        for magic in [0xef53, 0x5846_5342, 0x0102_1994, 0x794c_7630] {
            assert_eq!(overwriting_on(magic, false), Overwriting::InPlace, "{magic:x}");
        }
    }
}
