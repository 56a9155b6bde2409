//! A compressed stream: the bytes of a stream's frames, cut into blocks. Numbers are `u32`, big-endian.
//!
//! ```text
//!   0 | length | bytes                               plain
//!   1 | length | uncompressed length | zstd          continues the context of the previous compressed block
//!   2 | length | uncompressed length | zstd          begins a context
//! ```
//!
//! The data of an entry that the filter rejects is always in a plain block. A context ends with its connection, so none
//! continues over a lost block.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use wal::{CompressionFilter, Compressor, Decompressor};

use super::{DecodeError, Output, check_size};

const PLAIN: u8 = 0;
const CONTINUES: u8 = 1;
const BEGINS: u8 = 2;
const PLAIN_HEADER_BYTES: usize = 5;
const COMPRESSED_HEADER_BYTES: usize = 9;

/// Fewer bytes are sent plain, so that heartbeats and single small puts do not wait for zstd.
const MIN_COMPRESSED_BYTES: usize = 512;
/// The limit of a compressed block's uncompressed length.
const MAX_BLOCK_BYTES: usize = 256 << 10;
/// zstd adds a few bytes to incompressible data.
const MAX_STORED_BYTES: usize = MAX_BLOCK_BYTES + (1 << 10);
/// A buffer of this size is kept, so that blocks of varying sizes do not reallocate it.
const KEPT_BYTES: usize = 64 << 10;
/// While data does not compress, entries of this size are passed on without a copy.
const MIN_UNCOPIED_BYTES: usize = 4 << 10;

/// Encodes the blocks of one stream.
pub(crate) struct BlockEncoder {
    filter: CompressionFilter,
    compressor: Compressor,
    /// Bytes that may be compressed, and are in no block yet.
    pending: BytesMut,
    /// The number of compressed blocks so far.
    pub(crate) compressed_blocks: u64,
}

/// Takes frames, and writes them to `out` as blocks. The last block is written by [`BlockOutput::finish`].
pub(crate) struct BlockOutput<'a, O> {
    encoder: &'a mut BlockEncoder,
    pub(crate) out: &'a mut O,
    frame_bytes: usize,
}

impl BlockEncoder {
    pub(crate) fn new(filter: CompressionFilter) -> BlockEncoder {
        BlockEncoder {
            filter,
            compressor: Compressor::default(),
            pending: BytesMut::new(),
            compressed_blocks: 0,
        }
    }

    /// Frees the buffer of a burst, and keeps the context.
    pub(crate) fn release_memory(&mut self) {
        self.pending = BytesMut::new();
    }

    /// Whether recent blocks did not shrink, so that the caller should use [`BlockEncoder::plain_block`].
    pub(crate) fn is_backing_off(&mut self) -> bool {
        self.compressor.skips(0)
    }

    /// Makes one plain block of the frames that `fill` writes to `out`, without the filter and without a copy. `fill`
    /// returns the number of bytes that it wrote, which is also the result.
    pub(crate) fn plain_block<O: Output>(
        &mut self,
        out: &mut O,
        fill: impl FnOnce(&mut O) -> usize,
    ) -> usize {
        let header = out.buffer().len();
        put_header(out.buffer(), PLAIN, 0);
        let bytes = fill(out);
        if bytes == 0 {
            out.buffer().truncate(header);
        } else {
            put_header(&mut &mut out.buffer()[header..], PLAIN, bytes);
        }
        self.compressor.skips(bytes);
        bytes
    }

    pub(crate) fn output<'a, O: Output>(&'a mut self, out: &'a mut O) -> BlockOutput<'a, O> {
        BlockOutput { encoder: self, out, frame_bytes: 0 }
    }
}

impl<O: Output> BlockOutput<'_, O> {
    /// Returns the bytes of the frames.
    pub(crate) fn finish(mut self) -> usize {
        self.flush();
        self.frame_bytes
    }

    fn flush(&mut self) {
        let (BlockEncoder { compressor, pending, compressed_blocks, .. }, out) =
            (&mut *self.encoder, self.out.buffer());
        for part in pending.chunks(MAX_BLOCK_BYTES) {
            let is_plain = compressor.skips(part.len()) || part.len() < MIN_COMPRESSED_BYTES;
            match if is_plain { None } else { compressor.compress(std::iter::once(part)) } {
                Some(block) => {
                    *compressed_blocks += 1;
                    put_header(out, if block.begins_context { BEGINS } else { CONTINUES }, block.bytes.len());
                    out.put_u32(part.len() as u32);
                    out.extend_from_slice(block.bytes);
                }
                None => {
                    put_header(out, PLAIN, part.len());
                    out.extend_from_slice(part);
                }
            }
        }
        self.frame_bytes += pending.len();
        pending.clear();
    }
}

fn put_header(out: &mut impl BufMut, kind: u8, length: usize) {
    out.put_u8(kind);
    out.put_u32(u32::try_from(length).expect("a block is far below 4 GiB"));
}

impl<O: Output> Output for BlockOutput<'_, O> {
    fn buffer(&mut self) -> &mut BytesMut {
        &mut self.encoder.pending
    }

    fn put_data(&mut self, data: &Bytes) {
        let is_skipped = data.len() >= MIN_UNCOPIED_BYTES && self.encoder.compressor.skips(data.len());
        if is_skipped || !(self.encoder.filter)(data) {
            self.flush();
            put_header(self.out.buffer(), PLAIN, data.len());
            self.frame_bytes += data.len();
            return self.out.put_data(data);
        }
        for part in data.chunks(MAX_BLOCK_BYTES) {
            if self.encoder.pending.len() + part.len() > MAX_BLOCK_BYTES {
                self.flush();
            }
            self.encoder.pending.extend_from_slice(part);
        }
    }
}

/// Decodes the blocks of one stream from chunks of any size.
#[derive(Default)]
pub(crate) struct BlockDecoder {
    decompressor: Decompressor,
    /// The part of a header, or of a compressed block, that has arrived.
    partial: Vec<u8>,
    /// The bytes of a plain block that have not arrived.
    plain_bytes_left: usize,
    decompressed: Vec<u8>,
    /// The bytes of the plain blocks since the last compressed one.
    plain_run_bytes: usize,
}

impl BlockDecoder {
    /// Whether a block has partly arrived.
    pub(crate) fn is_within_block(&self) -> bool {
        !self.partial.is_empty() || self.plain_bytes_left > 0
    }

    /// Whether the sender has compressed nothing for a while.
    pub(crate) fn is_sender_skipping(&self) -> bool {
        self.plain_run_bytes > MAX_BLOCK_BYTES
    }

    /// Consumes `input` up to the next bytes of frames, and returns those. `None` once `input` is empty.
    pub(crate) fn decode<'a, 'i: 'a>(
        &'a mut self,
        input: &mut &'i [u8],
    ) -> Result<Option<&'a [u8]>, DecodeError> {
        while self.plain_bytes_left == 0 {
            if !self.fill(input, PLAIN_HEADER_BYTES) {
                return Ok(None);
            }
            let (kind, length) = (self.partial[0], (&self.partial[1..]).get_u32());
            match kind {
                PLAIN => self.plain_bytes_left = length as usize,
                CONTINUES | BEGINS => return self.decompress(input, kind, length),
                _ => {
                    return Err(DecodeError::Contradiction(
                        "an unknown type of block in a compressed stream",
                    ));
                }
            }
            self.partial.clear();
        }
        let (plain, rest) = input.split_at(self.plain_bytes_left.min(input.len()));
        self.plain_bytes_left -= plain.len();
        self.plain_run_bytes = self.plain_run_bytes.saturating_add(plain.len());
        *input = rest;
        Ok(Some(plain).filter(|plain| !plain.is_empty()))
    }

    fn decompress(&mut self, input: &mut &[u8], kind: u8, stored: u32) -> Result<Option<&[u8]>, DecodeError> {
        let stored = check_size(stored.into(), MAX_STORED_BYTES)?;
        if !self.fill(input, COMPRESSED_HEADER_BYTES + stored) {
            return Ok(None);
        }
        let mut block = &self.partial[PLAIN_HEADER_BYTES..];
        let length = check_size(block.get_u32().into(), MAX_BLOCK_BYTES)?;
        let decompressed = self.decompressor.decompress(block, kind == BEGINS, length);
        self.decompressed = decompressed.map_err(DecodeError::Contradiction)?;
        self.plain_run_bytes = 0;
        self.partial.shrink_to(KEPT_BYTES.max(4 * self.partial.len()));
        self.partial.clear();
        Ok(Some(&self.decompressed))
    }

    /// Moves input to `partial` until that has `bytes`. Returns whether it has.
    fn fill(&mut self, input: &mut &[u8], bytes: usize) -> bool {
        let (taken, rest) = input.split_at(bytes.saturating_sub(self.partial.len()).min(input.len()));
        self.partial.extend_from_slice(taken);
        *input = rest;
        self.partial.len() >= bytes
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const SECRET: &[u8] = b"secret: open sesame, open sesame, open sesame";

    fn encode(parts: &[&[u8]]) -> BytesMut {
        let mut encoder = BlockEncoder::new(Arc::new(|data| !data.starts_with(b"secret")));
        let mut wire = BytesMut::new();
        let mut output = encoder.output(&mut wire);
        parts.iter().for_each(|part| output.put_data(&Bytes::copy_from_slice(part)));
        assert_eq!(output.finish(), parts.concat().len());
        wire
    }

    fn decode(wire: &[u8], chunk_bytes: usize) -> Result<Vec<u8>, DecodeError> {
        let (mut decoder, mut all) = (BlockDecoder::default(), Vec::new());
        for mut chunk in wire.chunks(chunk_bytes) {
            while let Some(bytes) = decoder.decode(&mut chunk)? {
                all.extend_from_slice(bytes);
            }
        }
        if decoder.is_within_block() { Err(DecodeError::Garbled) } else { Ok(all) }
    }

    #[test]
    fn chunks_of_any_size_give_the_same_bytes() {
        let long = b"a value ".repeat(100_000);
        let parts = [&b"short"[..], SECRET, &long, SECRET, SECRET, &long[..900]];
        let wire = encode(&parts);
        assert!(wire.len() < 1000, "{}", wire.len());
        for chunk_bytes in (1..20).chain([usize::MAX]) {
            assert!(decode(&wire, chunk_bytes).unwrap() == parts.concat(), "{chunk_bytes}");
        }
    }

    #[test]
    fn the_size_does_not_show_whether_a_guess_of_a_secret_is_right() {
        let guess = [&b"guess "[..], SECRET, &[b'.'; 600]].concat();
        let other = b"secret: qwertzuiopasdfghjklyxcvbnm0123456789!";
        assert_eq!(encode(&[&guess, SECRET, &guess]).len(), encode(&[&guess, other, &guess]).len());
    }

    #[test]
    fn a_plain_block_without_frames_is_left_out() {
        let (mut encoder, mut wire) = (BlockEncoder::new(Arc::new(|_| true)), encode(&[b"first"]));
        assert_eq!(encoder.plain_block(&mut wire, |_| 0), 0);
        assert_eq!(wire, encode(&[b"first"]));
    }

    #[test]
    fn declared_lengths_are_checked() {
        let too_large = |wire: &[u8]| matches!(decode(wire, 99), Err(DecodeError::TooLarge { .. }));
        assert!(too_large(&[BEGINS, 0xff, 0xff, 0xff, 0xff]));
        assert!(too_large(&[BEGINS, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff]));
    }

    #[test]
    fn every_flipped_bit_gives_an_error_or_bounded_output() {
        let text: String = (0..100).map(|number| format!("key {number}, ")).collect();
        let wire = encode(&[text.as_bytes(), SECRET, text.as_bytes()]);
        for bit in 0..wire.len() * 8 {
            let mut wire = wire.clone();
            wire[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&wire, 64).map_or(0, |all| all.len()) <= 2 * text.len() + wire.len(), "bit {bit}");
        }
    }
}
