//! The files for large writes and for reads without the engine. Each block says where it belongs and which write it is
//! from, so that every read is verified.

use std::fs::File;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use crate::measure::{AlignedBuffer, BLOCK, DirectIo, Error, Result};
use crate::ssd::callers::{Caller, timed};
use crate::ssd::values::{HEADER_BYTES, Values, header, scramble, set_header, wrong_data};

/// Each writer has a file of its own, because writes to one file can wait for each other.
pub(crate) const WRITERS: usize = 4;
/// Writes are multiples of this size.
pub(crate) const CHUNK_BYTES: u64 = 1 << 20;

pub(crate) struct TestFiles<'a> {
    dir: &'a Path,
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

impl<'a> TestFiles<'a> {
    pub(crate) fn create(dir: &'a Path, direct_io: &DirectIo) -> Result<TestFiles<'a>> {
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
        Values::new(CHUNK_BYTES).fill(0, 0, &mut contents);
        let first_number = header(&contents[BLOCK..]).map_or(0, |(random, _)| random / 2);
        Ok(TestFiles { dir, files, contents, first_number })
    }

    /// Callers that extend the files to at most `max_bytes` in all, but each by at least one chunk.
    pub(crate) fn fillers(&self, max_bytes: u64) -> impl Iterator<Item = Caller<'_>> {
        let max_chunks = (max_bytes / WRITERS as u64 / CHUNK_BYTES).max(1);
        (0..WRITERS).map(move |index| -> Caller<'_> {
            let (own, mut buffer) = (&self.files[index], self.buffer(CHUNK_BYTES));
            Box::new(move || {
                let chunk = own.filled_chunks.load(Ordering::Relaxed);
                if chunk == max_chunks {
                    return Ok(None);
                }
                let latency = self.write(index, chunk, 0, buffer.as_mut_slice())? + self.sync(index)?;
                own.filled_chunks.store(chunk + 1, Ordering::Relaxed);
                own.written_chunks.store(chunk + 1, Ordering::Relaxed);
                Ok(Some(latency))
            })
        })
    }

    /// Callers that overwrite the filled files in order, with a sync after each write. A write that would pass the end of
    /// a file is split.
    pub(crate) fn writers(&self, write_bytes: u64) -> impl Iterator<Item = Caller<'_>> {
        (0..WRITERS).map(move |index| -> Caller<'_> {
            let mut buffer = self.buffer(write_bytes);
            let own = &self.files[index];
            Box::new(move || {
                let (chunks, mut rest) = (own.filled_chunks.load(Ordering::Relaxed), buffer.as_mut_slice());
                let mut latency = Duration::ZERO;
                while !rest.is_empty() {
                    let written = own.written_chunks.load(Ordering::Acquire);
                    let length = rest.len().min(((chunks - written % chunks) * CHUNK_BYTES) as usize);
                    let part;
                    (part, rest) = rest.split_at_mut(length);
                    latency += self.write(index, written % chunks, written / chunks, part)?;
                    own.written_chunks.store(written + length as u64 / CHUNK_BYTES, Ordering::Release);
                }
                Ok(Some(latency + self.sync(index)?))
            })
        })
    }

    /// Callers that read at random offsets, and verify what they get. `read_bytes` divides a chunk.
    pub(crate) fn readers(&self, read_bytes: u64, count: usize) -> impl Iterator<Item = Caller<'_>> {
        let seed = self.first_number.wrapping_add(self.written_bytes()) ^ scramble(read_bytes + count as u64);
        (0..count).map(move |reader| -> Caller<'_> {
            let mut buffer = AlignedBuffer::new(read_bytes as usize);
            let mut random = scramble(seed.wrapping_add(reader as u64));
            Box::new(move || {
                random = scramble(random.wrapping_add(1));
                let index = (random >> 48) as usize % WRITERS;
                let own = &self.files[index];
                let file_bytes = own.filled_chunks.load(Ordering::Relaxed) * CHUNK_BYTES;
                let offset = random % (file_bytes / read_bytes) * read_bytes;
                let oldest = own.version_at(offset);
                let read = timed(|| own.file.read_exact_at(buffer.as_mut_slice(), offset));
                let (latency, ()) = read.map_err(Error::io("read in", self.dir))?;
                // A writer may be replacing the chunk.
                self.verify(index, offset, oldest..=own.version_at(offset) + 1, buffer.as_slice())?;
                Ok(Some(latency))
            })
        })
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

    fn write(&self, index: usize, chunk: u64, version: u64, bytes: &mut [u8]) -> Result<Duration> {
        let start = chunk * CHUNK_BYTES;
        for (block, offset) in bytes.chunks_mut(BLOCK).zip((start..).step_by(BLOCK)) {
            set_header(block, self.block_number(index, offset), version);
        }
        let written = timed(|| self.files[index].file.write_all_at(bytes, start));
        Ok(written.map_err(Error::io("write in", self.dir))?.0)
    }

    fn sync(&self, index: usize) -> Result<Duration> {
        Ok(timed(|| self.files[index].file.sync_data()).map_err(Error::io("sync in", self.dir))?.0)
    }

    fn verify(&self, index: usize, start: u64, versions: RangeInclusive<u64>, bytes: &[u8]) -> Result<()> {
        for (block, offset) in bytes.chunks(BLOCK).zip((start..).step_by(BLOCK)) {
            let expected = &self.contents[(offset % CHUNK_BYTES) as usize..][..BLOCK];
            let problem = match header(block) {
                Some((number, _)) if number != self.block_number(index, offset) => "is another block",
                Some((_, version)) if !versions.contains(&version) => "is from another write",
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_finds_a_lost_overwrite() {
        let dir = tempfile::tempdir().unwrap();
        let files = TestFiles::create(dir.path(), &DirectIo::Unavailable(String::new())).unwrap();
        for mut filler in files.fillers(0) {
            while filler().unwrap().is_some() {}
        }
        let path = dir.path().join("file-2");
        let old = std::fs::read(&path).unwrap();
        for mut writer in files.writers(2 * CHUNK_BYTES) {
            writer().unwrap();
        }
        let read_all = || files.readers(BLOCK as u64, 200).try_for_each(|mut reader| reader().map(drop));
        read_all().unwrap();
        std::fs::write(&path, old).unwrap();
        let error = read_all().unwrap_err().to_string();
        assert!(error.contains("stale or wrong data") && error.ends_with("is from another write"), "{error}");
    }
}
