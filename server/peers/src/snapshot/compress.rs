//! Compresses a snapshot piece by piece, and spends little time on what hardly shrinks, as encrypted values do.

use std::io;

use zstd::bulk::Compressor;

/// Without entropy coding or a close search for matches, which would make one core slower than the network between members.
const LEVEL: i32 = -7;

/// Pieces that are only framed after one that kept more than two thirds of its bytes.
const PASSED_OVER: u32 = 15;

pub(super) struct Packer {
    compressor: Compressor<'static>,
    to_pass_over: u32,
}

impl Packer {
    pub(super) fn new() -> io::Result<Packer> {
        let mut compressor = Compressor::new(LEVEL)?;
        compressor.include_checksum(true)?;
        Ok(Packer { compressor, to_pass_over: 0 })
    }

    /// The next piece as one frame.
    pub(super) fn pack(&mut self, piece: &[u8]) -> io::Result<Vec<u8>> {
        if self.to_pass_over > 0 {
            self.to_pass_over -= 1;
            return self.frame(piece, zstd::zstd_safe::min_c_level());
        }
        let frame = self.frame(piece, LEVEL)?;
        if frame.len() * 3 > piece.len() * 2 {
            self.to_pass_over = PASSED_OVER;
        }
        Ok(frame)
    }

    fn frame(&mut self, piece: &[u8], level: i32) -> io::Result<Vec<u8>> {
        self.compressor.set_compression_level(level)?;
        self.compressor.compress(piece)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_piece_that_does_not_shrink_some_are_passed_over() {
        let (noise, text): (Vec<u8>, _) = ((0..=255).collect(), b"a page ".repeat(10_000));
        let mut packer = Packer::new().unwrap();
        let mut body = packer.pack(&noise).unwrap();
        let pieces = PASSED_OVER + 3;
        for piece in 0..pieces {
            let frame = packer.pack(&text).unwrap();
            assert_eq!(frame.len() < text.len(), piece >= PASSED_OVER, "piece {piece}");
            body.extend(frame);
        }
        assert!(zstd::decode_all(&body[..]).unwrap() == [noise, text.repeat(pieces as usize)].concat());
    }
}
