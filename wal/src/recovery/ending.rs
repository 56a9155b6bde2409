//! Decides how the newest segment ends: cleanly, with a torn write, or with corruption.
//!
//! This is the core of recovery. An invalid frame is either a torn write that was never acknowledged, or corruption of
//! acknowledged data. A later segment proves that the frame was durable, and so does a later frame whose watermark
//! covers it. Without such proof the sectors decide: a torn write lacks at least one, which its stamp shows. The frames
//! after a torn one were in flight with it, and are discarded. The crate's front page has the cases as a table.

use base::mutants::fault;

use super::scan::{Frame, NoFrame, Scanned, Successor};
use crate::depth::MAX_WRITES_IN_FLIGHT;
use crate::error::{Error, Evidence};
use crate::recovered::TornTail;
use crate::segment::frame::{self, ChainEnd, FrameHeader};
use crate::segment::header::FIRST_FRAME_POSITION;
use crate::segment::sector::{BLOCK_LANES, LANE, SECTOR, Stamp, offset_of, sector_of, sector_position};

/// How the frames of the newest segment end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// Nothing was written after the last frame.
    Clean,
    /// A torn write follows the last frame. The rest of this segment is not used.
    Torn { bytes: u64 },
}

impl Scanned {
    /// Sets the ending, or fails for corruption. `stop` says why the scan has found no further frame.
    pub(super) fn decide_ending(&mut self, stop: &NoFrame, successor: &Successor<'_>) -> Result<(), Error> {
        self.ending = self.classify_stop(stop, successor)?;

        // A torn frame can have a valid checksum. It must be discarded before its missing stamp counts as corruption.
        self.discard_unstamped_frames(successor);
        let last_stamp = self.check_stamps(Evidence::WholeOnDisk)?;
        if last_stamp == Stamp::Foreign && self.ending == Ending::Clean {
            self.ending = Ending::Torn { bytes: 0 };
        }
        Ok(())
    }

    pub(crate) fn is_torn(&self) -> bool {
        self.ending != Ending::Clean
    }

    pub(super) fn torn_tail(&self) -> Option<TornTail> {
        let Ending::Torn { bytes } = self.ending else { return None };
        Some(TornTail { file: self.path.clone(), offset: offset_of(self.end.next_position()), bytes })
    }

    fn classify_stop(&self, stop: &NoFrame, successor: &Successor<'_>) -> Result<Ending, Error> {
        let position = self.end.next_position();
        fault!(WalFault::TruncatesCorruption, return Ok(self.torn_from(position)));
        if stop.is_contradiction {
            return Err(self.missing_frame(stop, Evidence::Contradiction));
        }

        // Looks for proof that the missing frame was durable.
        let known_bytes = stop.header.map_or(frame::ALIGNMENT, |header| header.frame_bytes());
        if let Some(evidence) = self.later_frame(position + known_bytes, self.end.sequence + 1) {
            return Err(self.missing_frame(stop, evidence));
        }
        if self.frames.is_empty()
            && let Some(evidence) = self.proof_of_first_frame(successor)
        {
            return Err(self.missing_frame(stop, evidence));
        }

        // There is none, so the sectors decide.
        match stop.header {
            Some(header) => self.classify_invalid_frame(stop, position, &header),
            None => self.classify_missing_header(stop, position),
        }
    }

    /// A valid header with an invalid frame is torn if a sector of the frame is missing, and any later write may
    /// have been in flight with it.
    fn classify_invalid_frame(
        &self,
        stop: &NoFrame,
        position: u64,
        header: &FrameHeader,
    ) -> Result<Ending, Error> {
        let first_sector = sector_of(position);
        let last_sector = sector_of(position + header.frame_bytes() - 1);
        let later_sector = self.lanes.written_from(last_sector + 1).next();
        if let Some(sector) = later_sector
            && !self.may_be_overlapped(position, header)
        {
            return Err(self.missing_frame(stop, Evidence::LaterWrite { offset: (sector * SECTOR) as u64 }));
        }

        fault!(Mutant::TornTailRefused, return Err(self.missing_frame(stop, Evidence::WholeOnDisk)));
        let lacks_sector =
            (first_sector..=last_sector).any(|sector| self.lanes.stamp(sector) == Stamp::Foreign);
        if !lacks_sector {
            return Err(self.missing_frame(stop, Evidence::WholeOnDisk));
        }
        match later_sector {
            Some(_) => Ok(self.torn_from(position)),
            None => Ok(Ending::Torn { bytes: header.frame_bytes() }),
        }
    }

    /// Without a frame header, the log ends here, unless unexpected data follows.
    fn classify_missing_header(&self, stop: &NoFrame, position: u64) -> Result<Ending, Error> {
        // If a header does not fit into the last frame's sector, the rest of that sector has zeros.
        let end = self.end.position;
        let has_bytes_in_gap =
            self.lanes.stamp_at(end) == Stamp::Ours && position > end && !self.lanes.is_zero(end, position);
        if has_bytes_in_gap {
            return Err(self.missing_frame(stop, Evidence::WholeOnDisk));
        }

        let next_sector = sector_position(sector_of(position) + 1);
        let unwritten_from = match self.lanes.stamp_at(position) {
            // The last frame ends in this sector.
            Stamp::Ours if self.lanes.is_zero(position, next_sector) => next_sector,
            // A frame header lies within one sector, so it cannot be torn.
            Stamp::Ours | Stamp::Corrupt => return Err(self.missing_frame(stop, Evidence::WholeOnDisk)),
            Stamp::Foreign if position.is_multiple_of(LANE as u64) => position,
            // The last frame ends in this sector, which lacks its stamp.
            Stamp::Foreign => return Ok(self.torn_from(position)),
        };

        // A write may have lost its first sector, but not a later one.
        let has_later_sectors = self.lanes.written_from(sector_of(unwritten_from)).next().is_some();
        let has_garbage = !self.header.recycled && !self.lanes.is_zero(unwritten_from, u64::MAX);
        if has_later_sectors || has_garbage {
            return Ok(self.torn_from(position));
        }
        Ok(Ending::Clean)
    }

    /// Discards the frames from the first that lacks a stamp, unless something proves that it was durable.
    fn discard_unstamped_frames(&mut self, successor: &Successor<'_>) {
        // Only the newest frames can have been in flight.
        let mut recent = self.frames.len().saturating_sub(MAX_WRITES_IN_FLIGHT)..self.frames.len();
        let Some(at) = recent.find(|&at| self.lacks_stamp(&self.frames[at])) else { return };
        let Frame { position, header, .. } = self.frames[at];

        let is_last_write = at + 1 == self.frames.len() && self.ending == Ending::Clean;
        let was_durable = if is_last_write {
            at == 0 && self.proof_of_first_frame(successor).is_some()
        } else {
            !self.may_be_overlapped(position, &header)
                || self.later_frame(position + header.frame_bytes(), header.sequence).is_some()
        };
        if was_durable {
            return;
        }

        self.ending = if is_last_write {
            Ending::Torn { bytes: header.frame_bytes() }
        } else {
            self.torn_from(position)
        };
        self.frames.truncate(at);
        self.end = ChainEnd {
            position: self.frames.last().map_or(FIRST_FRAME_POSITION, Frame::end),
            sequence: header.sequence - 1,
            checksum: header.previous_checksum,
        };
        // A release that only a discarded frame records has not happened.
        self.oldest = self.frames.iter().map(|frame| frame.header.oldest).fold(self.header.oldest, u64::max);
    }

    /// Whether an inner sector of a valid frame has no stamp. In a fresh file, a torn write that misses only all-zero
    /// sectors still has a valid checksum.
    fn lacks_stamp(&self, frame: &Frame) -> bool {
        let mut inner_sectors = sector_of(frame.position) + 1..sector_of(frame.end() - 1);
        inner_sectors.any(|sector| self.lanes.stamp(sector) == Stamp::Foreign)
    }

    /// Whether a later write may have begun before this frame was durable. The log allows that only after a frame that
    /// ends at a block boundary and is not written with the segment's header.
    fn may_be_overlapped(&self, position: u64, header: &FrameHeader) -> bool {
        let ends_at_block_boundary = (position + header.frame_bytes()).is_multiple_of(BLOCK_LANES);
        let starts_segment = header.sequence == self.header.sequence && !self.header.is_written_alone;
        ends_at_block_boundary && !starts_segment
    }

    /// The next file is preallocated only after the write of this segment's header, which has the first frame too.
    fn proof_of_first_frame(&self, successor: &Successor<'_>) -> Option<Evidence> {
        match *successor {
            Successor::Preallocated(id) if !self.header.is_written_alone => {
                Some(Evidence::LaterSegment { id })
            }
            _ => None,
        }
    }

    /// Finds a frame from the position `from` on whose watermark proves that the frame `sequence` was durable.
    pub(super) fn later_frame(&self, from: u64, sequence: u64) -> Option<Evidence> {
        fault!(WalFault::IgnoresWatermark, return None);
        // The chain is broken, so this tries every position at which a frame can begin.
        for sector in self.lanes.written_from(sector_of(from)) {
            let first = sector_position(sector);
            let last = first + (LANE - frame::HEADER) as u64;
            for position in (first..=last).step_by(frame::ALIGNMENT as usize) {
                let bytes = self.lanes.get(position, frame::HEADER as u64);
                if position < from || !FrameHeader::has_magic(&bytes) {
                    continue;
                }
                if let Ok(header) = FrameHeader::decode(&bytes, self.header.id, position)
                    && header.watermark >= sequence
                {
                    return Some(Evidence::LaterFrame {
                        offset: offset_of(position),
                        sequence: header.sequence,
                    });
                }
            }
        }
        None
    }

    /// A torn write from a position to the last sector that this segment wrote.
    fn torn_from(&self, position: u64) -> Ending {
        let written_bytes = self.lanes.written() as u64 * SECTOR as u64;
        Ending::Torn { bytes: written_bytes.saturating_sub(offset_of(position)) }
    }
}
