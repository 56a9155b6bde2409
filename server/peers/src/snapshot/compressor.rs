//! Compresses a snapshot chunk by chunk, spending little time on incompressible data such as encrypted values.

use std::io;
use std::ops::Range;

use zstd::bulk::Compressor;

pub(super) const CHUNK_BYTES: usize = 128 << 10;

/// No entropy coding or thorough match search, which would make one core slower than the network.
const LEVEL: i32 = -7;

/// Chunks left uncompressed after one that kept more than two thirds of its size.
const SKIPPED_CHUNKS: u32 = 15;

pub(super) struct ChunkCompressor {
    pub(super) compressor: Compressor<'static>,
    chunks_to_skip: u32,
}

impl ChunkCompressor {
    pub(super) fn new() -> io::Result<ChunkCompressor> {
        let mut compressor = Compressor::new(LEVEL)?;
        compressor.include_checksum(true)?;
        Ok(ChunkCompressor { compressor, chunks_to_skip: 0 })
    }

    /// Compresses the next chunk. Each of the `secrets`, which ascend, is a frame of its own and stays as it is. So is
    /// each part between them, which is compressed. A chunk without secrets is one frame.
    pub(super) fn compress(&mut self, chunk: &[u8], secrets: &[Range<usize>]) -> io::Result<Vec<u8>> {
        assert!(chunk.len() <= CHUNK_BYTES, "the lowest level would compress a longer chunk");
        if self.chunks_to_skip > 0 {
            self.chunks_to_skip -= 1;
            return self.frame(chunk, zstd::zstd_safe::min_c_level());
        }
        let (mut frames, mut at, mut secret_bytes) = (Vec::new(), 0, 0);
        for secret in secrets {
            frames.extend(self.frame(&chunk[at..secret.start], LEVEL)?);
            frames.extend(self.frame(&chunk[secret.clone()], zstd::zstd_safe::min_c_level())?);
            (at, secret_bytes) = (secret.end, secret_bytes + secret.len());
        }
        frames.extend(self.frame(&chunk[at..], LEVEL)?);
        let (before, after) = (chunk.len() - secret_bytes, frames.len().saturating_sub(secret_bytes));
        // The few bytes beside many secrets say nothing about the next chunks.
        if before > secret_bytes && after * 3 > before * 2 {
            self.chunks_to_skip = SKIPPED_CHUNKS;
        }
        Ok(frames)
    }

    /// At the lowest level, zstd's first step is as long as a chunk. It finds no match, and writes a raw block.
    fn frame(&mut self, bytes: &[u8], level: i32) -> io::Result<Vec<u8>> {
        if bytes.is_empty() {
            return Ok(Vec::new());
        }
        self.compressor.set_compression_level(level)?;
        self.compressor.compress(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_compression_after_an_incompressible_chunk() {
        let (noise, text): (Vec<u8>, _) = ((0..=255).collect(), b"a page ".repeat(10_000));
        let mut compressor = ChunkCompressor::new().unwrap();
        let mut body = compressor.compress(&noise, &[]).unwrap();
        let chunks = SKIPPED_CHUNKS + 3;
        for chunk in 0..chunks {
            let frame = compressor.compress(&text, &[]).unwrap();
            assert_eq!(frame.len() < text.len(), chunk >= SKIPPED_CHUNKS, "chunk {chunk}");
            body.extend(frame);
        }
        assert!(zstd::decode_all(&body[..]).unwrap() == [noise, text.repeat(chunks as usize)].concat());
    }

    #[test]
    fn a_secret_of_any_length_stays_as_it_is() {
        for length in [1, 100, 4096, CHUNK_BYTES - 1, CHUNK_BYTES] {
            let secret = vec![7; length];
            let frame =
                ChunkCompressor::new().unwrap().compress(&secret, &[0..length, length..length]).unwrap();
            assert!(frame[..frame.len() - 4].ends_with(&secret), "{length}");
        }
    }
}
