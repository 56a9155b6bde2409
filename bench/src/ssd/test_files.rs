//! The files for the ceilings. Each block says where it belongs and which write it is from, so that every read is
//! verified.

use std::fs::File;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use crate::load::job::store::wrong_data;
use crate::load::job::values::{Values, scramble};
use crate::measure::{AlignedBuffer, BLOCK, DirectIo, Error, Result};
use crate::runner::{Call, Caller};
use crate::ssd::aio::{Direction, Queue};

/// A block starts with its number and its version.
const HEADER_BYTES: usize = 16;
const ONE_BLOCK: Call = Call { kind: 0, keys: 1, latency: None };
/// Each writer has a file of its own, because writes to one file can wait for each other.
pub(crate) const WRITERS: usize = 4;
/// Writes are multiples of this size.
pub(crate) const CHUNK_BYTES: u64 = 1 << 20;

pub(crate) struct TestFiles {
    dir: PathBuf,
    files: Vec<TestFile>,
    /// The contents of every chunk, except for the headers of its blocks.
    contents: Vec<u8>,
    /// Blocks are numbered from here, so that those of removed files are never right.
    first_number: u64,
}

struct TestFile {
    file: File,
    /// The chunks that have been written at least once.
    filled_chunks: AtomicU64,
    /// All chunks that have been written. They go round the file, and a chunk's version is the number of its round.
    written_chunks: AtomicU64,
}

impl TestFiles {
    pub(crate) fn create(dir: &Path, direct_io: &DirectIo, seed: u64) -> Result<TestFiles> {
        let create = |number| {
            let file =
                File::create_new(dir.join(format!("file-{number}"))).map_err(Error::io("write in", dir))?;
            // With copy-on-write, btrfs would take new space for each overwrite.
            let _ = ioctl_getflags(&file).and_then(|flags| ioctl_setflags(&file, flags | IFlags::NOCOW));
            if direct_io.is_available() {
                DirectIo::enable(&file).map_err(Error::Wrong)?;
            }
            Ok(TestFile { file, filled_chunks: 0.into(), written_chunks: 0.into() })
        };
        let files = (0..WRITERS).map(create).collect::<Result<_>>()?;
        let mut contents = vec![0; CHUNK_BYTES as usize];
        Values { salt: seed }.fill(b"", 0, &mut contents);
        Ok(TestFiles { dir: dir.to_owned(), files, contents, first_number: scramble(seed) / 2 })
    }

    /// Callers that extend the files to at most `max_bytes` in all, but each by at least one chunk.
    pub(crate) fn fillers(&self, max_bytes: u64) -> impl Iterator<Item = impl Caller> {
        let max_chunks = (max_bytes / WRITERS as u64 / CHUNK_BYTES).max(1);
        (0..WRITERS).map(move |index| {
            let (own, mut buffer) = (&self.files[index], self.buffer(CHUNK_BYTES));
            move || {
                let chunk = own.filled_chunks.load(Ordering::Relaxed);
                if chunk == max_chunks {
                    return Ok(None);
                }
                self.write(index, chunk, 0, buffer.as_mut_slice())?;
                own.filled_chunks.store(chunk + 1, Ordering::Relaxed);
                own.written_chunks.store(chunk + 1, Ordering::Relaxed);
                self.sync(index)
            }
        })
    }

    /// Callers that overwrite the filled files in order, with a sync after each write. A write that would pass the end of
    /// a file is split.
    pub(crate) fn writers(&self, write_bytes: u64) -> impl Iterator<Item = impl Caller> {
        (0..WRITERS).map(move |index| {
            let (own, mut buffer) = (&self.files[index], self.buffer(write_bytes));
            move || {
                let (chunks, mut rest) = (own.filled_chunks.load(Ordering::Relaxed), buffer.as_mut_slice());
                while !rest.is_empty() {
                    let written = own.written_chunks.load(Ordering::Acquire);
                    let length = rest.len().min(((chunks - written % chunks) * CHUNK_BYTES) as usize);
                    let part;
                    (part, rest) = rest.split_at_mut(length);
                    self.write(index, written % chunks, written / chunks, part)?;
                    own.written_chunks.store(written + length as u64 / CHUNK_BYTES, Ordering::Release);
                }
                self.sync(index)
            }
        })
    }

    /// A caller that keeps `depth` requests at random offsets in flight. `bytes` divides a chunk. It verifies what it
    /// reads, and writes what a block already has.
    pub(super) fn random(
        &self,
        direction: Direction,
        bytes: u64,
        depth: usize,
        seed: u64,
    ) -> Result<Random<'_>> {
        let queue =
            Queue::new(depth, bytes as usize).map_err(Error::io("start asynchronous I/O in", &self.dir))?;
        let (requests, free) = (vec![(0, 0, 0, Instant::now()); depth], (0..depth).collect());
        Ok(Random { files: self, direction, queue, requests, free, random: scramble(seed) })
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.files.iter().map(|own| own.written_chunks.load(Ordering::Relaxed) * CHUNK_BYTES).sum()
    }

    fn buffer(&self, bytes: u64) -> AlignedBuffer {
        let mut buffer = AlignedBuffer::new(bytes as usize);
        for chunk in buffer.as_mut_slice().chunks_mut(self.contents.len()) {
            chunk.copy_from_slice(&self.contents);
        }
        buffer
    }

    fn block_number(&self, index: usize, offset: u64) -> u64 {
        self.first_number + offset / BLOCK as u64 * WRITERS as u64 + index as u64
    }

    fn set_headers(&self, index: usize, start: u64, version: u64, bytes: &mut [u8]) {
        for (block, offset) in bytes.chunks_mut(BLOCK).zip((start..).step_by(BLOCK)) {
            block[..8].copy_from_slice(&self.block_number(index, offset).to_le_bytes());
            block[8..HEADER_BYTES].copy_from_slice(&version.to_le_bytes());
        }
    }

    fn write(&self, index: usize, chunk: u64, version: u64, bytes: &mut [u8]) -> Result<()> {
        self.set_headers(index, chunk * CHUNK_BYTES, version, bytes);
        let written = self.files[index].file.write_all_at(bytes, chunk * CHUNK_BYTES);
        written.map_err(|error| Error::io("write in", &self.dir)(error))
    }

    fn sync(&self, index: usize) -> Result<Option<Call>> {
        let synced = self.files[index].file.sync_data();
        synced.map(|()| Some(ONE_BLOCK)).map_err(|error| Error::io("sync in", &self.dir)(error))
    }

    fn verify(&self, index: usize, start: u64, versions: RangeInclusive<u64>, bytes: &[u8]) -> Result<()> {
        for (block, offset) in bytes.chunks(BLOCK).zip((start..).step_by(BLOCK)) {
            let expected = &self.contents[(offset % CHUNK_BYTES) as usize..][..BLOCK];
            let word = |at: usize| u64::from_le_bytes(block.as_chunks().0[at]);
            let problem = match (word(0), word(1)) {
                (number, _) if number != self.block_number(index, offset) => "is another block",
                (_, version) if !versions.contains(&version) => "is from another write",
                _ if block[HEADER_BYTES..] != expected[HEADER_BYTES..] => "has other bytes than were written",
                _ => continue,
            };
            return Err(wrong_data(&format!("the block at byte {offset} of a test file {problem}")));
        }
        Ok(())
    }
}

impl TestFile {
    /// The version of the last complete write at `offset`.
    fn version_at(&self, offset: u64) -> u64 {
        let written = self.written_chunks.load(Ordering::Acquire);
        (written - 1 - offset / CHUNK_BYTES) / self.filled_chunks.load(Ordering::Relaxed)
    }
}

/// See [`TestFiles::random`].
pub(super) struct Random<'f> {
    files: &'f TestFiles,
    direction: Direction,
    queue: Queue,
    /// For each slot: the file, the offset, its version and the start of the request.
    requests: Vec<(usize, u64, u64, Instant)>,
    free: Vec<usize>,
    random: u64,
}

impl Random<'_> {
    fn failed(&self, error: std::io::Error) -> Error {
        Error::io(if self.direction == Direction::Read { "read in" } else { "write in" }, &self.files.dir)(
            error,
        )
    }
}

impl Caller for Random<'_> {
    fn call(&mut self) -> Result<Option<Call>> {
        while let Some(slot) = self.free.pop() {
            self.random = scramble(self.random.wrapping_add(1));
            let (index, buffer) = ((self.random >> 48) as usize % WRITERS, self.queue.buffer(slot));
            let (own, bytes) = (&self.files.files[index], buffer.len() as u64);
            let offset =
                self.random % (own.filled_chunks.load(Ordering::Relaxed) * CHUNK_BYTES / bytes) * bytes;
            let version = own.version_at(offset);
            if self.direction == Direction::Write {
                buffer
                    .copy_from_slice(&self.files.contents[(offset % CHUNK_BYTES) as usize..][..buffer.len()]);
                self.files.set_headers(index, offset, version, buffer);
            }
            self.requests[slot] = (index, offset, version, Instant::now());
            self.queue.submit(slot, self.direction, &own.file, offset).map_err(|error| self.failed(error))?;
        }
        self.drain()
    }

    fn drain(&mut self) -> Result<Option<Call>> {
        if self.free.len() == self.requests.len() {
            return Ok(None);
        }
        let slot = self.queue.wait().map_err(|error| self.failed(error))?;
        let (index, offset, oldest, started) = self.requests[slot];
        let latency = Some(started.elapsed());
        if self.direction == Direction::Read {
            // A writer may be replacing the chunk.
            let newest = self.files.files[index].version_at(offset) + 1;
            self.files.verify(index, offset, oldest..=newest, self.queue.buffer(slot))?;
        }
        self.free.push(slot);
        Ok(Some(Call { latency, ..ONE_BLOCK }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_finds_a_lost_overwrite() {
        let dir = tempfile::tempdir().unwrap();
        let files = TestFiles::create(dir.path(), &DirectIo::Unavailable(String::new()), 1).unwrap();
        for mut filler in files.fillers(0) {
            while filler.call().unwrap().is_some() {}
        }
        let path = dir.path().join("file-2");
        let old = std::fs::read(&path).unwrap();
        for mut writer in files.writers(2 * CHUNK_BYTES) {
            writer.call().unwrap();
        }
        let all = |direction| {
            let mut caller = files.random(direction, BLOCK as u64, 8, 1)?;
            (0..200).try_for_each(|_| caller.call().map(drop))
        };
        let read_all = || all(Direction::Read);
        all(Direction::Write).and_then(|()| read_all()).unwrap();
        std::fs::write(&path, old).unwrap();
        let error = read_all().unwrap_err().to_string();
        assert!(error.contains("stale or wrong data") && error.ends_with("is from another write"), "{error}");
    }
}
