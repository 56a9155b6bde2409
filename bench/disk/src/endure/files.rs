//! The test files of a load, and the data that is written to them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use base::files::DirectAccess;
use bench::measure::{AlignedBuffer, BLOCK, DirectIo, Error, Result};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use rustix::fs::{FallocateFlags, IFlags, fallocate, ioctl_getflags, ioctl_setflags};

use crate::endurance::Load;

/// A load has several files, because writes to one file can wait for each other.
pub(super) struct Files {
    pub(super) all: Vec<TestFile>,
    /// Whether they use direct I/O.
    pub(super) direct: bool,
}

pub(super) struct TestFile {
    pub(super) file: File,
    /// The size that it has once it is written.
    pub(super) bytes: u64,
}

impl Files {
    /// Divides `bytes` among empty files, in whole writes of `load`. The first files may get one write more.
    pub(super) fn create(
        dir: &Path,
        load: Load,
        count: u64,
        bytes: u64,
        direct_io: &DirectIo,
    ) -> Result<Files> {
        let writes = bytes / load.default_write_bytes();
        let mut files = Files { all: Vec::new(), direct: direct_io.is_available() };
        for number in 0..count {
            let path = dir.join(format!("{load:?}-{number}"));
            let file = File::create_new(path).map_err(Error::io("write in", dir))?;
            files.direct = files.direct && DirectIo::enable(&file).is_ok();
            let bytes = (writes - number).div_ceil(count) * load.default_write_bytes();
            files.all.push(TestFile { file, bytes });
        }
        Ok(files)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.all.iter().map(|file| file.bytes).sum()
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.all.iter().try_for_each(|one| one.file.sync_data())
    }
}

impl TestFile {
    /// Asks for large extents that are overwritten in place. A file system may support neither, and on btrfs a direct
    /// write into preallocated space is not safe.
    pub(super) fn preallocate(&self) {
        // With copy-on-write, btrfs frees an extent only when all of it has been overwritten.
        let _ =
            ioctl_getflags(&self.file).and_then(|flags| ioctl_setflags(&self.file, flags | IFlags::NOCOW));
        if DirectAccess::of(&self.file).allows_writes() {
            let _ = fallocate(&self.file, FallocateFlags::empty(), 0, self.bytes);
        }
    }

    pub(super) fn random_offset(&self, block_bytes: u64, random: &mut ChaCha8Rng) -> u64 {
        random.random_range(0..self.bytes / block_bytes) * block_bytes
    }
}

/// Random bytes for one writer. They are drawn beforehand, because a drive can be faster than the generator.
pub(super) struct Data {
    buffer: AlignedBuffer,
    write_bytes: usize,
    writes: u64,
}

impl Data {
    /// The writes take turns in a buffer of about `bytes`, in case the device compresses several of them together.
    pub(super) fn new(bytes: usize, write_bytes: usize) -> Result<Data> {
        let mut buffer = AlignedBuffer::new(bytes.next_multiple_of(write_bytes));
        let source = Path::new("/dev/urandom");
        File::open(source)
            .and_then(|mut file| file.read_exact(buffer.as_mut_slice()))
            .map_err(Error::io("read", source))?;
        Ok(Data { buffer, write_bytes, writes: 0 })
    }

    pub(super) fn next_write(&mut self) -> &[u8] {
        let buffer = self.buffer.as_mut_slice();
        let start = (self.writes * self.write_bytes as u64 % buffer.len() as u64) as usize;
        let bytes = &mut buffer[start..start + self.write_bytes];
        // No two blocks are equal, in case the device deduplicates.
        for block in bytes.chunks_mut(BLOCK) {
            block[..8].copy_from_slice(&self.writes.to_le_bytes());
        }
        self.writes += 1;
        bytes
    }
}
