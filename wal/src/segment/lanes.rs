//! A segment's contents in memory: the sectors' lanes joined, and one [`Stamp`] for each sector.
//!
//! Several threads deliver parts in any order. A read of a missing part blocks, so frames are verified while later
//! parts are still being read.
//!
//! Most of a new segment, and all of a preallocated one, is zeros or stale data. Zeros are not copied, and sectors
//! without this segment's stamp can be skipped. If a skipped sector is needed after all, [`Lanes::missed`] reports it,
//! and the caller reads the segment again in full.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use base::thresholds::crossed;

use super::sector::{BLOCK, LANE, SECTOR, Stamp, classify_stamp};
use crate::thresholds::{CHUNK_BLOCKS, PART_CHUNKS};

/// How to treat sectors without this segment's stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForeignSectors {
    Keep,
    /// Skips them, unless they directly follow stamped sectors.
    Skip,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Chunk {
    Zero,
    Kept,
    Skipped,
}

/// A segment's lanes, addressed by positions.
pub(crate) struct Lanes {
    sectors: usize,
    chunk_sectors: usize,
    /// A multiple of `chunk_sectors`. The last part may have fewer.
    part_sectors: usize,
    parts: Box<[OnceLock<Part>]>,
    /// A skipped sector was read.
    missed: AtomicBool,
}

/// One part of the file. A vector stays empty if all its elements would be zero or foreign.
#[derive(Clone, Default)]
pub(crate) struct Part {
    bytes: Vec<u8>,
    stamps: Vec<Stamp>,
    chunks: Vec<Chunk>,
}

impl Lanes {
    /// A partial last sector counts as a whole one.
    pub(crate) fn new(file_bytes: u64) -> Self {
        let sectors = file_bytes.div_ceil(SECTOR as u64) as usize;
        let chunk_sectors = CHUNK_BLOCKS.get() * BLOCK / SECTOR;
        let part_sectors = PART_CHUNKS.get() * chunk_sectors;
        let parts = (0..sectors.div_ceil(part_sectors)).map(|_| OnceLock::new()).collect();
        Self { sectors, chunk_sectors, part_sectors, parts, missed: AtomicBool::new(false) }
    }

    /// Part `at` begins at `at` times this file offset.
    pub(crate) fn part_bytes(&self) -> usize {
        self.part_sectors * SECTOR
    }

    fn part_lanes(&self) -> usize {
        self.part_sectors * LANE
    }

    fn chunk_lanes(&self) -> usize {
        self.chunk_sectors * LANE
    }

    /// The position after the part that contains a position.
    fn end_of_part(&self, position: usize) -> usize {
        (position / self.part_lanes() + 1) * self.part_lanes()
    }

    /// The number of parts.
    pub(crate) fn parts(&self) -> usize {
        self.parts.len()
    }

    pub(crate) fn set(&self, at: usize, part: Part) {
        // A second caller has read the same data.
        let _ = self.parts[at].set(part);
    }

    /// Stores part `at` of the file of `segment`. Missing bytes read as zeros, with foreign stamps.
    pub(crate) fn fill(&self, at: usize, segment: u64, content: &[u8], foreign: ForeignSectors) {
        let first = at * self.part_sectors;
        let sectors = self.part_sectors.min(self.sectors - first);
        self.set(at, Part::of(segment, first..first + sectors, self.chunk_sectors, content, foreign));
    }

    /// A copy that has only the parts with these positions. The others read as zeros.
    pub(crate) fn copy_around(&self, positions: Range<u64>) -> Lanes {
        let kept = positions.start as usize / self.part_lanes()..=positions.end as usize / self.part_lanes();
        let copy = |at| if kept.contains(&at) { self.part(at).clone() } else { Part::default() };
        let parts = (0..self.parts()).map(copy).map(OnceLock::from).collect();
        Lanes { parts, missed: AtomicBool::new(false), ..*self }
    }

    fn lane_bytes(&self) -> u64 {
        (self.sectors * LANE) as u64
    }

    /// Waits until the part has arrived.
    fn part(&self, at: usize) -> &Part {
        self.parts[at].wait()
    }

    /// Returns `bytes` bytes from a position, or fewer at the end of the file.
    pub(crate) fn get(&self, position: u64, bytes: u64) -> Cow<'_, [u8]> {
        let end = position.saturating_add(bytes).min(self.lane_bytes()) as usize;
        let start = position.min(end as u64) as usize;
        if start == end {
            return Cow::Borrowed(&[]);
        }
        if end <= self.end_of_part(start) {
            return self.get_in_one_part(start..end);
        }
        crossed!(PART_CHUNKS, return self.get_in_one_part(start..end));
        let mut joined = Vec::new();
        let mut at = start;
        while at < end {
            let until = end.min(self.end_of_part(at));
            joined.extend_from_slice(&self.get_in_one_part(at..until));
            at = until;
        }
        Cow::Owned(joined)
    }

    fn get_in_one_part(&self, positions: Range<usize>) -> Cow<'_, [u8]> {
        let part = self.part(positions.start / self.part_lanes());
        let start = positions.start % self.part_lanes();
        let end = start + positions.len();
        let chunks = part.chunks.get(start / self.chunk_lanes()..end.div_ceil(self.chunk_lanes()));
        if chunks.is_some_and(|chunks| chunks.contains(&Chunk::Skipped)) {
            self.missed.store(true, Ordering::Relaxed);
        }
        match part.bytes.get(start..end) {
            Some(found) => Cow::Borrowed(found),
            None => Cow::Owned(vec![0; positions.len()]),
        }
    }

    /// Whether the positions from `from` to `to`, or to the end of the file, are all zeros.
    pub(crate) fn is_zero(&self, from: u64, to: u64) -> bool {
        let to = to.min(self.lane_bytes()) as usize;
        let mut at = from.min(to as u64) as usize;
        while at < to {
            let part = self.part(at / self.part_lanes());
            if part.chunks.is_empty() {
                // The whole part is zeros.
                at = self.end_of_part(at);
                continue;
            }
            let end_of_chunk = (at / self.chunk_lanes() + 1) * self.chunk_lanes();
            let until = end_of_chunk.min(to);
            let is_zero_chunk = part.chunk(at % self.part_lanes() / self.chunk_lanes()) == Chunk::Zero;
            if !is_zero_chunk && !all_zero(&self.get_in_one_part(at..until)) {
                return false;
            }
            at = until;
        }
        true
    }

    /// Whether the file is all zeros, including the stamps.
    pub(crate) fn is_blank(&self) -> bool {
        (0..self.parts.len()).all(|at| self.part(at).chunks.iter().all(|&chunk| chunk == Chunk::Zero))
    }

    /// Whether a skipped sector was read. If so, the caller must discard its conclusions.
    pub(crate) fn missed(&self) -> bool {
        self.missed.load(Ordering::Relaxed)
    }

    #[cfg(test)]
    pub(crate) fn sectors(&self) -> usize {
        self.sectors
    }

    pub(crate) fn stamp(&self, sector: usize) -> Stamp {
        if sector >= self.sectors {
            return Stamp::Foreign;
        }
        self.part(sector / self.part_sectors).stamp(sector % self.part_sectors)
    }

    pub(crate) fn stamp_at(&self, position: u64) -> Stamp {
        self.stamp(usize::try_from(position / LANE as u64).unwrap_or(usize::MAX))
    }

    /// The sectors from `first` on that this segment wrote, corrupt or not.
    pub(crate) fn written_from(&self, first: usize) -> impl Iterator<Item = usize> {
        (first / self.part_sectors..self.parts.len()).flat_map(move |at| {
            let part_start = at * self.part_sectors;
            let stamps = self.part(at).stamps.iter().enumerate().skip(first.saturating_sub(part_start));
            let written = stamps.filter(|&(_, &stamp)| stamp != Stamp::Foreign);
            written.map(move |(within_part, _)| part_start + within_part)
        })
    }

    /// The number of sectors up to the last one that this segment wrote.
    pub(crate) fn written(&self) -> usize {
        self.written_from(0).last().map_or(0, |sector| sector + 1)
    }
}

impl Part {
    /// Builds the part that has these sectors of the file.
    fn of(
        segment: u64,
        in_file: Range<usize>,
        chunk_sectors: usize,
        content: &[u8],
        foreign: ForeignSectors,
    ) -> Self {
        let sectors = in_file.len();
        let chunk_bytes = chunk_sectors * SECTOR;
        let chunks = sectors.div_ceil(chunk_sectors);
        let mut part = Self::default();
        // The previous part may not have arrived, so its end counts as stamped.
        let mut follows_stamps = true;
        for (at, chunk) in content.chunks(chunk_bytes).enumerate().take(chunks) {
            if all_zero(chunk) {
                // Zeros never resemble a stamp.
                follows_stamps = false;
                continue;
            }
            if part.chunks.is_empty() {
                part.chunks = vec![Chunk::Zero; chunks];
            }

            let first = at * chunk_sectors;
            let mut has_stamps = false;
            for (within_part, sector) in (first..).zip(chunk.as_chunks::<SECTOR>().0) {
                let stamp = classify_stamp(segment, (in_file.start + within_part) as u64, &sector[LANE..]);
                if stamp != Stamp::Foreign {
                    has_stamps = true;
                    part.set_stamp(within_part, stamp, sectors);
                }
            }

            let is_skippable = chunk.len() == chunk_bytes && !has_stamps && !follows_stamps;
            if foreign == ForeignSectors::Skip && is_skippable {
                crossed!(CHUNK_BLOCKS, part.bytes.clear());
                part.chunks[at] = Chunk::Skipped;
            } else {
                part.chunks[at] = Chunk::Kept;
                part.copy_lanes(first, chunk, sectors);
            }
            follows_stamps = has_stamps;
        }
        part
    }

    fn set_stamp(&mut self, sector: usize, stamp: Stamp, part_sectors: usize) {
        if self.stamps.is_empty() {
            self.stamps = vec![Stamp::Foreign; part_sectors];
        }
        self.stamps[sector] = stamp;
    }

    /// Copies the lanes of a chunk that begins at the part's sector `first`.
    fn copy_lanes(&mut self, first: usize, chunk: &[u8], part_sectors: usize) {
        if self.bytes.is_empty() {
            // Untouched zero pages use no memory.
            self.bytes = vec![0; part_sectors * LANE];
        }
        for (within_part, sector) in (first..).zip(chunk.chunks(SECTOR)) {
            let lane = &sector[..sector.len().min(LANE)];
            let start = within_part * LANE;
            self.bytes[start..start + lane.len()].copy_from_slice(lane);
        }
    }

    fn chunk(&self, at: usize) -> Chunk {
        self.chunks.get(at).copied().unwrap_or(Chunk::Zero)
    }

    fn stamp(&self, sector: usize) -> Stamp {
        self.stamps.get(sector).copied().unwrap_or(Stamp::Foreign)
    }
}

/// Has no early exit within a step, so that the compiler vectorizes it.
fn all_zero(bytes: &[u8]) -> bool {
    const STEP_BYTES: usize = 1024;
    bytes.chunks(STEP_BYTES).all(|step| step.iter().fold(0, |any, &byte| any | byte) == 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segment::sector::stamp_of;

    const PARTS: usize = 3;
    const CHUNK_BYTES: usize = CHUNK_BLOCKS.real() * BLOCK;
    const CHUNK_LANES: usize = CHUNK_BYTES / SECTOR * LANE;
    const PART_BYTES: usize = PART_CHUNKS.real() * CHUNK_BYTES;
    const PART_LANES: usize = PART_CHUNKS.real() * CHUNK_LANES;

    /// A file of segment 5 that segment 7 has partly overwritten, with some zeros and a partial sector at the end.
    fn recycled() -> Vec<u8> {
        let mut file = vec![0; PARTS * PART_BYTES + 100];
        let ours = [
            0..9 * SECTOR,
            6 * CHUNK_BYTES..7 * CHUNK_BYTES,
            PART_BYTES + 3 * CHUNK_BYTES..PART_BYTES + 4 * CHUNK_BYTES,
        ];
        for (number, sector) in file.as_chunks_mut::<SECTOR>().0.iter_mut().enumerate() {
            let segment = if ours.iter().any(|range| range.contains(&(number * SECTOR))) { 7 } else { 5 };
            sector[..LANE].fill(number as u8 | 1);
            sector[LANE..].copy_from_slice(&stamp_of(segment, number as u64).to_le_bytes());
        }
        file[2 * PART_BYTES + CHUNK_BYTES..2 * PART_BYTES + 5 * CHUNK_BYTES].fill(0);
        file[PARTS * PART_BYTES..].fill(3);
        file
    }

    fn read(file: &[u8], foreign: ForeignSectors) -> Lanes {
        let lanes = Lanes::new(file.len() as u64);
        // Out of order.
        for at in (0..lanes.parts()).rev() {
            let from = at * PART_BYTES;
            lanes.fill(at, 7, &file[from..file.len().min(from + PART_BYTES)], foreign);
        }
        lanes
    }

    #[test]
    fn only_skipped_sectors_differ_and_are_reported() {
        let file = recycled();
        let all = read(&file, ForeignSectors::Keep);
        let fewer = read(&file, ForeignSectors::Skip);
        let stamps =
            |lanes: &Lanes| (0..lanes.sectors()).map(|sector| lanes.stamp(sector)).collect::<Vec<_>>();
        assert_eq!(stamps(&all), stamps(&fewer));
        let written: Vec<_> = all.written_from(100).collect();
        let expected = (100..all.sectors()).filter(|&sector| all.stamp(sector) != Stamp::Foreign);
        assert_eq!(written, expected.collect::<Vec<_>>());
        assert_eq!(all.written(), written.last().unwrap() + 1);
        assert_eq!(all.is_blank(), fewer.is_blank());
        let mut missed = 0;
        let mut same = 0;
        for (sector, content) in file.chunks(SECTOR).enumerate() {
            let lane = (sector * LANE) as u64;
            let mut expected = content[..content.len().min(LANE)].to_vec();
            expected.resize(LANE, 0);
            assert_eq!(all.get(lane, LANE as u64), expected, "sector {sector}");
            fewer.missed.store(false, Ordering::Relaxed);
            let found = fewer.get(lane, LANE as u64) == expected;
            match fewer.missed() {
                true => missed += 1,
                false => same += 1,
            }
            assert!(found || fewer.missed(), "sector {sector} differs, but is not reported as missed");
            assert!(!fewer.missed() || fewer.stamp_at(lane) == Stamp::Foreign);
            fewer.missed.store(false, Ordering::Relaxed);
            assert!(
                fewer.is_zero(lane, lane + LANE as u64) == expected.iter().all(|&b| b == 0) || fewer.missed()
            );
        }
        assert!(!all.missed());
        assert!(missed > same, "{missed} sectors skipped, {same} kept");
    }

    #[test]
    fn reports_a_range_that_ends_in_a_skipped_chunk() {
        let lanes = read(&recycled(), ForeignSectors::Skip);
        let first =
            lanes.part(0).chunks.iter().position(|&chunk| chunk == Chunk::Skipped).unwrap() * CHUNK_LANES;
        lanes.get(first as u64 - 8, 8);
        assert!(!lanes.missed());
        lanes.get(first as u64 - 8, 9);
        assert!(lanes.missed());
    }

    #[test]
    fn reads_stop_at_the_end_of_the_file() {
        let lanes = read(&[0; 1000], ForeignSectors::Keep);
        assert_eq!(lanes.sectors(), 2);
        assert!(lanes.is_blank() && lanes.is_zero(0, u64::MAX) && lanes.is_zero(5000, 9000));
        assert_eq!(lanes.get(1000, 72).len(), 8);
        assert_eq!(lanes.get(1009, u64::MAX).len(), 0);
    }

    #[test]
    fn a_range_over_two_parts_is_joined() {
        let file = recycled();
        let lanes = read(&file, ForeignSectors::Keep);
        let from = (PART_LANES - 100) as u64;
        let joined: Vec<u8> = (from..from + 200).map(|at| lanes.get(at, 1)[0]).collect();
        assert_eq!(lanes.get(from, 200), joined);
        let all = lanes.get(0, u64::MAX);
        assert_eq!(all.len() as u64, lanes.lane_bytes());
        assert_eq!(all[from as usize..][..200], joined);
    }

    #[test]
    fn a_read_waits_for_missing_parts() {
        let file = recycled();
        let lanes = Lanes::new(file.len() as u64);
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| (lanes.get(PART_LANES as u64 - 1, 2).into_owned(), lanes.written()));
            for at in [3, 1, 0, 2] {
                let from = at * PART_BYTES;
                lanes.fill(at, 7, &file[from..file.len().min(from + PART_BYTES)], ForeignSectors::Keep);
            }
            let all = read(&file, ForeignSectors::Keep);
            let expected = (all.get(PART_LANES as u64 - 1, 2).into_owned(), all.written());
            assert_eq!(reader.join().unwrap(), expected);
        });
    }
}
