//! The payload of a frame, and the compression of its entries.
//!
//! | bytes | |
//! |---|---|
//! | 24 | the hard state, if there is one: term, vote, commit |
//! | 16 and the data | each entry: length (4), kind (1), 1 if its data is compressed (1), zeros (2), term (8), data |
//! | 4 and the block | only in a compressed frame: the block's length, and the block |
//!
//! The block holds the data of the compressed entries, which is left out after their headers. It continues the context
//! of the segment's previous block, unless the frame header says that it begins one. The first block of a segment does,
//! and so does the first after the log is opened, and one after every 4 MiB of data. Frames are only ever discarded
//! together with the rest of their segment, so no context continues over a lost frame. A frame that replaces entries
//! leaves their frames in place.
//!
//! A segment holds no more data than it would without compression. So its length still bounds the memory for reading
//! it, the time to replay it, and the entries that it keeps from being released.

use bytes::{Bytes, BytesMut};
use mutants::fault;

use super::Fields;
use super::frame::{self, FrameHeader};
use super::sector::{BLOCK_LANES, LaneWriter};
use crate::batch::{Entry, HardState};
use crate::compression::{CompressedBlock, CompressionFilter, Compressor, Decompressor};

const ENTRY_HEADER: usize = 16;
const HARD_STATE_BYTES: usize = 24;
const BLOCK_HEADER: usize = 4;

/// Less data is not compressed: a write takes a whole block of the device anyway.
const MIN_COMPRESSED_BYTES: usize = 1 << 10;
/// A new context begins after this much data.
const MAX_CONTEXT_BYTES: usize = 4 << 20;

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
        let mut bytes = if self.hard_state.is_some() { HARD_STATE_BYTES } else { 0 };
        for (at, entry) in self.entries.iter().enumerate() {
            bytes += ENTRY_HEADER + if self.is_in_block(at) { 0 } else { entry.data.len() };
        }
        bytes += self.block.map_or(0, |block| BLOCK_HEADER + block.bytes.len());
        u32::try_from(frame::aligned_length(bytes as u64)).unwrap_or(u32::MAX)
    }

    /// By how many bytes the block is shorter than its data.
    pub(crate) fn saved_bytes(&self) -> u64 {
        let compressed = self.entries.iter().zip(self.in_block).filter(|(_, in_block)| **in_block);
        let data: usize = compressed.map(|(entry, _)| entry.data.len()).sum();
        data.saturating_sub(self.block.map_or(0, |block| block.bytes.len())) as u64
    }

    pub(super) fn write(&self, lanes: &mut LaneWriter<'_>) {
        if let Some(state) = self.hard_state {
            let mut bytes = [0; HARD_STATE_BYTES];
            for (slot, number) in bytes.chunks_exact_mut(8).zip([state.term, state.vote, state.commit]) {
                slot.copy_from_slice(&number.to_le_bytes());
            }
            lanes.put(&bytes);
        }
        for (at, entry) in self.entries.iter().enumerate() {
            let mut bytes = [0; ENTRY_HEADER];
            bytes[..4].copy_from_slice(&(entry.data.len() as u32).to_le_bytes());
            bytes[4] = entry.kind;
            bytes[5] = self.is_in_block(at).into();
            bytes[8..].copy_from_slice(&entry.term.to_le_bytes());
            lanes.put(&bytes);
            if !self.is_in_block(at) {
                lanes.put(&entry.data);
            }
        }
        if let Some(block) = self.block {
            lanes.put(&(block.bytes.len() as u32).to_le_bytes());
            lanes.put(block.bytes);
        }
    }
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

    /// Like [`PayloadEncoder::reset`].
    pub(crate) fn free_buffers(&mut self) {
        *self = PayloadEncoder { filter: self.filter.take(), ..PayloadEncoder::default() };
    }

    /// Returns `plain` itself if compression is not worth it. Otherwise the caller must write the result, or `reset`.
    pub(crate) fn encode<'a>(&'a mut self, plain: Payload<'a>) -> Payload<'a> {
        let Self { filter: Some(filter), compressor, in_block } = self else { return plain };
        let bytes = plain.entries.iter().map(|entry| entry.data.len()).sum();
        if compressor.skips(bytes) || bytes < MIN_COMPRESSED_BYTES {
            return plain;
        }
        in_block.clear();
        in_block.extend(plain.entries.iter().map(|entry| filter(&entry.data)));
        fault!(WalFault::CompressesSecrets, in_block.fill(true));
        let chosen = plain.entries.iter().zip(in_block.iter()).filter(|(_, in_block)| **in_block);
        let parts = chosen.map(|(entry, _)| &entry.data[..]);
        if parts.clone().map(<[u8]>::len).sum::<usize>() < MIN_COMPRESSED_BYTES {
            return plain;
        }
        if compressor.context_bytes() >= MAX_CONTEXT_BYTES {
            compressor.reset();
        }
        match compressor.compress(parts) {
            Some(block) => Payload { block: Some(block), in_block, ..plain },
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

/// Decodes the payloads of one segment, in order.
pub(crate) struct PayloadDecoder {
    arena: Arena,
    decompressor: Decompressor,
    /// How much more data the segment's blocks may hold.
    bytes_left: u64,
}

impl PayloadDecoder {
    pub(crate) fn new(file_bytes: u64) -> Self {
        Self { arena: Arena::default(), decompressor: Decompressor::default(), bytes_left: file_bytes }
    }

    /// Decodes the payload of a verified frame. The entries share one copy of it, and one of the decompressed block.
    pub(crate) fn decode(&mut self, header: &FrameHeader, frame: &[u8]) -> Result<Decoded, &'static str> {
        const SHORT: &str = "frame payload is shorter than its entries";
        let payload = self.arena.copy(&frame[frame::HEADER..frame::HEADER + header.length as usize]);
        let mut rest = &payload[..];
        let mut take = |bytes: usize| rest.split_off(..bytes).ok_or(SHORT);
        let mut hard_state = None;
        if header.has_hard_state {
            let mut fields = Fields(take(HARD_STATE_BYTES)?);
            hard_state = Some(HardState { term: fields.u64(), vote: fields.u64(), commit: fields.u64() });
        }
        if header.entries as usize > payload.len() / ENTRY_HEADER {
            return Err(SHORT);
        }
        let mut entries = Vec::with_capacity(header.entries as usize);
        // The position and the length of each entry whose data is in the block.
        let mut compressed = Vec::new();
        for index in (header.before.index + 1..).take(header.entries as usize) {
            let mut fields = Fields(take(ENTRY_HEADER)?);
            let length = fields.u32() as usize;
            let kind = fields.u8();
            let data = if fields.bytes(3)[0] != 0 && header.is_compressed {
                compressed.push((entries.len(), length));
                Bytes::new()
            } else {
                payload.slice_ref(take(length)?)
            };
            entries.push(Entry { index, term: fields.u64(), kind, data });
        }
        let mut saved_bytes = 0;
        if header.is_compressed {
            let block_bytes = Fields(take(BLOCK_HEADER)?).u32();
            let block = take(block_bytes as usize)?;
            let length: u64 = compressed.iter().map(|(_, length)| *length as u64).sum();
            let left = self.bytes_left.checked_sub(length);
            self.bytes_left = left.ok_or("frame declares more data than its segment can hold")?;
            let mut data =
                Bytes::from(self.decompressor.decompress(block, header.begins_context, length as usize)?);
            for (at, length) in compressed {
                entries[at].data = data.split_to(length);
            }
            saved_bytes = length.saturating_sub(block_bytes.into());
        }
        if rest.len() >= BLOCK_LANES as usize || rest.iter().any(|&byte| byte != 0) {
            return Err("frame payload is longer than its entries");
        }
        Ok(Decoded { hard_state, entries, saved_bytes })
    }
}

/// Packs copies of payloads into shared allocations. Each is freed with its last entry.
#[derive(Default)]
struct Arena(BytesMut);

/// The size of a shared allocation, and so the most memory that one small entry can pin.
const ARENA_BYTES: usize = 64 << 10;

impl Arena {
    fn copy(&mut self, payload: &[u8]) -> Bytes {
        if payload.len() > ARENA_BYTES / 4 {
            return Bytes::copy_from_slice(payload);
        }
        if self.0.capacity() < payload.len() {
            self.0 = BytesMut::with_capacity(ARENA_BYTES);
        }
        self.0.extend_from_slice(payload);
        self.0.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::Position;

    /// Decodes a compressed frame with one entry of `length` bytes and an empty block, whose checksum was valid.
    fn error_for(length: u32, begins_context: bool) -> &'static str {
        let frame = [&[0; frame::HEADER][..], &length.to_le_bytes(), &[2, 1], &[0; 14]].concat();
        let header = FrameHeader {
            has_hard_state: false,
            seal: false,
            is_compressed: true,
            begins_context,
            length: (ENTRY_HEADER + BLOCK_HEADER) as u32,
            entries: 1,
            segment: 1,
            sequence: 1,
            watermark: 0,
            oldest: 1,
            before: Position::default(),
            previous: 0,
        };
        PayloadDecoder::new(8192).decode(&header, &frame).err().unwrap()
    }

    #[test]
    fn declared_lengths_and_contexts_are_checked() {
        assert!(error_for(8193, true).contains("more data than its segment"));
        assert!(error_for(u32::MAX, true).contains("more data than its segment"));
        assert!(error_for(8192, true).contains("declared length"));
        assert!(error_for(8192, false).contains("has not begun"));
    }
}
