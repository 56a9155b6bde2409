//! A zstd stream that is flushed after each block, for the log's frames and for the streams between members.
//!
//! A block refers to the earlier blocks of its context, so a reader needs all of them, in order. The caller stores each
//! block's lengths, and whether it begins a context.

use std::sync::Arc;

use base::thresholds::crossed;
use zstd_safe::zstd_sys::ZSTD_EndDirective::{ZSTD_e_continue, ZSTD_e_flush};
use zstd_safe::{CCtx, CParameter, DCtx, DParameter, InBuffer, OutBuffer, ResetDirective};

use crate::thresholds::{MIN_OUTPUT_BYTES, MIN_SAVING_DIVISOR, MIN_SHARE_DIVISOR, MIN_STREAM_BYTES};

/// Lower levels have no entropy coding. New base64 text would not shrink, and the backoff would skip its rewrites.
const LEVEL: i32 = 1;
/// A block refers back by at most 1 MiB. A reader rejects a larger window before it allocates one.
const WINDOW_LOG: u32 = 20;
/// The hash table is large enough to find matches in the whole window.
const HASH_LOG: u32 = 15;

/// The output buffer shrinks to this multiple of the last block, but not below `MIN_OUTPUT_BYTES`.
const MAX_OUTPUT_FACTOR: usize = 4;

/// After incompressible blocks, up to this multiple of a block's size is skipped, and at most `MAX_SKIPPED_BYTES`.
const MAX_BACKOFF: usize = 128;
const MAX_SKIPPED_BYTES: usize = 32 << 20;

/// Whether an entry's data may share a context with other data. It must return false for secrets.
pub type CompressionFilter = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// Compresses consecutive blocks, and backs off while they do not shrink. Allocates at the first block.
#[derive(Default)]
pub struct Compressor {
    context: Option<CCtx<'static>>,
    /// The uncompressed bytes in the context; 0 if the next block begins a new one.
    context_bytes: usize,
    /// The bytes that `skips` was asked about since the context began.
    stream_bytes: usize,
    /// The multiple of its size that the next incompressible block makes the caller skip.
    backoff: usize,
    bytes_to_skip: usize,
    output: Vec<u8>,
}

/// One compressed block.
#[derive(Clone, Copy, Debug)]
pub struct CompressedBlock<'a> {
    /// It refers to no earlier block.
    pub begins_context: bool,
    /// The part of the zstd stream.
    pub bytes: &'a [u8],
}

impl Compressor {
    /// Whether the caller should leave these `bytes` uncompressed, because recent blocks did not shrink. Call it
    /// also for bytes that stay uncompressed anyway.
    pub fn skips(&mut self, bytes: usize) -> bool {
        self.stream_bytes = self.stream_bytes.saturating_add(bytes);
        let skips = self.bytes_to_skip > 0;
        self.bytes_to_skip = self.bytes_to_skip.saturating_sub(bytes);
        skips
    }

    /// The uncompressed bytes since the context began.
    pub(crate) fn context_bytes(&self) -> usize {
        self.context_bytes
    }

    /// Makes the next block begin a context. Call it if the reader may miss an earlier block.
    pub fn reset(&mut self) {
        self.context_bytes = 0;
    }

    /// Compresses `parts` into one block, which may be a few bytes longer than they are. `None` if zstd lacks memory.
    pub fn compress<'a>(&mut self, parts: impl Iterator<Item = &'a [u8]>) -> Option<CompressedBlock<'_>> {
        // The count stays 0 if zstd fails, so that the next block begins a new context.
        let mut earlier_bytes = std::mem::take(&mut self.context_bytes);
        let max_stream_bytes =
            earlier_bytes.saturating_mul(MIN_SHARE_DIVISOR.get()).max(MIN_STREAM_BYTES.get());
        let begins_context = earlier_bytes == 0 || self.stream_bytes > max_stream_bytes;
        if begins_context && earlier_bytes > 0 {
            crossed!(MIN_SHARE_DIVISOR);
            crossed!(MIN_STREAM_BYTES, {
                self.run_zstd(parts, false)?;
                return Some(CompressedBlock { begins_context, bytes: &self.output });
            });
        }
        if begins_context {
            earlier_bytes = 0;
            self.stream_bytes = 0;
        }

        let bytes = self.run_zstd(parts, begins_context)?;
        self.context_bytes = earlier_bytes + bytes;

        let is_incompressible = self.output.len() > bytes - bytes / MIN_SAVING_DIVISOR.get();
        if is_incompressible {
            crossed!(MIN_SAVING_DIVISOR);
            self.bytes_to_skip = bytes.saturating_mul(self.backoff).min(MAX_SKIPPED_BYTES);
            self.backoff = (2 * self.backoff).clamp(1, MAX_BACKOFF);
        } else {
            self.backoff = 0;
        }
        Some(CompressedBlock { begins_context, bytes: &self.output })
    }

    /// Whether a sample of the next block shrinks. That block then begins a context.
    pub(crate) fn is_compressible(&mut self, sample: &[u8]) -> bool {
        self.reset();
        let has_shrunk = self.compress(std::iter::once(sample)).is_some() && self.backoff == 0;
        self.reset();
        has_shrunk
    }

    /// Compresses `parts` into `output`, and returns the number of bytes in them.
    fn run_zstd<'a>(&mut self, parts: impl Iterator<Item = &'a [u8]>, begins_context: bool) -> Option<usize> {
        if self.context.is_none() {
            self.context = Some(new_context()?);
        }
        let context = self.context.as_mut()?;
        let output = &mut self.output;
        if begins_context {
            context.reset(ResetDirective::SessionOnly).ok()?;
        }
        // The output of a burst is freed after the next block.
        let min_output_bytes = MIN_OUTPUT_BYTES.get();
        output.shrink_to(min_output_bytes.max(MAX_OUTPUT_FACTOR * output.len()));
        output.clear();

        let mut step = |input: &mut InBuffer<'_>, directive| {
            output.reserve(min_output_bytes / 4);
            let end = output.len();
            context.compress_stream2(&mut OutBuffer::around_pos(output, end), input, directive).ok()
        };
        let mut bytes = 0;
        for part in parts {
            let mut input = InBuffer::around(part);
            while input.pos() < part.len() {
                step(&mut input, ZSTD_e_continue)?;
            }
            bytes += part.len();
        }
        loop {
            let unflushed_bytes = step(&mut InBuffer::around(&[]), ZSTD_e_flush)?;
            if unflushed_bytes == 0 {
                return Some(bytes);
            }
            crossed!(MIN_OUTPUT_BYTES, return Some(bytes));
        }
    }
}

fn new_context() -> Option<CCtx<'static>> {
    let mut context = CCtx::try_create()?;
    context.set_parameter(CParameter::CompressionLevel(LEVEL)).ok()?;
    context.set_parameter(CParameter::WindowLog(WINDOW_LOG)).ok()?;
    context.set_parameter(CParameter::HashLog(HASH_LOG)).ok()?;
    Some(context)
}

/// Decompresses the blocks of a [`Compressor`], in order. Allocates at the first block.
#[derive(Default)]
pub struct Decompressor {
    /// `None` before the first context, and after an error.
    context: Option<DCtx<'static>>,
}

impl Decompressor {
    /// Decompresses a block that must have exactly `length` bytes, or returns why it is invalid. It allocates `length`
    /// bytes, so the caller checks that against its limit first.
    pub fn decompress(
        &mut self,
        block: &[u8],
        begins_context: bool,
        length: usize,
    ) -> Result<Vec<u8>, &'static str> {
        let mut context = match self.context.take() {
            Some(context) => context,
            None if begins_context => DCtx::try_create().ok_or("no memory for decompression")?,
            None => return Err("compressed data continues a context that has not begun"),
        };
        if begins_context {
            context.reset(ResetDirective::SessionOnly).map_err(zstd_safe::get_error_name)?;
            context.set_parameter(DParameter::WindowLogMax(WINDOW_LOG)).map_err(zstd_safe::get_error_name)?;
        }
        // The extra byte shows a block that is longer than declared.
        let mut data = Vec::with_capacity(length + 1);
        let mut input = InBuffer::around(block);
        let mut output = OutBuffer::around(&mut data);
        while input.pos() < block.len() && output.pos() <= length {
            // zstd fails if it is called repeatedly without progress.
            let step = context.decompress_stream(&mut output, &mut input);
            step.map_err(|_| "compressed data is invalid")?;
        }
        if data.len() != length {
            return Err("compressed data does not have its declared length");
        }
        self.context = Some(context);
        Ok(data)
    }
}

#[cfg(test)]
mod tests {
    use std::iter::once;

    use rand::{Rng, RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn incompressible_data_is_mostly_skipped_until_it_compresses_again() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut compressor = Compressor::default();
        let mut block = vec![0; 4096];
        let mut tried = 0;
        for _ in 0..2000 {
            if !compressor.skips(block.len()) {
                rng.fill_bytes(&mut block);
                compressor.compress(once(&block[..])).unwrap();
                tried += 1;
            }
        }
        assert!(tried < 30, "{tried}");
        assert!((0..=MAX_BACKOFF).any(|_| !compressor.skips(block.len())));
        compressor.compress(once(&[7; 4096][..])).unwrap();
        assert!(!compressor.skips(block.len()));
    }

    #[test]
    fn rare_blocks_use_only_the_start_of_the_window() {
        for (plain_bytes, expected) in [(4_000, 2_000_000), (100_000, 6_000)] {
            let mut compressor = Compressor::default();
            let mut decompressor = Decompressor::default();
            let data = [7; 1000];
            let mut largest = 0;
            for _ in 0..2000 {
                assert!(!compressor.skips(plain_bytes + data.len()));
                let block = compressor.compress(once(&data[..])).unwrap();
                assert_eq!(decompressor.decompress(block.bytes, block.begins_context, 1000).unwrap(), data);
                largest = largest.max(compressor.context_bytes());
            }
            assert_eq!(largest, expected);
        }
    }

    #[test]
    fn random_values_with_plain_headers_are_mostly_skipped() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut compressor = Compressor::default();
        let mut records = [[b'k'; 56 + 256]; 32];
        let mut tried = 0;
        for _ in 0..2000 {
            if !compressor.skips(size_of_val(&records)) {
                records.iter_mut().for_each(|record| rng.fill_bytes(&mut record[56..]));
                compressor.compress(once(records.as_flattened())).unwrap();
                tried += 1;
            }
        }
        assert!(tried < 30, "{tried}");
    }

    #[test]
    fn the_output_of_a_burst_is_freed() {
        let mut compressor = Compressor::default();
        let mut burst = vec![0; 1 << 20];
        ChaCha8Rng::seed_from_u64(1).fill_bytes(&mut burst);
        for block in [&burst[..], b"small", b"small"] {
            compressor.compress(once(block)).unwrap();
        }
        assert!(compressor.output.capacity() <= MIN_OUTPUT_BYTES.real());
    }

    #[test]
    fn new_base64_text_starts_no_backoff() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut compressor = Compressor::default();
        for _ in 0..8 {
            let text: Vec<u8> = (0..8000).map(|_| b'0' + rng.random_range(0..64)).collect();
            compressor.compress(once(&text[..])).unwrap();
            assert!(!compressor.skips(text.len()));
        }
    }

    #[test]
    fn a_wrong_length_a_missing_context_and_a_large_window_are_rejected() {
        let text = b"a value ".repeat(1000);
        let block = Compressor::default().compress(once(&text[..])).unwrap().bytes.to_vec();
        let read = |block, begins, length| Decompressor::default().decompress(block, begins, length);
        assert_eq!(read(&block, true, text.len()).unwrap(), text);
        for length in [0, 1, text.len() - 1, text.len() + 1] {
            assert!(read(&block, true, length).unwrap_err().contains("declared length"), "{length}");
        }
        assert!(read(&block, false, text.len()).unwrap_err().contains("has not begun"));
        // The sixth byte is the window's size. This doubles it.
        let mut wide = block.clone();
        wide[5] += 8;
        assert!(read(&wide, true, text.len()).unwrap_err().contains("invalid"));
    }

    #[test]
    fn mutated_blocks_fail_or_have_the_declared_length() {
        let text: String = (0..300).map(|number| format!("key {number} has {}, ", number % 7)).collect();
        let block = Compressor::default().compress(once(text.as_bytes())).unwrap().bytes.to_vec();
        for seed in harness::test_size::seeds(0..2000) {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let mut block = block.clone();
            let at = rng.random_range(0..block.len());
            block[at] = rng.random();
            if seed % 4 == 0 {
                block.truncate(rng.random_range(0..block.len()));
            }
            if let Ok(data) = Decompressor::default().decompress(&block, true, text.len()) {
                assert_eq!(data.len(), text.len(), "seed {seed}");
            }
        }
    }
}
