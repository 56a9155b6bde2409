//! Frames: one for each append, chained by their checksums. `README.md` in this folder has the layout.

use base::mutants::fault;

use super::fields::{get_u32, get_u64, put_bytes, put_u32, put_u64};
use super::payload::Payload;
use super::sector::{BLOCK_LANES, LANE, LaneWriter, position_seed};
use crate::batch::Position;

const MAGIC: [u8; 4] = *b"gfrm";
const VERSION: u8 = 1;
/// Bytes of a frame header. It lies within one sector.
pub(crate) const HEADER: usize = 72;
/// Bytes after the payload: the frame's checksum.
const TRAILER: usize = 4;
/// The position and the length of every frame are multiples of this.
pub(crate) const ALIGNMENT: u64 = 8;

/// The offsets of the fields of a frame header.
mod offset {
    pub(super) const MAGIC: usize = 0;
    pub(super) const VERSION: usize = 4;
    pub(super) const FLAGS: usize = 5;
    pub(super) const ZEROS: usize = 6;
    pub(super) const PAYLOAD_BYTES: usize = 8;
    pub(super) const ENTRY_COUNT: usize = 12;
    pub(super) const SEGMENT: usize = 16;
    pub(super) const SEQUENCE: usize = 24;
    pub(super) const WATERMARK: usize = 32;
    pub(super) const OLDEST: usize = 40;
    pub(super) const FIRST_INDEX: usize = 48;
    pub(super) const TERM_BEFORE: usize = 56;
    pub(super) const PREVIOUS_CHECKSUM: usize = 64;
    pub(super) const HEADER_CHECKSUM: usize = 68;
}

mod flag {
    pub(super) const HARD_STATE: u8 = 1;
    pub(super) const SEAL: u8 = 2;
    pub(super) const COMPRESSED: u8 = 4;
    pub(super) const BEGINS_CONTEXT: u8 = 8;
    pub(super) const ALL: u8 = HARD_STATE | SEAL | COMPRESSED | BEGINS_CONTEXT;
}

/// Payload bytes of a seal, all zeros. They extend it into a further sector, whose stamp proves that the data in the
/// seal's first sector was durable.
pub(crate) const SEAL_BYTES: u32 = 500;

const _: () = {
    assert!(offset::HEADER_CHECKSUM + size_of::<u32>() == HEADER);
    assert!((LANE as u64).is_multiple_of(ALIGNMENT));
    let seal_frame_bytes = (HEADER + SEAL_BYTES as usize + TRAILER) as u64;
    assert!(seal_frame_bytes > LANE as u64 && seal_frame_bytes.is_multiple_of(ALIGNMENT));
    // `FrameHeader::write` has one block of zeros for the padding.
    assert!(BLOCK_LANES > SEAL_BYTES as u64);
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub(crate) has_hard_state: bool,
    pub(crate) is_seal: bool,
    pub(crate) is_compressed: bool,
    pub(crate) begins_context: bool,
    /// Includes the padding.
    pub(crate) payload_bytes: u32,
    pub(crate) entry_count: u32,
    pub(crate) segment: u64,
    /// One higher than that of the previous frame, also across segments.
    pub(crate) sequence: u64,
    /// The highest sequence that was known to be durable when the frame was prepared.
    pub(crate) watermark: u64,
    /// The lowest segment id that the log still needs.
    pub(crate) oldest: u64,
    /// The entry before the frame's first one.
    pub(crate) before: Position,
    pub(crate) previous_checksum: u32,
}

/// The end of a chain of frames, to which the next frame must link.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChainEnd {
    /// The position after the segment's last frame, or after its header.
    pub(crate) position: u64,
    /// The sequence of the last frame, which may be in an earlier segment.
    pub(crate) sequence: u64,
    /// The checksum of that frame.
    pub(crate) checksum: u32,
}

impl ChainEnd {
    /// The position of the next frame.
    pub(crate) fn next_position(self) -> u64 {
        start_at(self.position)
    }

    pub(crate) fn is_continued_by(self, header: &FrameHeader) -> bool {
        header.sequence == self.sequence + 1 && header.previous_checksum == self.checksum
    }

    /// Moves past the next frame, which has this header and checksum.
    pub(crate) fn advance(&mut self, header: &FrameHeader, checksum: u32) {
        self.position = self.next_position() + header.frame_bytes();
        self.sequence = header.sequence;
        self.checksum = checksum;
    }
}

/// The length of a payload with the zeros that align its frame.
pub(super) fn aligned_length(payload_bytes: u64) -> u64 {
    let overhead = (HEADER + TRAILER) as u64;
    (payload_bytes + overhead).next_multiple_of(ALIGNMENT) - overhead
}

/// The first position from `position` on at which a frame header fits within one sector.
pub(crate) fn start_at(position: u64) -> u64 {
    let rest_of_lane = LANE as u64 - position % LANE as u64;
    if rest_of_lane < HEADER as u64 { position + rest_of_lane } else { position }
}

impl FrameHeader {
    pub(crate) fn frame_bytes(&self) -> u64 {
        HEADER as u64 + u64::from(self.payload_bytes) + TRAILER as u64
    }

    /// Writes the whole frame into the lanes and returns its checksum.
    pub(crate) fn write(&self, lanes: &mut LaneWriter<'_>, position: u64, payload: &Payload<'_>) -> u32 {
        self.assert_invariants(position, payload);
        let header = self.encode(position);
        lanes.put(&header);

        let payload_start = lanes.at();
        payload.write(lanes);
        let padding = payload_start + self.payload_bytes as usize - lanes.at();
        lanes.put(&[0; BLOCK_LANES as usize][..padding]);

        // The payload is hashed after it is copied, because a few large updates are much faster than many small ones.
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&header[..offset::HEADER_CHECKSUM]);
        for lane in lanes.since(payload_start) {
            hasher.update(lane);
        }
        let checksum = hasher.finalize();
        lanes.put(&checksum.to_le_bytes());
        checksum
    }

    /// Recovery would reject or misread a frame that breaks one of these, after its batch was acknowledged.
    fn assert_invariants(&self, position: u64, payload: &Payload<'_>) {
        assert!(position == start_at(position), "a frame header lies within one sector");
        assert!((position | self.frame_bytes()).is_multiple_of(ALIGNMENT), "a frame is aligned");
        assert!(self.watermark < self.sequence, "a watermark does not cover its own frame");
        assert!(self.oldest <= self.segment, "the log needs the segment of its last frame");

        let matches_payload = self.entry_count as usize == payload.entries.len()
            && self.has_hard_state == payload.hard_state.is_some()
            && self.is_compressed == payload.block.is_some();
        assert!(matches_payload, "the header describes the payload");
        assert!(self.is_compressed || !self.begins_context, "only a compressed frame begins a context");
        assert!(!self.is_seal || (self.entry_count == 0 && !self.has_hard_state), "a seal has no contents");
        // Only the first index is stored.
        let last_index = self.before.index + u64::from(self.entry_count);
        let has_own_indexes = payload.entries.last().is_none_or(|last| last.index == last_index);
        assert!(has_own_indexes, "the entries follow the position in the header");
    }

    fn encode(&self, position: u64) -> [u8; HEADER] {
        let mut bytes = [0; HEADER];
        put_bytes(&mut bytes, offset::MAGIC, &MAGIC);
        bytes[offset::VERSION] = VERSION;
        bytes[offset::FLAGS] = self.flags();
        put_u32(&mut bytes, offset::PAYLOAD_BYTES, self.payload_bytes);
        put_u32(&mut bytes, offset::ENTRY_COUNT, self.entry_count);
        put_u64(&mut bytes, offset::SEGMENT, self.segment);
        put_u64(&mut bytes, offset::SEQUENCE, self.sequence);
        put_u64(&mut bytes, offset::WATERMARK, self.watermark);
        put_u64(&mut bytes, offset::OLDEST, self.oldest);
        put_u64(&mut bytes, offset::FIRST_INDEX, self.before.index + 1);
        put_u64(&mut bytes, offset::TERM_BEFORE, self.before.term);
        put_u32(&mut bytes, offset::PREVIOUS_CHECKSUM, self.previous_checksum);
        let checksum = header_checksum(self.segment, position, &bytes);
        put_u32(&mut bytes, offset::HEADER_CHECKSUM, checksum);
        bytes
    }

    fn flags(&self) -> u8 {
        let mut flags = 0;
        if self.has_hard_state {
            flags |= flag::HARD_STATE;
        }
        if self.is_seal {
            flags |= flag::SEAL;
        }
        if self.is_compressed {
            flags |= flag::COMPRESSED;
        }
        if self.begins_context {
            flags |= flag::BEGINS_CONTEXT;
        }
        flags
    }

    /// A cheap check for the magic, before [`Self::decode`].
    pub(crate) fn has_magic(bytes: &[u8]) -> bool {
        bytes.starts_with(&MAGIC)
    }

    /// Decodes the header of a frame of `segment` at `position`, or returns why it is invalid.
    pub(crate) fn decode(bytes: &[u8], segment: u64, position: u64) -> Result<Self, &'static str> {
        let Some(bytes) = bytes.first_chunk::<HEADER>() else {
            return Err("the file ends within the frame header");
        };
        if !Self::has_magic(bytes) {
            return Err("frame magic is not gfrm");
        }
        if get_u32(bytes, offset::HEADER_CHECKSUM) != header_checksum(segment, position, bytes) {
            return Err("frame header checksum does not match");
        }

        let flags = bytes[offset::FLAGS];
        let is_known_format = bytes[offset::VERSION] == VERSION
            && flags & !flag::ALL == 0
            && bytes[offset::ZEROS..offset::PAYLOAD_BYTES] == [0, 0];
        if !is_known_format {
            return Err("frame version or flags unknown");
        }
        let Some(index_before) = get_u64(bytes, offset::FIRST_INDEX).checked_sub(1) else {
            return Err("frame begins at index 0");
        };

        let header = Self {
            has_hard_state: flags & flag::HARD_STATE != 0,
            is_seal: flags & flag::SEAL != 0,
            is_compressed: flags & flag::COMPRESSED != 0,
            begins_context: flags & flag::BEGINS_CONTEXT != 0,
            payload_bytes: get_u32(bytes, offset::PAYLOAD_BYTES),
            entry_count: get_u32(bytes, offset::ENTRY_COUNT),
            segment: get_u64(bytes, offset::SEGMENT),
            sequence: get_u64(bytes, offset::SEQUENCE),
            watermark: get_u64(bytes, offset::WATERMARK),
            oldest: get_u64(bytes, offset::OLDEST),
            before: Position { index: index_before, term: get_u64(bytes, offset::TERM_BEFORE) },
            previous_checksum: get_u32(bytes, offset::PREVIOUS_CHECKSUM),
        };
        if header.segment != segment || header.watermark >= header.sequence {
            return Err("frame header is inconsistent");
        }
        Ok(header)
    }

    /// Verifies and returns the checksum of `frame`, which starts with this header.
    pub(crate) fn checksum_of(&self, frame: &[u8]) -> Result<u32, &'static str> {
        if (frame.len() as u64) < self.frame_bytes() {
            return Err("the file ends within the frame");
        }
        let payload_end = HEADER + self.payload_bytes as usize;
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&frame[..offset::HEADER_CHECKSUM]);
        hasher.update(&frame[HEADER..payload_end]);
        let checksum = hasher.finalize();
        fault!(WalFault::IgnoresChecksum, return Ok(checksum));
        if get_u32(frame, payload_end) != checksum {
            return Err("frame checksum does not match");
        }
        Ok(checksum)
    }
}

/// Computes a frame's checksum piece by piece.
#[derive(Default)]
pub(crate) struct FrameHasher {
    hasher: crc32fast::Hasher,
    /// How many bytes of the frame it has consumed.
    taken: u64,
    stored_checksum: [u8; TRAILER],
}

impl FrameHasher {
    /// Consumes the frame's next bytes, and returns how many of `bytes` belong to the frame.
    pub(crate) fn take(&mut self, header: &FrameHeader, bytes: &[u8]) -> usize {
        let frame_end = header.frame_bytes();
        let payload_end = frame_end - TRAILER as u64;
        let start = self.taken;
        let end = frame_end.min(start + bytes.len() as u64);
        // Turns an offset in the frame into the nearest one in `bytes`.
        let at = |in_frame: u64| (in_frame.clamp(start, end) - start) as usize;

        self.hasher.update(&bytes[..at(offset::HEADER_CHECKSUM as u64)]);
        self.hasher.update(&bytes[at(HEADER as u64)..at(payload_end)]);
        let trailer_bytes_taken = start.saturating_sub(payload_end) as usize;
        put_bytes(&mut self.stored_checksum, trailer_bytes_taken, &bytes[at(payload_end)..at(frame_end)]);
        self.taken = end;
        at(frame_end)
    }

    pub(crate) fn is_complete(&self, header: &FrameHeader) -> bool {
        self.taken == header.frame_bytes()
    }

    /// The checksum of the complete frame, if it matches the stored one.
    pub(crate) fn valid_checksum(&self) -> Option<u32> {
        let checksum = self.hasher.clone().finalize();
        (self.stored_checksum == checksum.to_le_bytes()).then_some(checksum)
    }
}

/// Covers the frame's location too, so that a header is invalid anywhere else.
fn header_checksum(segment: u64, position: u64, header: &[u8; HEADER]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&position_seed(segment, position));
    hasher.update(&header[..offset::HEADER_CHECKSUM]);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;
    use crate::batch::Entry;
    use crate::segment::sector::BLOCK;

    #[test]
    fn a_frame_that_breaks_an_invariant_is_not_encoded() {
        type Fault = fn(&mut FrameHeader, &mut u64);
        let panic_of = |fault: Fault| {
            let write = || {
                let entries = [Entry { index: 8, term: 1, kind: 0, data: "data".into() }];
                let payload = Payload::plain(None, &entries);
                let mut header = FrameHeader {
                    has_hard_state: false,
                    is_seal: false,
                    is_compressed: false,
                    begins_context: false,
                    payload_bytes: payload.length(),
                    entry_count: 1,
                    segment: 3,
                    sequence: 5,
                    watermark: 4,
                    oldest: 3,
                    before: Position { index: 7, term: 1 },
                    previous_checksum: 0,
                };
                let mut position = LANE as u64;
                fault(&mut header, &mut position);
                header.write(&mut LaneWriter::new(&mut [0; BLOCK], 3, 0, position), position, &payload);
            };
            catch_unwind(write).err().map(|panic| *panic.downcast::<&str>().unwrap())
        };
        assert_eq!(panic_of(|_, _| ()), None);
        let faults: [(Fault, &str); 10] = [
            (|_, position| *position -= ALIGNMENT, "within one sector"),
            (|header, _| header.payload_bytes += 1, "is aligned"),
            (|header, _| header.watermark = 5, "its own frame"),
            (|header, _| header.oldest = 4, "needs the segment"),
            (|header, _| header.entry_count = 2, "describes the payload"),
            (|header, _| header.has_hard_state = true, "describes the payload"),
            (|header, _| header.is_compressed = true, "describes the payload"),
            (|header, _| header.begins_context = true, "begins a context"),
            (|header, _| header.is_seal = true, "no contents"),
            (|header, _| header.before.index = 8, "follow the position"),
        ];
        for (fault, expected) in faults {
            assert!(panic_of(fault).is_some_and(|message| message.contains(expected)), "{expected}");
        }
    }
}
