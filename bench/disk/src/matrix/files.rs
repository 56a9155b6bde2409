//! The test files: one per extent state, for both buffered and direct I/O. They are separate because a direct write
//! must first invalidate cached pages of the same file.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use base::files::DirectAccess;
use rustix::fs::{FallocateFlags, fallocate};

use super::results::Extents;

/// The size of a file with written extents. Writes wrap around in it.
const WRITTEN_BYTES: u64 = 32 << 20;
/// The size of the other files, which are reset when used up.
const UNWRITTEN_BYTES: u64 = 128 << 20;
pub(super) const BYTES: u64 = 2 * WRITTEN_BYTES + 4 * UNWRITTEN_BYTES;

/// The minimum step in unwritten space, because file systems allocate blocks of this size.
const STRIDE: u64 = 4096;
const CHUNK_BYTES: usize = 1 << 20;

pub(super) struct TestFile {
    path: PathBuf,
    file: File,
    extents: Extents,
    bytes: u64,
    next: u64,
}

impl TestFile {
    /// Creates the file. Fails if the file system does not support this extent state.
    pub(super) fn create(dir: &Path, extents: Extents, direct: bool) -> Result<TestFile, String> {
        let path = dir.join(format!("{extents:?}-{}", if direct { "direct" } else { "cached" }));
        let bytes = if extents == Extents::Written { WRITTEN_BYTES } else { UNWRITTEN_BYTES };
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(&path);
        let file = file.map_err(|error| error.to_string())?;
        if direct && extents == Extents::Unwritten && !DirectAccess::of(&file).allows_writes() {
            return Err("direct writes into preallocated space are not safe on this file system".to_owned());
        }
        let mut test_file = TestFile { path, file, extents, bytes, next: 0 };
        let made = match extents {
            Extents::Written => test_file.fill(),
            Extents::Unwritten | Extents::Sparse => test_file.reset(),
        };
        made.map_err(|error| match extents {
            Extents::Unwritten => format!("fallocate: {error}"),
            Extents::Written | Extents::Sparse => error.to_string(),
        })?;
        Ok(test_file)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the offsets for the next `writes` writes. Resets the file if too little space is left.
    pub(super) fn offsets(&mut self, writes: usize, length: usize) -> io::Result<Vec<u64>> {
        let stride = match self.extents {
            Extents::Written => length as u64,
            Extents::Unwritten | Extents::Sparse => (length as u64).max(STRIDE),
        };
        self.next = self.next.next_multiple_of(stride);
        if self.next + stride * writes as u64 > self.bytes {
            if self.extents != Extents::Written {
                self.reset()?;
            }
            self.next = 0;
        }
        let first = self.next;
        self.next += stride * writes as u64;
        Ok((0..writes as u64).map(|number| first + number * stride).collect())
    }

    /// Writes nonzero data, which no file system can store as a hole.
    fn fill(&self) -> io::Result<()> {
        let chunk = pattern(CHUNK_BYTES);
        for offset in (0..self.bytes).step_by(CHUNK_BYTES) {
            self.file.write_all_at(&chunk, offset)?;
        }
        self.file.sync_all()
    }

    /// Restores the initial extent state and syncs, so that no file system work is left pending.
    fn reset(&mut self) -> io::Result<()> {
        if self.extents == Extents::Sparse {
            self.file.set_len(0)?;
            self.file.set_len(self.bytes)?;
        } else if fallocate(&self.file, FallocateFlags::ZERO_RANGE, 0, self.bytes).is_err() {
            // Not every file system can mark written extents as unwritten without freeing them.
            self.file.set_len(0)?;
            fallocate(&self.file, FallocateFlags::empty(), 0, self.bytes)?;
        }
        self.file.sync_all()
    }
}

/// Incompressible bytes.
pub(super) fn pattern(bytes: usize) -> Vec<u8> {
    let mut pattern = vec![0; bytes];
    scramble(&mut pattern, 1);
    pattern
}

/// Fills `bytes` with noise that differs for each `number`.
pub(crate) fn scramble(bytes: &mut [u8], number: u64) {
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    for chunk in bytes.chunks_mut(8) {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        chunk.copy_from_slice(&state.to_le_bytes()[..chunk.len()]);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn never_reuses_an_unwritten_block() {
        let dir = harness::test_support::memory_dir();
        for extents in [Extents::Unwritten, Extents::Sparse] {
            let mut test_file = TestFile::create(dir.path(), extents, true).unwrap();
            let mut blocks = BTreeSet::new();
            for (writes, length) in [(13, 512), (5, 4096), (3, 1 << 20), (4, 16 << 10)] {
                for offset in test_file.offsets(writes, length).unwrap() {
                    assert!(offset.is_multiple_of(length as u64));
                    for block in offset / STRIDE..(offset + length as u64).div_ceil(STRIDE) {
                        assert!(blocks.insert(block), "{extents:?}: block {block} twice");
                    }
                }
            }
        }
    }

    #[test]
    fn a_reset_sparse_file_has_no_blocks() {
        let dir = harness::test_support::memory_dir();
        let mut test_file = TestFile::create(dir.path(), Extents::Sparse, false).unwrap();
        let check_full_write = (UNWRITTEN_BYTES >> 20) as usize;
        let first = test_file.offsets(check_full_write, 1 << 20).unwrap();
        test_file.file.write_all_at(b"content", first[0]).unwrap();
        assert!(test_file.file.metadata().unwrap().blocks() > 0);
        assert_eq!(test_file.offsets(1, 4096).unwrap(), [0], "wraps around");
        assert_eq!(test_file.file.metadata().unwrap().blocks(), 0);
    }
}
