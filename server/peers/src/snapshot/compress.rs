//! Compresses a snapshot chunk by chunk, spending little time on incompressible data such as encrypted values.

use std::io;

use zstd::bulk::Compressor;

/// No entropy coding or thorough match search, which would make one core slower than the network.
const LEVEL: i32 = -7;

/// Chunks left almost uncompressed after one that kept more than two thirds of its size.
const SKIPPED_CHUNKS: u32 = 15;

pub(super) struct ChunkCompressor {
    compressor: Compressor<'static>,
    chunks_to_skip: u32,
}

impl ChunkCompressor {
    pub(super) fn new() -> io::Result<ChunkCompressor> {
        let mut compressor = Compressor::new(LEVEL)?;
        compressor.include_checksum(true)?;
        Ok(ChunkCompressor { compressor, chunks_to_skip: 0 })
    }

    /// Compresses the next chunk into one frame.
    pub(super) fn compress(&mut self, chunk: &[u8]) -> io::Result<Vec<u8>> {
        if self.chunks_to_skip > 0 {
            self.chunks_to_skip -= 1;
            return self.frame(chunk, zstd::zstd_safe::min_c_level());
        }
        let frame = self.frame(chunk, LEVEL)?;
        if frame.len() * 3 > chunk.len() * 2 {
            self.chunks_to_skip = SKIPPED_CHUNKS;
        }
        Ok(frame)
    }

    fn frame(&mut self, chunk: &[u8], level: i32) -> io::Result<Vec<u8>> {
        self.compressor.set_compression_level(level)?;
        self.compressor.compress(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_compression_after_an_incompressible_chunk() {
        let (noise, text): (Vec<u8>, _) = ((0..=255).collect(), b"a page ".repeat(10_000));
        let mut compressor = ChunkCompressor::new().unwrap();
        let mut body = compressor.compress(&noise).unwrap();
        let chunks = SKIPPED_CHUNKS + 3;
        for chunk in 0..chunks {
            let frame = compressor.compress(&text).unwrap();
            assert_eq!(frame.len() < text.len(), chunk >= SKIPPED_CHUNKS, "chunk {chunk}");
            body.extend(frame);
        }
        assert!(zstd::decode_all(&body[..]).unwrap() == [noise, text.repeat(chunks as usize)].concat());
    }
}
