//! The payload of a frame, and the compression of its entries. `README.md` in this folder has the layout.
//!
//! In this file, a *block* is the output of the compressor for one frame.

use base::mutants::fault;
use base::thresholds::crossed;
use bytes::{Bytes, BytesMut};

use super::fields::{HARD_STATE_BYTES, get_hard_state, get_u32, get_u64, put_hard_state, put_u32, put_u64};
use super::frame::{self, FrameHeader};
use super::sector::{BLOCK_LANES, LaneWriter};
use crate::batch::{Entry, HardState};
use crate::compression::{CompressedBlock, CompressionFilter, Compressor, Decompressor};
use crate::thresholds::{MAX_CONTEXT_BYTES, MAX_PACKED_BYTES, MIN_COMPRESSED_BYTES, MIN_SAMPLED_BYTES};

const ENTRY_HEADER: usize = 16;
/// The length of the compressed block, which precedes it.
const BLOCK_HEADER: usize = 4;

/// The offsets of the fields of an entry's header.
mod offset {
    pub(super) const DATA_BYTES: usize = 0;
    pub(super) const KIND: usize = 4;
    pub(super) const IS_IN_BLOCK: usize = 5;
    pub(super) const TERM: usize = 8;
}

/// A sample has one part in this many of `MIN_SAMPLED_BYTES`.
const SAMPLE_DIVISOR: usize = 16;

const TOO_SHORT: &str = "frame payload is shorter than its entries";

/// The contents of a frame, as they are stored.
#[derive(Clone, Copy)]
pub(crate) struct Payload<'a> {
    pub(crate) hard_state: Option<HardState>,
    pub(crate) entries: &'a [Entry],
    pub(crate) block: Option<CompressedBlock<'a>>,
    /// For each entry, whether its data is in the block. Empty without a block.
    in_block: &'a [bool],
}

impl<'a> Payload<'a> {
    pub(crate) fn plain(hard_state: Option<HardState>, entries: &'a [Entry]) -> Self {
        Self { hard_state, entries, block: None, in_block: &[] }
    }

    fn is_in_block(&self, at: usize) -> bool {
        self.in_block.get(at) == Some(&true)
    }

    /// The length field of its frame, including the alignment. `u32::MAX` if it overflows.
    pub(crate) fn length(&self) -> u32 {
        let mut bytes = self.entries.len() * ENTRY_HEADER;
        if self.hard_state.is_some() {
            bytes += HARD_STATE_BYTES;
        }
        for (at, entry) in self.entries.iter().enumerate() {
            if !self.is_in_block(at) {
                bytes += entry.data.len();
            }
        }
        if let Some(block) = self.block {
            bytes += BLOCK_HEADER + block.bytes.len();
        }
        u32::try_from(frame::aligned_length(bytes as u64)).unwrap_or(u32::MAX)
    }

    /// By how many bytes the block is shorter than its data.
    pub(crate) fn saved_bytes(&self) -> u64 {
        let Some(block) = self.block else { return 0 };
        let data_bytes: usize = block_data(self.entries, self.in_block).map(<[u8]>::len).sum();
        data_bytes.saturating_sub(block.bytes.len()) as u64
    }

    pub(super) fn write(&self, lanes: &mut LaneWriter<'_>) {
        if let Some(hard_state) = self.hard_state {
            let mut bytes = [0; HARD_STATE_BYTES];
            put_hard_state(&mut bytes, 0, hard_state);
            lanes.put(&bytes);
        }
        for (at, entry) in self.entries.iter().enumerate() {
            let is_in_block = self.is_in_block(at);
            let mut header = [0; ENTRY_HEADER];
            put_u32(&mut header, offset::DATA_BYTES, entry.data.len() as u32);
            header[offset::KIND] = entry.kind;
            header[offset::IS_IN_BLOCK] = is_in_block.into();
            put_u64(&mut header, offset::TERM, entry.term);
            lanes.put(&header);
            if !is_in_block {
                lanes.put(&entry.data);
            }
        }
        if let Some(block) = self.block {
            lanes.put(&(block.bytes.len() as u32).to_le_bytes());
            lanes.put(block.bytes);
        }
    }
}

/// The data of the entries for which `in_block` is true.
fn block_data<'a>(entries: &'a [Entry], in_block: &'a [bool]) -> impl Iterator<Item = &'a [u8]> {
    let chosen = entries.iter().zip(in_block).filter(|(_, is_in_block)| **is_in_block);
    chosen.map(|(entry, _)| &entry.data[..])
}

/// Compresses the payloads of consecutive frames, once it has a filter.
#[derive(Default)]
pub(crate) struct PayloadEncoder {
    pub(crate) filter: Option<CompressionFilter>,
    compressor: Compressor,
    in_block: Vec<bool>,
}

impl PayloadEncoder {
    /// Makes the next block begin a context.
    pub(crate) fn reset(&mut self) {
        self.compressor.reset();
    }

    /// Frees the compressor's memory. The next block begins a context.
    pub(crate) fn free_buffers(&mut self) {
        *self = PayloadEncoder { filter: self.filter.take(), ..PayloadEncoder::default() };
    }

    /// Returns `plain` itself if compression is not worth it. Otherwise the caller must write the result, or `reset`.
    pub(crate) fn encode<'a>(&'a mut self, plain: Payload<'a>) -> Payload<'a> {
        let Some(filter) = &self.filter else { return plain };
        let data_bytes = plain.entries.iter().map(|entry| entry.data.len()).sum();
        // `skips` comes first, because it must count short frames too.
        if self.compressor.skips(data_bytes) || data_bytes < MIN_COMPRESSED_BYTES.get() {
            return plain;
        }

        self.in_block.clear();
        self.in_block.extend(plain.entries.iter().map(|entry| filter(&entry.data)));
        fault!(WalFault::CompressesSecrets, self.in_block.fill(true));
        let chosen_bytes: usize = block_data(plain.entries, &self.in_block).map(<[u8]>::len).sum();
        if chosen_bytes < MIN_COMPRESSED_BYTES.get() {
            return plain;
        }

        if let [entry] = plain.entries
            && chosen_bytes >= MIN_SAMPLED_BYTES.get()
        {
            let sample = &entry.data[chosen_bytes / 2..][..MIN_SAMPLED_BYTES.get() / SAMPLE_DIVISOR];
            if !self.compressor.is_compressible(sample) {
                return plain;
            }
            crossed!(MIN_SAMPLED_BYTES, self.compressor.compress([sample].into_iter()));
        }

        if self.compressor.context_bytes() >= MAX_CONTEXT_BYTES.get() {
            self.compressor.reset();
            crossed!(MAX_CONTEXT_BYTES, self.compressor.compress(block_data(plain.entries, &self.in_block)));
        }
        crossed!(MIN_COMPRESSED_BYTES, let plain = Payload { hard_state: None, ..plain });
        match self.compressor.compress(block_data(plain.entries, &self.in_block)) {
            Some(block) => Payload { block: Some(block), in_block: &self.in_block, ..plain },
            None => plain,
        }
    }
}

/// A decoded payload.
pub(crate) struct Decoded {
    pub(crate) hard_state: Option<HardState>,
    pub(crate) entries: Vec<Entry>,
    /// See [`Payload::saved_bytes`].
    pub(crate) saved_bytes: u64,
}

/// An entry whose data is in the block.
struct CompressedEntry {
    /// Its place among the frame's entries.
    at: usize,
    data_bytes: usize,
}

/// Decodes the payloads of one segment, in order.
pub(crate) struct PayloadDecoder {
    copies: PayloadCopies,
    decompressor: Decompressor,
    /// How much more data the segment's blocks may hold.
    bytes_left: u64,
}

impl PayloadDecoder {
    pub(crate) fn new(file_bytes: u64) -> Self {
        Self {
            copies: PayloadCopies::default(),
            decompressor: Decompressor::default(),
            bytes_left: file_bytes,
        }
    }

    /// Decodes the payload of a verified frame. The entries share one copy of it, and one of the decompressed block.
    pub(crate) fn decode(&mut self, header: &FrameHeader, frame: &[u8]) -> Result<Decoded, &'static str> {
        let payload = self.copies.copy(&frame[frame::HEADER..][..header.payload_bytes as usize]);
        let mut rest = &payload[..];

        let mut hard_state = None;
        if header.has_hard_state {
            hard_state = Some(get_hard_state(take(&mut rest, HARD_STATE_BYTES)?, 0));
        }

        // The count is checked before it decides the size of an allocation.
        let entry_count = header.entry_count as usize;
        if entry_count > payload.len() / ENTRY_HEADER {
            return Err(TOO_SHORT);
        }
        let mut entries = Vec::with_capacity(entry_count);
        let mut compressed = Vec::new();
        for index in (header.before.index + 1..).take(entry_count) {
            let entry_header = take(&mut rest, ENTRY_HEADER)?;
            let data_bytes = get_u32(entry_header, offset::DATA_BYTES) as usize;
            let is_in_block = header.is_compressed && entry_header[offset::IS_IN_BLOCK] != 0;
            let data = if is_in_block {
                compressed.push(CompressedEntry { at: entries.len(), data_bytes });
                Bytes::new()
            } else {
                payload.slice_ref(take(&mut rest, data_bytes)?)
            };
            let term = get_u64(entry_header, offset::TERM);
            entries.push(Entry { index, term, kind: entry_header[offset::KIND], data });
        }

        let mut saved_bytes = 0;
        if header.is_compressed {
            let block_bytes = get_u32(take(&mut rest, BLOCK_HEADER)?, 0);
            let block = take(&mut rest, block_bytes as usize)?;
            let data_bytes: u64 = compressed.iter().map(|entry| entry.data_bytes as u64).sum();
            let mut data = self.decompress(header, block, data_bytes)?;
            for entry in compressed {
                entries[entry.at].data = data.split_to(entry.data_bytes);
            }
            saved_bytes = data_bytes.saturating_sub(block_bytes.into());
        }

        let is_padding = rest.len() < BLOCK_LANES as usize && rest.iter().all(|&byte| byte == 0);
        if !is_padding {
            return Err("frame payload is longer than its entries");
        }
        Ok(Decoded { hard_state, entries, saved_bytes })
    }

    fn decompress(
        &mut self,
        header: &FrameHeader,
        block: &[u8],
        data_bytes: u64,
    ) -> Result<Bytes, &'static str> {
        // The decompressor allocates the declared length, so that is checked first.
        if data_bytes > self.bytes_left {
            return Err("frame declares more data than its segment can hold");
        }
        self.bytes_left -= data_bytes;
        let data = self.decompressor.decompress(block, header.begins_context, data_bytes as usize)?;
        Ok(Bytes::from(data))
    }
}

/// Splits `bytes` bytes off the front of `rest`.
fn take<'a>(rest: &mut &'a [u8], bytes: usize) -> Result<&'a [u8], &'static str> {
    rest.split_off(..bytes).ok_or(TOO_SHORT)
}

/// Packs copies of payloads into shared allocations. Each is freed with its last entry.
#[derive(Default)]
struct PayloadCopies {
    /// The unused rest of the newest allocation.
    unused: BytesMut,
}

impl PayloadCopies {
    fn copy(&mut self, payload: &[u8]) -> Bytes {
        let max_packed_bytes = MAX_PACKED_BYTES.get();
        if payload.len() > max_packed_bytes {
            crossed!(MAX_PACKED_BYTES, let payload = &payload[..max_packed_bytes]);
            return Bytes::copy_from_slice(payload);
        }
        if self.unused.capacity() < payload.len() {
            self.unused = BytesMut::with_capacity(4 * max_packed_bytes);
        }
        self.unused.extend_from_slice(payload);
        self.unused.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rand::{Rng, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::batch::Position;

    /// Decodes a compressed frame with one entry of `length` bytes and an empty block, whose checksum was valid.
    fn error_for(length: u32, begins_context: bool) -> &'static str {
        let frame = [&[0; frame::HEADER][..], &length.to_le_bytes(), &[2, 1], &[0; 14]].concat();
        let header = FrameHeader {
            has_hard_state: false,
            is_seal: false,
            is_compressed: true,
            begins_context,
            payload_bytes: (ENTRY_HEADER + BLOCK_HEADER) as u32,
            entry_count: 1,
            segment: 1,
            sequence: 1,
            watermark: 0,
            oldest: 1,
            before: Position::default(),
            previous_checksum: 0,
        };
        PayloadDecoder::new(8192).decode(&header, &frame).err().unwrap()
    }

    #[test]
    fn a_large_entry_is_compressed_only_if_its_sample_shrinks() {
        let mut random = vec![0; MIN_SAMPLED_BYTES.real()];
        ChaCha8Rng::seed_from_u64(1).fill_bytes(&mut random);
        let mut encoder = PayloadEncoder { filter: Some(Arc::new(|_| true)), ..PayloadEncoder::default() };
        let mut encode = |data: Vec<u8>| {
            let entries = [Entry { index: 1, term: 1, kind: 0, data: data.into() }];
            let block = encoder.encode(Payload::plain(None, &entries)).block?;
            // The reader never gets the sample.
            Decompressor::default()
                .decompress(block.bytes, block.begins_context, MIN_SAMPLED_BYTES.real())
                .map(Some)
                .unwrap()
        };
        assert!(encode(random).is_none());
        let text = b"text".repeat(MIN_SAMPLED_BYTES.real() / 4);
        assert!(encode(text.clone()) == Some(text));
    }

    #[test]
    fn declared_lengths_and_contexts_are_checked() {
        assert!(error_for(8193, true).contains("more data than its segment"));
        assert!(error_for(u32::MAX, true).contains("more data than its segment"));
        assert!(error_for(8192, true).contains("declared length"));
        assert!(error_for(8192, false).contains("has not begun"));
    }
}
