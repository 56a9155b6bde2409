//! The bytes that the loads on files write, and the calls that they share.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use bench::measure::{AlignedBuffer, BLOCK, Error, Result};

/// A short write means a full disk.
pub(crate) fn check_full_write(written: usize, length: usize) -> io::Result<()> {
    if written == length { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
}

pub(crate) fn sync_file_system(dir: &Path) -> Result<()> {
    File::open(dir)
        .and_then(|dir| Ok(rustix::fs::syncfs(dir)?))
        .map_err(Error::io("sync the file system of", dir))
}

/// Fills `bytes` with noise that differs for each `number`. No file system or device can compress it.
pub(crate) fn scramble(bytes: &mut [u8], number: u64) {
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    for chunk in bytes.chunks_mut(8) {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        chunk.copy_from_slice(&state.to_le_bytes()[..chunk.len()]);
    }
}

/// So many bytes of [`scramble`].
pub(crate) fn noise(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    scramble(&mut bytes, 1);
    bytes
}

/// Random bytes for one writer. They are drawn beforehand, because a drive can be faster than the generator.
pub(crate) struct Data {
    buffer: AlignedBuffer,
    write_bytes: usize,
    writes: u64,
}

impl Data {
    /// The writes take turns in a buffer of about `bytes`, in case the device compresses several of them together.
    pub(crate) fn new(bytes: usize, write_bytes: usize) -> Result<Data> {
        let (mut buffer, source) =
            (AlignedBuffer::new(bytes.next_multiple_of(write_bytes)), Path::new("/dev/urandom"));
        File::open(source)
            .and_then(|mut file| file.read_exact(buffer.as_mut_slice()))
            .map_err(Error::io("read", source))?;
        Ok(Data { buffer, write_bytes, writes: 0 })
    }

    pub(crate) fn next_write(&mut self) -> &[u8] {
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
