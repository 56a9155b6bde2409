//! The segment header: one lane, written together with the segment's first frame. `README.md` in this folder has the
//! layout.

use bytes::Bytes;

use super::fields::{get_hard_state, get_u32, get_u64, put_bytes, put_hard_state, put_u32, put_u64};
use super::frame::ChainEnd;
use super::sector::{LANE, position_seed};
use crate::batch::{HardState, Metadata, Position};

const MAGIC: [u8; 8] = *b"gravnwal";
/// The format this code writes, and the newest it reads.
pub(crate) const VERSION: u32 = 1;
/// The maximum metadata length, which fits into the rest of the lane.
pub(crate) const MAX_METADATA: usize = 256;
/// The header fills the first lane.
pub(crate) const FIRST_FRAME_POSITION: u64 = LANE as u64;

/// The offsets of the fields of a segment header.
mod offset {
    pub(super) const MAGIC: usize = 0;
    pub(super) const VERSION: usize = 8;
    pub(super) const FLAGS: usize = 12;
    pub(super) const ID: usize = 16;
    pub(super) const FILE_BYTES: usize = 24;
    pub(super) const START_INDEX: usize = 32;
    pub(super) const START_TERM: usize = 40;
    pub(super) const SEQUENCE: usize = 48;
    pub(super) const OLDEST: usize = 56;
    pub(super) const PREVIOUS_END: usize = 64;
    pub(super) const HARD_STATE: usize = 72;
    pub(super) const PREVIOUS_CHECKSUM: usize = 96;
    pub(super) const METADATA_BYTES: usize = 100;
    pub(super) const METADATA: usize = 104;
    pub(super) const CHECKSUM: usize = 500;
}

mod flag {
    pub(super) const WRITTEN_ALONE: u32 = 1;
    pub(super) const RECYCLED: u32 = 2;
    pub(super) const HARD_STATE: u32 = 4;
    pub(super) const ALL: u32 = WRITTEN_ALONE | RECYCLED | HARD_STATE;
}

const _: () = {
    assert!(offset::METADATA + MAX_METADATA <= offset::CHECKSUM);
    assert!(offset::CHECKSUM + size_of::<u32>() == LANE);
};

/// Describes a segment, so that any suffix of the log can be recovered alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) id: u64,
    pub(crate) file_bytes: u64,
    /// The entry before this segment.
    pub(crate) start: Position,
    /// The sequence of this segment's first frame.
    pub(crate) sequence: u64,
    /// The lowest segment id that the log still needed.
    pub(crate) oldest: u64,
    /// The position at which the previous segment ends.
    pub(crate) previous_end: u64,
    /// The checksum of the previous segment's last frame.
    pub(crate) previous_checksum: u32,
    pub(crate) hard_state: Option<HardState>,
    pub(crate) metadata: Metadata,
    /// True for the header that creates a log. Every other header is written with its first frame.
    pub(crate) is_written_alone: bool,
    /// Unwritten parts of the file contain an older segment instead of zeros.
    pub(crate) recycled: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotAHeader {
    /// The lane has only zeros.
    Blank,
    /// A valid header of a format newer than [`VERSION`].
    Newer(u32),
    Corrupt(&'static str),
}

impl SegmentHeader {
    /// The end of the chain of frames before this segment's first frame.
    pub(crate) fn chain_start(&self) -> ChainEnd {
        ChainEnd { position: FIRST_FRAME_POSITION, ..self.previous_chain_end() }
    }

    /// The end that the previous segment must have.
    pub(crate) fn previous_chain_end(&self) -> ChainEnd {
        ChainEnd {
            position: self.previous_end,
            sequence: self.sequence - 1,
            checksum: self.previous_checksum,
        }
    }

    pub(crate) fn encode(&self) -> [u8; LANE] {
        let metadata = &self.metadata.0;
        assert!(metadata.len() <= MAX_METADATA, "checked when the log was created");
        assert!(self.sequence > 0 && self.oldest <= self.id, "recovery accepts the header");
        let mut lane = [0; LANE];
        put_bytes(&mut lane, offset::MAGIC, &MAGIC);
        put_u32(&mut lane, offset::VERSION, VERSION);
        put_u32(&mut lane, offset::FLAGS, self.flags());
        put_u64(&mut lane, offset::ID, self.id);
        put_u64(&mut lane, offset::FILE_BYTES, self.file_bytes);
        put_u64(&mut lane, offset::START_INDEX, self.start.index);
        put_u64(&mut lane, offset::START_TERM, self.start.term);
        put_u64(&mut lane, offset::SEQUENCE, self.sequence);
        put_u64(&mut lane, offset::OLDEST, self.oldest);
        put_u64(&mut lane, offset::PREVIOUS_END, self.previous_end);
        put_hard_state(&mut lane, offset::HARD_STATE, self.hard_state.unwrap_or_default());
        put_u32(&mut lane, offset::PREVIOUS_CHECKSUM, self.previous_checksum);
        put_u32(&mut lane, offset::METADATA_BYTES, metadata.len() as u32);
        put_bytes(&mut lane, offset::METADATA, metadata);
        let checksum = checksum(self.id, &lane);
        put_u32(&mut lane, offset::CHECKSUM, checksum);
        lane
    }

    fn flags(&self) -> u32 {
        let mut flags = 0;
        if self.is_written_alone {
            flags |= flag::WRITTEN_ALONE;
        }
        if self.recycled {
            flags |= flag::RECYCLED;
        }
        if self.hard_state.is_some() {
            flags |= flag::HARD_STATE;
        }
        flags
    }

    /// Decodes a lane. The id comes from the header itself; the caller compares it with the file name.
    pub(crate) fn decode(lane: &[u8]) -> Result<Self, NotAHeader> {
        assert_eq!(lane.len(), LANE);
        if lane.iter().all(|&byte| byte == 0) {
            return Err(NotAHeader::Blank);
        }
        if !lane.starts_with(&MAGIC) {
            return Err(NotAHeader::Corrupt("magic is not gravnwal"));
        }
        // The checksum comes before the version, so that a flipped bit is not taken for a newer format.
        let id = get_u64(lane, offset::ID);
        if get_u32(lane, offset::CHECKSUM) != checksum(id, lane) {
            return Err(NotAHeader::Corrupt("checksum does not match"));
        }

        let version = get_u32(lane, offset::VERSION);
        if version > VERSION {
            return Err(NotAHeader::Newer(version));
        }
        let flags = get_u32(lane, offset::FLAGS);
        if version == 0 || flags & !flag::ALL != 0 {
            return Err(NotAHeader::Corrupt("version or flags unknown"));
        }
        let sequence = get_u64(lane, offset::SEQUENCE);
        if sequence == 0 {
            return Err(NotAHeader::Corrupt("first frame has sequence 0"));
        }
        let metadata_bytes = get_u32(lane, offset::METADATA_BYTES) as usize;
        if metadata_bytes > MAX_METADATA {
            return Err(NotAHeader::Corrupt("metadata longer than 256 bytes"));
        }

        let has_hard_state = flags & flag::HARD_STATE != 0;
        Ok(Self {
            id,
            file_bytes: get_u64(lane, offset::FILE_BYTES),
            start: Position {
                index: get_u64(lane, offset::START_INDEX),
                term: get_u64(lane, offset::START_TERM),
            },
            sequence,
            oldest: get_u64(lane, offset::OLDEST),
            previous_end: get_u64(lane, offset::PREVIOUS_END),
            previous_checksum: get_u32(lane, offset::PREVIOUS_CHECKSUM),
            hard_state: has_hard_state.then(|| get_hard_state(lane, offset::HARD_STATE)),
            metadata: Metadata(Bytes::copy_from_slice(&lane[offset::METADATA..][..metadata_bytes])),
            is_written_alone: flags & flag::WRITTEN_ALONE != 0,
            recycled: flags & flag::RECYCLED != 0,
        })
    }
}

fn checksum(id: u64, lane: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&position_seed(id, 0));
    hasher.update(&lane[..offset::CHECKSUM]);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> SegmentHeader {
        SegmentHeader {
            id: 5,
            file_bytes: 65536,
            start: Position { index: 100, term: 3 },
            sequence: 41,
            oldest: 4,
            previous_end: 9000,
            previous_checksum: 0xdead_beef,
            hard_state: Some(HardState { term: 3, vote: 1, commit: 99 }),
            metadata: Metadata(Bytes::from_static(b"cluster and member")),
            is_written_alone: false,
            recycled: true,
        }
    }

    #[test]
    fn round_trips_and_detects_every_flipped_bit() {
        let lane = example().encode();
        assert_eq!(SegmentHeader::decode(&lane), Ok(example()));
        for bit in 0..LANE * 8 {
            let mut flipped = lane;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(SegmentHeader::decode(&flipped), Err(NotAHeader::Corrupt(_))), "bit {bit}");
        }
    }

    #[test]
    fn distinguishes_a_newer_version_from_corruption() {
        let mut lane = example().encode();
        put_u32(&mut lane, offset::VERSION, 2);
        let sum = checksum(5, &lane);
        put_u32(&mut lane, offset::CHECKSUM, sum);
        assert_eq!(SegmentHeader::decode(&lane), Err(NotAHeader::Newer(2)));
        assert_eq!(SegmentHeader::decode(&[0; LANE]), Err(NotAHeader::Blank));
    }
}
