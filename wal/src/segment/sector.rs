//! Sectors: the unit that a device writes atomically.
//!
//! Each sector has 504 bytes of payload, its *lane*, and then an 8-byte *stamp* derived from the segment id and the
//! sector number. After a torn write, every sector is either new or unchanged. The stamp shows which, even if the file
//! was recycled and contains an older segment's frames. This distinguishes a torn write (a sector is missing) from bit
//! rot (every sector is present, but the checksum does not match).
//!
//! A *position* counts lane bytes only; an *offset* is a file offset.

/// The smallest atomic write of a device.
pub(crate) const SECTOR: usize = 512;
/// Payload bytes of a sector.
pub(crate) const LANE: usize = SECTOR - STAMP;
/// The alignment for `O_DIRECT`: every write is whole blocks.
pub(crate) const BLOCK: usize = 4096;
/// Lane bytes in a block.
pub(crate) const BLOCK_LANES: u64 = (BLOCK / SECTOR * LANE) as u64;
const STAMP: usize = 8;
/// A stamp within this many bits of the expected one is a corrupt copy of it. Another segment's stamp is this close
/// with a probability of about 4 in 10^13.
const MAX_CORRUPT_BITS: u32 = 3;

const _: () = assert!(BLOCK.is_multiple_of(SECTOR) && LANE.is_multiple_of(8));

/// How a sector's stamp compares with the expected one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// This segment wrote the sector.
    Ours,
    /// This segment wrote it, but a few bits of the stamp are corrupt.
    Corrupt,
    /// This segment never wrote the sector, or it is beyond the end of the file.
    Foreign,
}

/// The stamp of a sector. Its last byte on disk is `0xff`, so that neither zeros nor a stamp whose end is zeroed
/// resemble it.
pub(super) fn stamp(segment: u64, sector: u64) -> u64 {
    let mut x = segment.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ sector.wrapping_mul(0xd1b5_4a32_d192_ed03);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (x ^ (x >> 31)) | (0xff << 56)
}

/// Seeds a checksum with its segment and position, using the stamps' hash function.
pub(crate) fn position_seed(segment: u64, position: u64) -> [u8; 8] {
    stamp(segment.rotate_left(32), position).to_le_bytes()
}

pub(crate) fn offset_of(position: u64) -> u64 {
    position / LANE as u64 * SECTOR as u64 + position % LANE as u64
}

/// The file offset of the block that contains a position.
pub(crate) fn block_offset(position: u64) -> u64 {
    position / BLOCK_LANES * BLOCK as u64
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
    /// Lane position within the buffer.
    at: usize,
}

impl<'a> LaneWriter<'a> {
    /// `position` is the segment position of the next byte.
    pub(crate) fn new(buffer: &'a mut [u8], segment: u64, buffer_offset: u64, position: u64) -> Self {
        debug_assert!(buffer_offset.is_multiple_of(BLOCK as u64));
        let first_sector = buffer_offset / SECTOR as u64;
        let at = (position - first_sector * LANE as u64) as usize;
        Self { buffer, segment, first_sector, at }
    }

    pub(crate) fn put(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let within = self.at % LANE;
            let take = bytes.len().min(LANE - within);
            let start = self.at / LANE * SECTOR + within;
            self.buffer[start..start + take].copy_from_slice(&bytes[..take]);
            self.at += take;
            bytes = &bytes[take..];
        }
    }

    /// Lane position within the buffer, for `since`.
    pub(crate) fn at(&self) -> usize {
        self.at
    }

    /// The bytes written since `from`, lane by lane.
    pub(crate) fn since(&self, mut from: usize) -> impl Iterator<Item = &[u8]> {
        std::iter::from_fn(move || {
            let within = from % LANE;
            let take = (self.at - from).min(LANE - within);
            let start = from / LANE * SECTOR + within;
            from += take;
            (take > 0).then(|| &self.buffer[start..start + take])
        })
    }

    pub(crate) fn zero_until(&mut self, position: u64) {
        const ZEROS: [u8; LANE] = [0; LANE];
        let until = (position - self.first_sector * LANE as u64) as usize;
        while self.at < until {
            let take = (until - self.at).min(LANE);
            self.put(&ZEROS[..take]);
        }
    }

    /// Stamps every sector written since `from` and zeroes the rest of the last block. Returns the bytes to write.
    pub(crate) fn finish(self, from: u64) -> usize {
        let first = (from / LANE as u64 - self.first_sector) as usize;
        let sectors = self.at.div_ceil(LANE);
        for sector in first..sectors {
            let mark = stamp(self.segment, self.first_sector + sector as u64).to_le_bytes();
            self.buffer[sector * SECTOR + LANE..(sector + 1) * SECTOR].copy_from_slice(&mark);
        }
        let used = match self.at % LANE {
            0 => sectors * SECTOR,
            within => {
                let start = (sectors - 1) * SECTOR + within;
                self.buffer[start..(sectors - 1) * SECTOR + LANE].fill(0);
                sectors * SECTOR
            }
        };
        let end = used.next_multiple_of(BLOCK);
        self.buffer[used..end].fill(0);
        end
    }
}

pub(crate) fn classify_stamp(segment: u64, sector: u64, found: &[u8]) -> Mark {
    let Ok(found) = <[u8; STAMP]>::try_from(found) else { return Mark::Foreign };
    match (u64::from_le_bytes(found) ^ stamp(segment, sector)).count_ones() {
        0 => Mark::Ours,
        bits if bits <= MAX_CORRUPT_BITS => Mark::Corrupt,
        _ => Mark::Foreign,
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
        assert!((0..6).all(|sector| lanes.mark(sector) == Mark::Ours));
        assert!((6..8).all(|sector| lanes.mark(sector) == Mark::Foreign));
        assert!(lanes.is_zero(3000, u64::MAX) && !lanes.is_zero(2999, u64::MAX));
    }

    #[test]
    fn a_stamp_belongs_to_one_segment_and_one_sector() {
        let ours = stamp(3, 9).to_le_bytes();
        assert_eq!(classify_stamp(3, 9, &ours), Mark::Ours);
        for (segment, sector) in [(2, 9), (4, 9), (3, 8), (3, 10), (9, 3)] {
            assert_eq!(classify_stamp(segment, sector, &ours), Mark::Foreign);
        }
        for bit in 0..64 {
            let mut flipped = ours;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(classify_stamp(3, 9, &flipped), Mark::Corrupt);
        }
        assert_eq!(classify_stamp(3, 9, &[0; 8]), Mark::Foreign);
        assert_eq!(
            classify_stamp(3, 9, &[ours[0], ours[1], ours[2], ours[3], ours[4], ours[5], ours[6], 0]),
            Mark::Foreign
        );
    }
}
