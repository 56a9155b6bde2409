//! The rules of direct I/O on a file's file system, for the log, the database and the disk tools.
//!
//! # btrfs gets no direct writes
//!
//! btrfs splits a direct write that has more than 256 scattered pages, or a page that is not mapped at that moment. In
//! preallocated space, the next sync then logs each part as a whole extent, and after a power cut the *file system*
//! cannot be mounted (seen on Linux 6.18 and 7.3). The kernel may unmap a page at any time, so short writes would only
//! make that rare. Writes through the page cache do not have the fault.
//!
//! # A direct read must reach the device
//!
//! btrfs answers a direct read from the page cache, without an error, if a page of the buffer is not mapped writable, or
//! if the read is not aligned to its sectors. Such a read would not show that the device has lost a write.

use std::fs::File;
use std::hint::black_box;
use std::io;
use std::os::unix::fs::FileExt as _;

/// The alignment of the callers' offsets, lengths and buffers. No system has smaller pages.
const PAGE_BYTES: usize = 4096;

/// How a file may be used with `O_DIRECT`.
#[derive(Clone, Copy, Debug)]
pub struct DirectAccess {
    /// The alignment that direct I/O needs: a multiple of [`PAGE_BYTES`].
    block_bytes: usize,
    is_btrfs: bool,
    is_supported: Option<bool>,
}

/// For a file of which nothing is known.
impl Default for DirectAccess {
    fn default() -> DirectAccess {
        DirectAccess { block_bytes: PAGE_BYTES, is_btrfs: false, is_supported: None }
    }
}

impl DirectAccess {
    /// Asks the file system. A trial could not tell, because it may be aligned by chance.
    #[cfg(target_os = "linux")]
    pub fn of(file: &File) -> DirectAccess {
        use rustix::fs::{AtFlags, StatxFlags, fstatfs, statx};

        const BTRFS: u32 = 0x9123_683e;
        const OVERLAY: u32 = 0x794c_7630;

        // An overlay has the figures of its upper file system, and btrfs counts no inodes.
        let btrfs = fstatfs(file).ok().filter(|found| match found.f_type as u32 {
            BTRFS => true,
            OVERLAY => found.f_files == 0,
            _ => false,
        });
        let reported = statx(file, c"", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::DIOALIGN)
            .ok()
            .filter(|found| StatxFlags::from_bits_retain(found.stx_mask).contains(StatxFlags::DIOALIGN))
            .map(|found| found.stx_dio_offset_align.max(found.stx_dio_mem_align) as usize);
        let sector_bytes = btrfs.map_or(0, |found| found.f_bsize as usize);
        DirectAccess {
            block_bytes: sector_bytes.max(reported.unwrap_or(0)).max(1).next_multiple_of(PAGE_BYTES),
            is_btrfs: btrfs.is_some(),
            is_supported: reported.map(|alignment| alignment > 0),
        }
    }

    /// Other systems get no direct I/O.
    #[cfg(not(target_os = "linux"))]
    pub fn of(_: &File) -> DirectAccess {
        DirectAccess::default()
    }

    /// Whether the file has direct I/O. Kernels before 6.1, and some file systems, do not say.
    pub fn is_supported(self) -> Option<bool> {
        self.is_supported
    }

    /// Whether any page may be written directly, also into preallocated space.
    pub fn allows_writes(self) -> bool {
        !self.is_btrfs && self.block_bytes == PAGE_BYTES
    }

    /// One read, which may be short. If `file` is direct and the arguments are aligned to pages, it reaches the device.
    pub fn read_at(self, file: &File, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        if self.block_bytes == PAGE_BYTES {
            return read_into_mapped_pages(file, offset, into);
        }
        let skipped = (offset % self.block_bytes as u64) as usize;
        let bytes = (skipped + into.len()).next_multiple_of(self.block_bytes);
        let mut memory = vec![0; bytes + self.block_bytes];
        let start = memory.as_ptr().addr().next_multiple_of(self.block_bytes) - memory.as_ptr().addr();
        let blocks = &mut memory[start..][..bytes];
        let read = read_into_mapped_pages(file, offset - skipped as u64, blocks)?;
        let wanted = read.saturating_sub(skipped).min(into.len());
        into[..wanted].copy_from_slice(&blocks[skipped..][..wanted]);
        Ok(wanted)
    }

    /// Like [`DirectAccess::read_at`], but the file must have all the bytes.
    pub fn read_exact_at(self, file: &File, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let mut filled = 0;
        while filled < into.len() {
            match self.read_at(file, offset + filled as u64, &mut into[filled..]) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => filled += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Also a buffer that was used before needs the writes: a fork or swapping may have changed its mapping.
fn read_into_mapped_pages(file: &File, offset: u64, into: &mut [u8]) -> io::Result<usize> {
    for byte in into.iter_mut().step_by(PAGE_BYTES) {
        *byte = black_box(0);
    }
    file.read_at(into, offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_any_pages_of_a_file_with_large_blocks() {
        let contents = Vec::from_iter((0..21 * PAGE_BYTES).map(|at| (at % 251) as u8));
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&contents, 0).unwrap();
        for block_bytes in [PAGE_BYTES, 16 << 10, 64 << 10] {
            let access = DirectAccess { block_bytes, ..DirectAccess::default() };
            assert_eq!(access.allows_writes(), block_bytes == PAGE_BYTES);
            for (first, pages) in [(0, 1), (1, 1), (3, 2), (15, 6), (20, 1), (0, 21)] {
                let mut found = vec![7; pages * PAGE_BYTES];
                access.read_exact_at(&file, (first * PAGE_BYTES) as u64, &mut found).unwrap();
                assert!(found == contents[first * PAGE_BYTES..][..found.len()], "{block_bytes} {first}");
            }
            for (first, expected) in [(20, PAGE_BYTES), (21, 0), (22, 0)] {
                let read = access.read_at(&file, (first * PAGE_BYTES) as u64, &mut [0; 2 * PAGE_BYTES]);
                assert_eq!(read.unwrap(), expected);
            }
        }
    }
}
