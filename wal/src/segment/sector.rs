//! Sectors: the unit that a device writes atomically. Each has a *lane* of contents, and then a *stamp* that shows which
//! segment wrote it. `README.md` in this folder explains both.
//!
//! A *position* counts lane bytes only; an *offset* is a file offset.

/// The smallest atomic write of a device.
pub(crate) const SECTOR: usize = 512;
/// The bytes of a sector without its stamp.
pub(crate) const LANE: usize = SECTOR - STAMP_BYTES;
/// The alignment for `O_DIRECT`: every write is whole blocks.
pub(crate) const BLOCK: usize = 4096;
/// Lane bytes in a block.
pub(crate) const BLOCK_LANES: u64 = (BLOCK / SECTOR * LANE) as u64;
const STAMP_BYTES: usize = 8;
/// A stamp within this many bits of the expected one is a corrupt copy of it. Another segment's stamp is this close
/// with a probability of about 4 in 10^13.
const MAX_CORRUPT_BITS: u32 = 3;
/// The last byte of a stamp on disk is `0xff`, so that neither zeros nor a stamp whose end is zeroed resemble it.
const STAMP_LAST_BYTE: u64 = 0xff << 56;

const _: () = assert!(BLOCK.is_multiple_of(SECTOR));

/// What a sector's stamp shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stamp {
    /// This segment wrote the sector.
    Ours,
    /// This segment wrote it, but a few bits of the stamp are corrupt.
    Corrupt,
    /// This segment never wrote the sector, or it is beyond the end of the file.
    Foreign,
}

/// The stamp that a segment writes into a sector.
pub(super) fn stamp_of(segment: u64, sector: u64) -> u64 {
    let mut hash = segment.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ sector.wrapping_mul(0xd1b5_4a32_d192_ed03);
    // These three steps are the finalizer of SplitMix64.
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^= hash >> 31;
    hash | STAMP_LAST_BYTE
}

pub(crate) fn classify_stamp(segment: u64, sector: u64, found: &[u8]) -> Stamp {
    let Ok(found) = <[u8; STAMP_BYTES]>::try_from(found) else { return Stamp::Foreign };
    let wrong_bits = (u64::from_le_bytes(found) ^ stamp_of(segment, sector)).count_ones();
    match wrong_bits {
        0 => Stamp::Ours,
        1..=MAX_CORRUPT_BITS => Stamp::Corrupt,
        _ => Stamp::Foreign,
    }
}

/// Seeds a checksum with its segment and position, using the stamps' hash function.
pub(crate) fn position_seed(segment: u64, position: u64) -> [u8; 8] {
    stamp_of(segment.rotate_left(32), position).to_le_bytes()
}

/// The file offset of a position.
pub(crate) fn offset_of(position: u64) -> u64 {
    position / LANE as u64 * SECTOR as u64 + position % LANE as u64
}

/// The number of the sector that contains a position.
pub(crate) fn sector_of(position: u64) -> usize {
    (position / LANE as u64) as usize
}

/// The position at which a sector begins.
pub(crate) fn sector_position(sector: usize) -> u64 {
    sector as u64 * LANE as u64
}

/// The file offset of the block that contains a position.
pub(crate) fn block_offset(position: u64) -> u64 {
    position / BLOCK_LANES * BLOCK as u64
}

/// The first position of the block that contains a position.
pub(crate) fn block_position(position: u64) -> u64 {
    position / BLOCK_LANES * BLOCK_LANES
}

/// Lane bytes in a file of this length.
pub(crate) fn lane_bytes(file_bytes: u64) -> u64 {
    file_bytes / SECTOR as u64 * LANE as u64
}

/// Copies content into the lanes of a buffer that starts at a block boundary.
pub(crate) struct LaneWriter<'a> {
    buffer: &'a mut [u8],
    segment: u64,
    /// Sector of the segment with which the buffer starts.
    first_sector: u64,
    /// The position of the next byte, counted from the start of the buffer.
    at: usize,
}

impl<'a> LaneWriter<'a> {
    /// `position` is the segment position of the next byte.
    pub(crate) fn new(buffer: &'a mut [u8], segment: u64, buffer_offset: u64, position: u64) -> Self {
        assert!(buffer_offset.is_multiple_of(BLOCK as u64), "a write begins at a block boundary");
        let first_sector = buffer_offset / SECTOR as u64;
        let at = (position - first_sector * LANE as u64) as usize;
        Self { buffer, segment, first_sector, at }
    }

    pub(crate) fn put(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let within_lane = self.at % LANE;
            let len = bytes.len().min(LANE - within_lane);
            let start = self.at / LANE * SECTOR + within_lane;
            self.buffer[start..start + len].copy_from_slice(&bytes[..len]);
            self.at += len;
            bytes = &bytes[len..];
        }
    }

    /// The position of the next byte within the buffer, for `since`.
    pub(crate) fn at(&self) -> usize {
        self.at
    }

    /// The bytes written since `from`, lane by lane.
    pub(crate) fn since(&self, mut from: usize) -> impl Iterator<Item = &[u8]> {
        std::iter::from_fn(move || {
            if from == self.at {
                return None;
            }
            let within_lane = from % LANE;
            let len = (self.at - from).min(LANE - within_lane);
            let start = from / LANE * SECTOR + within_lane;
            from += len;
            Some(&self.buffer[start..start + len])
        })
    }

    pub(crate) fn zero_until(&mut self, position: u64) {
        const ZEROS: [u8; LANE] = [0; LANE];
        let until = (position - self.first_sector * LANE as u64) as usize;
        while self.at < until {
            let len = (until - self.at).min(LANE);
            self.put(&ZEROS[..len]);
        }
    }

    /// Stamps every sector written since the position `from`, and zeroes the rest of the last block. Returns the number
    /// of bytes to write.
    pub(crate) fn finish(self, from: u64) -> usize {
        let first_written = (from / LANE as u64 - self.first_sector) as usize;
        let used_sectors = self.at.div_ceil(LANE);
        for sector in first_written..used_sectors {
            let stamp = stamp_of(self.segment, self.first_sector + sector as u64);
            self.buffer[sector * SECTOR + LANE..(sector + 1) * SECTOR].copy_from_slice(&stamp.to_le_bytes());
        }

        // The buffer may have the bytes of an earlier write, and recovery expects zeros after the last frame.
        let within_lane = self.at % LANE;
        if within_lane > 0 {
            let last_sector = (used_sectors - 1) * SECTOR;
            self.buffer[last_sector + within_lane..last_sector + LANE].fill(0);
        }
        let used_bytes = used_sectors * SECTOR;
        let write_bytes = used_bytes.next_multiple_of(BLOCK);
        self.buffer[used_bytes..write_bytes].fill(0);
        write_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segment::lanes::{ForeignSectors, Lanes};

    #[test]
    fn lanes_round_trip() {
        let mut buffer = vec![0xaa; 4 * BLOCK];
        let content: Vec<u8> = (0..3000u32).map(|i| i as u8).collect();
        let mut writer = LaneWriter::new(&mut buffer, 7, 0, 0);
        writer.put(&content[..1000]);
        let from = writer.at();
        writer.put(&content[1000..]);
        assert_eq!(writer.since(from).collect::<Vec<_>>().concat(), content[1000..]);
        assert_eq!(writer.since(writer.at()).count(), 0);
        let bytes = writer.finish(0);
        assert_eq!(bytes, BLOCK);
        let lanes = Lanes::new(bytes as u64);
        lanes.fill(0, 7, &buffer[..bytes], ForeignSectors::Keep);
        assert_eq!(lanes.get(0, 3000), &content[..]);
        assert!((0..6).all(|sector| lanes.stamp(sector) == Stamp::Ours));
        assert!((6..8).all(|sector| lanes.stamp(sector) == Stamp::Foreign));
        assert!(lanes.is_zero(3000, u64::MAX) && !lanes.is_zero(2999, u64::MAX));
    }

    #[test]
    fn a_stamp_belongs_to_one_segment_and_one_sector() {
        let ours = stamp_of(3, 9).to_le_bytes();
        assert_eq!(classify_stamp(3, 9, &ours), Stamp::Ours);
        for (segment, sector) in [(2, 9), (4, 9), (3, 8), (3, 10), (9, 3)] {
            assert_eq!(classify_stamp(segment, sector, &ours), Stamp::Foreign);
        }
        for bit in 0..64 {
            let mut flipped = ours;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(classify_stamp(3, 9, &flipped), Stamp::Corrupt);
        }
        assert_eq!(classify_stamp(3, 9, &[0; 8]), Stamp::Foreign);
        assert_eq!(
            classify_stamp(3, 9, &[ours[0], ours[1], ours[2], ours[3], ours[4], ours[5], ours[6], 0]),
            Stamp::Foreign
        );
    }
}
