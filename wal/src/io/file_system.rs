//! Properties of file systems, by their `statfs` magic number.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{IFlags, StatVfs};

use super::Overwriting;

const EXT4: u64 = 0xef53;
const XFS: u64 = 0x5846_5342;
const BTRFS: u64 = 0x9123_683e;
const ZFS: u64 = 0x2fc1_2fc1;
const BCACHEFS: u64 = 0xca45_1a4e;
const TMPFS: u64 = 0x0102_1994;
const RAMFS: u64 = 0x8584_58f6;

/// File systems whose sources show that a write with `RWF_DSYNC` returns only when it is durable: ext2 to ext4, XFS,
/// F2FS, NFS and those above (in memory there is nothing to flush). No others are trusted. FUSE passes the flag to a
/// daemon that may ignore it, and an overlay hides the file system below it.
const DURABLE_WRITES: [u64; 9] = [EXT4, XFS, 0xf2f5_2010, 0x6969, BTRFS, ZFS, BCACHEFS, TMPFS, RAMFS];

fn magic_of(file: impl AsFd) -> io::Result<u64> {
    // The kernel's type is signed on some architectures, and 32 bits wide on others.
    Ok(rustix::fs::fstatfs(file)?.f_type as u64 & 0xffff_ffff)
}

/// Whether a write with `RWF_DSYNC` is known to flush.
pub(super) fn has_durable_writes(file: impl AsFd) -> bool {
    magic_of(file).is_ok_and(|magic| DURABLE_WRITES.contains(&magic))
}

/// Whether `fallocate` first waits for the file's direct writes.
pub(super) fn fallocate_awaits_writes(file: impl AsFd) -> bool {
    matches!(magic_of(file), Ok(EXT4 | XFS))
}

pub(super) fn is_in_memory(file: impl AsFd) -> bool {
    matches!(magic_of(file), Ok(TMPFS | RAMFS))
}

/// Turns off copy-on-write for an empty file, on file systems that allow it.
pub(super) fn disable_copy_on_write(file: &OwnedFd) -> io::Result<()> {
    if magic_of(file)? == BTRFS {
        let flags = rustix::fs::ioctl_getflags(file)?;
        rustix::fs::ioctl_setflags(file, flags | IFlags::NOCOW)?;
    }
    Ok(())
}

/// How the file system overwrites a file that shares no blocks.
pub(super) fn overwriting(file: &OwnedFd) -> io::Result<Overwriting> {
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

/// Whether fewer than `bytes` are available. A file system without a size limit reports zero blocks.
pub(super) fn is_too_full(space: &StatVfs, bytes: u64) -> bool {
    space.f_blocks > 0 && space.f_bavail.saturating_mul(space.f_frsize) < bytes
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

    /// Unlimited tmpfs, ramfs and many network file systems report zero blocks.
    #[test]
    fn a_file_system_with_zero_blocks_is_not_full() {
        let space = |blocks, free| StatVfs {
            f_bsize: 4096,
            f_frsize: 4096,
            f_blocks: blocks,
            f_bfree: free,
            f_bavail: free,
            f_files: 0,
            f_ffree: 0,
            f_favail: 0,
            f_fsid: 0,
            f_flag: rustix::fs::StatVfsMountFlags::empty(),
            f_namemax: 255,
        };
        assert!(!is_too_full(&space(0, 0), u64::MAX));
        assert!(is_too_full(&space(1000, 0), 1) && is_too_full(&space(1000, 10), 40_961));
        assert!(!is_too_full(&space(1000, 10), 40_960));
    }
}
