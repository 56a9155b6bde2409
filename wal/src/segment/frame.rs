//! Frames: one per append, one checksum each, chained.

use mutants::fault;

use super::Fields;
use super::payload::Payload;
use super::sector::{BLOCK_LANES, LANE, LaneWriter, position_seed};
use crate::batch::Position;

const MAGIC: [u8; 4] = *b"gfrm";
const VERSION: u8 = 1;
/// Bytes of a frame header. It lies within one sector.
pub(crate) const HEADER: usize = 72;
/// Bytes after the payload: the frame's checksum.
const TRAILER: usize = 4;

const HARD_STATE: u8 = 1;
const SEAL: u8 = 2;
const COMPRESSED: u8 = 4;
const BEGINS_CONTEXT: u8 = 8;

/// The header of a frame.
///
/// | bytes | |
/// |---|---|
/// | 4 | magic `gfrm` |
/// | 1, 1, 2 | version, flags (1 hard state, 2 seal, 4 compressed, 8 begins a context), zero |
/// | 4, 4 | payload length with its padding, number of entries |
/// | 8, 8 | segment id, sequence: one higher than the frame before, across segments |
/// | 8 | watermark: highest sequence known durable when this was written |
/// | 8 | lowest segment id that the log still needs |
/// | 8, 8 | index of the first entry (of the next one, if there is none); term of the entry before it |
/// | 4 | checksum of the frame before |
/// | 4 | CRC-32 of the frame's location (segment, position) and the 68 bytes above |
///
/// Then the payload (`payload.rs`), and zeros until 4 bytes before a multiple of 8 (a seal: 500 of them; a padded
/// frame: up to the end of a block, see [`PADDED_FRAME_BYTES`]). Then 4 bytes CRC-32 of the header (its own checksum
/// left out) and the payload. Since the header contains the previous frame's checksum, the checksums chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub(crate) has_hard_state: bool,
    pub(crate) seal: bool,
    pub(crate) is_compressed: bool,
    pub(crate) begins_context: bool,
    pub(crate) length: u32,
    pub(crate) entries: u32,
    pub(crate) segment: u64,
    pub(crate) sequence: u64,
    pub(crate) watermark: u64,
    pub(crate) oldest: u64,
    pub(crate) before: Position,
    pub(crate) previous: u32,
}

/// The length of a payload with the zeros that align its frame.
pub(super) fn aligned_length(bytes: u64) -> u64 {
    (bytes + (HEADER + TRAILER) as u64).next_multiple_of(8) - (HEADER + TRAILER) as u64
}

/// Payload bytes of a seal, all zeros. They extend it into a further sector, whose stamp proves that the data in the
/// seal's first sector was durable.
pub(crate) const SEAL_BYTES: u32 = 500;

const _: () = assert!(
    SEAL_BYTES as usize + HEADER + TRAILER > LANE
        && (SEAL_BYTES as usize + HEADER + TRAILER).is_multiple_of(8)
);

/// Frames of at least this many lane bytes (four blocks) are padded to a block boundary. Writes are whole blocks, so
/// the next frame rewrites a partial last block: half a block on average, in addition to the empty rest of its own last
/// block. Padding long frames avoids that, and costs at most a tenth of the log. Short frames share blocks, unless they
/// are padded for concurrent writes.
pub(crate) const PADDED_FRAME_BYTES: u64 = 4 * BLOCK_LANES;

const _: () = assert!(BLOCK_LANES.is_multiple_of(8) && BLOCK_LANES > SEAL_BYTES as u64);

/// The first position from `position` on at which a frame header fits within one sector.
pub(crate) fn start_at(position: u64) -> u64 {
    let within = position % LANE as u64;
    if within + HEADER as u64 > LANE as u64 { position - within + LANE as u64 } else { position }
}

impl FrameHeader {
    pub(crate) fn frame_bytes(&self) -> u64 {
        HEADER as u64 + u64::from(self.length) + TRAILER as u64
    }

    fn encode(&self, position: u64) -> [u8; HEADER] {
        let mut bytes = [0; HEADER];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4] = VERSION;
        bytes[5] = if self.has_hard_state { HARD_STATE } else { 0 } | if self.seal { SEAL } else { 0 };
        bytes[5] |= if self.is_compressed { COMPRESSED } else { 0 };
        bytes[5] |= if self.begins_context { BEGINS_CONTEXT } else { 0 };
        bytes[8..12].copy_from_slice(&self.length.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.entries.to_le_bytes());
        let numbers = [
            self.segment,
            self.sequence,
            self.watermark,
            self.oldest,
            self.before.index + 1,
            self.before.term,
        ];
        for (slot, number) in bytes[16..64].chunks_exact_mut(8).zip(numbers) {
            slot.copy_from_slice(&number.to_le_bytes());
        }
        bytes[64..68].copy_from_slice(&self.previous.to_le_bytes());
        let checksum = header_checksum(self.segment, position, &bytes[..HEADER - 4]);
        bytes[HEADER - 4..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// A cheap check for the magic, before [`Self::decode`].
    pub(crate) fn has_magic(bytes: &[u8]) -> bool {
        bytes.starts_with(&MAGIC)
    }

    /// Decodes the header of a frame of `segment` at `position`, or returns why it is invalid.
    pub(crate) fn decode(bytes: &[u8], segment: u64, position: u64) -> Result<Self, &'static str> {
        if bytes.len() < HEADER {
            return Err("the file ends within the frame header");
        }
        let bytes = &bytes[..HEADER];
        if !bytes.starts_with(&MAGIC) {
            return Err("frame magic is not gfrm");
        }
        let stored = &bytes[HEADER - 4..];
        if stored != header_checksum(segment, position, &bytes[..HEADER - 4]).to_le_bytes() {
            return Err("frame header checksum does not match");
        }
        let mut fields = Fields(&bytes[4..]);
        let version = fields.u8();
        let flags = fields.u8();
        if version != VERSION
            || flags & !(HARD_STATE | SEAL | COMPRESSED | BEGINS_CONTEXT) != 0
            || fields.bytes(2) != [0, 0]
        {
            return Err("frame version or flags unknown");
        }
        let length = fields.u32();
        let entries = fields.u32();
        let found_segment = fields.u64();
        let sequence = fields.u64();
        let watermark = fields.u64();
        let oldest = fields.u64();
        let first_index = fields.u64();
        let term = fields.u64();
        let previous = fields.u32();
        let Some(index) = first_index.checked_sub(1) else { return Err("frame begins at index 0") };
        if found_segment != segment || watermark >= sequence {
            return Err("frame header is inconsistent");
        }
        Ok(Self {
            has_hard_state: flags & HARD_STATE != 0,
            seal: flags & SEAL != 0,
            is_compressed: flags & COMPRESSED != 0,
            begins_context: flags & BEGINS_CONTEXT != 0,
            length,
            entries,
            segment,
            sequence,
            watermark,
            oldest,
            before: Position { index, term },
            previous,
        })
    }

    /// Verifies and returns the checksum of `frame`, which starts with this header.
    pub(crate) fn checksum_of(&self, frame: &[u8]) -> Result<u32, &'static str> {
        let Some(frame) = usize::try_from(self.frame_bytes()).ok().and_then(|bytes| frame.get(..bytes))
        else {
            return Err("the file ends within the frame");
        };
        let (body, stored) = frame.split_at(frame.len() - TRAILER);
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&body[..HEADER - 4]);
        hasher.update(&body[HEADER..]);
        let checksum = hasher.finalize();
        fault!(WalFault::IgnoresChecksum, return Ok(checksum));
        if stored == checksum.to_le_bytes() { Ok(checksum) } else { Err("frame checksum does not match") }
    }

    /// Writes the whole frame into the lanes and returns its checksum.
    pub(crate) fn write(&self, lanes: &mut LaneWriter<'_>, position: u64, payload: &Payload<'_>) -> u32 {
        let header = self.encode(position);
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&header[..HEADER - 4]);
        lanes.put(&header);
        let begin = lanes.at();
        payload.write(lanes);
        let left = begin + self.length as usize - lanes.at();
        lanes.put(&[0; BLOCK_LANES as usize][..left]);
        // Hashes afterwards, because a few large updates are much faster than many small ones.
        lanes.since(begin).for_each(|lane| hasher.update(lane));
        let checksum = hasher.finalize();
        lanes.put(&checksum.to_le_bytes());
        checksum
    }
}

/// Computes a frame's checksum incrementally.
#[derive(Default)]
pub(crate) struct FrameHasher {
    hasher: crc32fast::Hasher,
    taken: u64,
    stored: [u8; TRAILER],
}

impl FrameHasher {
    /// Consumes the frame's next bytes, and returns how many of `bytes` belong to the frame.
    pub(crate) fn take(&mut self, header: &FrameHeader, bytes: &[u8]) -> usize {
        let before = self.taken;
        for (from, to, counts) in [
            (0, HEADER as u64 - 4, true),
            (HEADER as u64 - 4, HEADER as u64, false),
            (HEADER as u64, header.frame_bytes() - TRAILER as u64, true),
        ] {
            if (from..to).contains(&self.taken) {
                let rest = &bytes[(self.taken - before) as usize..];
                let part = &rest[..rest.len().min((to - self.taken) as usize)];
                if counts {
                    self.hasher.update(part);
                }
                self.taken += part.len() as u64;
            }
        }
        let trailer = header.frame_bytes() - TRAILER as u64;
        for &byte in &bytes[(self.taken - before) as usize..] {
            if !(trailer..header.frame_bytes()).contains(&self.taken) {
                break;
            }
            self.stored[(self.taken - trailer) as usize] = byte;
            self.taken += 1;
        }
        (self.taken - before) as usize
    }

    /// Once the frame is complete, returns its checksum or an error for a mismatch.
    pub(crate) fn finish(&self, header: &FrameHeader) -> Option<Result<u32, ()>> {
        (self.taken == header.frame_bytes()).then(|| {
            let checksum = self.hasher.clone().finalize();
            if self.stored == checksum.to_le_bytes() { Ok(checksum) } else { Err(()) }
        })
    }
}

fn header_checksum(segment: u64, position: u64, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&position_seed(segment, position));
    hasher.update(body);
    hasher.finalize()
}
