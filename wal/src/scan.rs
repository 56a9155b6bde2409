//! Scans one segment and classifies its end.
//!
//! This classification is the core of recovery. An invalid frame is either a torn write that was never acknowledged, or
//! corruption of acknowledged data. A later segment proves that the frame was durable, and so does a later frame whose
//! watermark covers it. Without such proof the sectors decide: a torn write lacks at least one, which its stamp shows
//! (`segment/sector.rs`). The frames after a torn one were in flight with it, and are discarded.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mutants::fault;

use crate::batch::{Entry, HardState};
use crate::depth::MAX_WRITES_IN_FLIGHT;
use crate::error::{Corruption, Error, Evidence};
use crate::segment::frame::{self, FrameHeader};
use crate::segment::header::SegmentHeader;
use crate::segment::lanes::Lanes;
use crate::segment::payload::{Decoded, PayloadDecoder};
use crate::segment::sector::{BLOCK_LANES, LANE, Mark, SECTOR, offset_of};

/// A frame with a valid checksum.
pub(crate) struct Frame {
    pub(crate) position: u64,
    pub(crate) header: FrameHeader,
    pub(crate) checksum: u32,
    pub(crate) hard_state: Option<HardState>,
    pub(crate) entries: Vec<Entry>,
    /// The bytes that compression has saved.
    pub(crate) saved_bytes: u64,
}

/// How the frames of the newest segment end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tail {
    /// Nothing was written after the last frame.
    Clean,
    /// A torn write follows the last frame. The rest of this segment is not used.
    Torn { bytes: u64 },
}

/// The file that follows the segment.
pub(crate) enum Successor<'a> {
    Nothing,
    /// A file that was preallocated after this segment's first frame was durable.
    Preallocated(u64),
    /// A started segment, whose header records where this one ends.
    Started(&'a SegmentHeader),
}

pub(crate) struct Scanned {
    pub(crate) path: PathBuf,
    pub(crate) header: SegmentHeader,
    pub(crate) frames: Vec<Frame>,
    pub(crate) lanes: Arc<Lanes>,
    payloads: Box<PayloadDecoder>,
    /// Position after the last frame.
    pub(crate) end: u64,
    /// Sequence and checksum of the last frame, in this or an earlier segment.
    pub(crate) sequence: u64,
    pub(crate) checksum: u32,
    pub(crate) oldest: u64,
    pub(crate) tail: Tail,
}

/// Why there is no valid frame at a position.
struct NoFrame {
    reason: &'static str,
    header: Option<FrameHeader>,
    contradiction: bool,
}

/// Scans a segment with a valid header, and passes each frame to `on_frame` once it is verified. Of these, only the
/// last may turn out to be torn. `file_bytes` is the file's actual length.
pub(crate) fn scan(
    path: &Path,
    header: SegmentHeader,
    lanes: Arc<Lanes>,
    file_bytes: u64,
    successor: &Successor<'_>,
    on_frame: &mut dyn FnMut(&mut Frame),
) -> Result<Scanned, Error> {
    let mut scanned = unscanned(path, header, lanes);
    if file_bytes > scanned.header.file_bytes {
        return Err(scanned.corruption(
            scanned.header.file_bytes,
            format!("the file to end after {} bytes", scanned.header.file_bytes),
            format!("{} more", file_bytes - scanned.header.file_bytes),
            Evidence::WholeOnDisk,
        ));
    }
    if file_bytes < scanned.header.file_bytes {
        // A segment has its full length before it gets its name and header, so a torn write cannot shorten it.
        return Err(scanned.corruption(
            file_bytes,
            format!("the file to end after {} bytes", scanned.header.file_bytes),
            format!("the end after {file_bytes}"),
            Evidence::Named,
        ));
    }
    let mut may_be_torn = false;
    let stop = loop {
        if let Successor::Started(next) = successor
            && scanned.end >= next.previous_end
        {
            scanned.check_link(next)?;
            scanned.check_marks(Some(next.id))?;
            return Ok(scanned);
        }
        match scanned.frame_at(frame::start_at(scanned.end)) {
            Ok(mut frame) => {
                if !may_be_torn {
                    on_frame(&mut frame);
                    may_be_torn = scanned.may_be_overlapped(frame.position, &frame.header)
                        && scanned.lacks_stamp(&frame);
                }
                scanned.accept(frame);
            }
            Err(no_frame) => break no_frame,
        }
    };
    if let Successor::Started(next) = successor {
        return Err(scanned.no_frame(&stop, Evidence::LaterSegment { id: next.id }));
    }
    scanned.tail = scanned.classify_tail(&stop, successor)?;
    scanned.discard_unstamped_frames(successor);
    if scanned.check_marks(None)? == Mark::Foreign && scanned.tail == Tail::Clean {
        scanned.tail = Tail::Torn { bytes: 0 };
    }
    Ok(scanned)
}

/// Checks that a file without a header was never started. A torn first write leaves at most one frame; a later frame
/// proves that the header was durable. `header` is the header that the segment would have.
pub(crate) fn check_never_started(
    path: &Path,
    header: SegmentHeader,
    lanes: Arc<Lanes>,
) -> Result<(), Error> {
    let scanned = unscanned(path, header, lanes);
    match scanned.later_frame(LANE as u64, scanned.sequence + 1) {
        None => Ok(()),
        Some((offset, sequence)) => Err(scanned.corruption(
            0,
            format!("the header of segment {}", scanned.header.id),
            "none".to_owned(),
            Evidence::LaterFrame { offset, sequence },
        )),
    }
}

/// Scans up to the first invalid frame, without classifying the end.
pub(crate) fn valid_frames(path: &Path, header: SegmentHeader, lanes: Arc<Lanes>) -> Scanned {
    let mut scanned = unscanned(path, header, lanes);
    while let Ok(frame) = scanned.frame_at(frame::start_at(scanned.end)) {
        scanned.accept(frame);
    }
    scanned
}

fn unscanned(path: &Path, header: SegmentHeader, lanes: Arc<Lanes>) -> Scanned {
    Scanned {
        path: path.to_path_buf(),
        frames: Vec::new(),
        lanes,
        payloads: Box::new(PayloadDecoder::new(header.file_bytes)),
        end: LANE as u64,
        sequence: header.sequence - 1,
        checksum: header.previous_checksum,
        oldest: header.oldest,
        tail: Tail::Clean,
        header,
    }
}

impl Scanned {
    /// Frees the contents. The segment can still be replayed, but not appended to.
    pub(crate) fn forget_lanes(&mut self) {
        self.lanes = Arc::new(Lanes::new(0));
        *self.payloads = PayloadDecoder::new(0);
    }

    /// Frees the contents, except the last block, which the next append rewrites.
    pub(crate) fn forget_lanes_but_last_block(&mut self) {
        self.lanes = Arc::new(self.lanes.copy_around(self.end.saturating_sub(BLOCK_LANES)..self.end));
    }

    fn accept(&mut self, frame: Frame) {
        self.end = frame.position + frame.header.frame_bytes();
        self.sequence = frame.header.sequence;
        self.oldest = self.oldest.max(frame.header.oldest);
        self.checksum = frame.checksum;
        self.frames.push(frame);
    }

    /// The next frame of the chain, if it is at this position.
    fn frame_at(&mut self, position: u64) -> Result<Frame, NoFrame> {
        let fail = |reason, header, contradiction| NoFrame { reason, header, contradiction };
        let lanes = Arc::clone(&self.lanes);
        let bytes = lanes.get(position, frame::HEADER as u64);
        let header =
            FrameHeader::decode(&bytes, self.header.id, position).map_err(|why| fail(why, None, false))?;
        if header.sequence != self.sequence + 1 {
            return Err(fail("a frame with the wrong sequence", Some(header), true));
        }
        let previous = header.previous;
        fault!(WalFault::IgnoresChain, let previous = self.checksum);
        if previous != self.checksum {
            return Err(fail("a frame with the wrong previous checksum", Some(header), true));
        }
        if !lanes.is_zero(self.end, position) {
            return Err(fail("nonzero bytes before the frame", Some(header), true));
        }
        let bytes = lanes.get(position, header.frame_bytes());
        let checksum = header.checksum_of(&bytes).map_err(|why| fail(why, Some(header), false))?;
        let Decoded { hard_state, entries, saved_bytes } =
            self.payloads.decode(&header, &bytes).map_err(|why| fail(why, Some(header), true))?;
        Ok(Frame { position, header, checksum, hard_state, entries, saved_bytes })
    }

    /// Whether the next file proves that this segment's first frame was durable.
    fn confirms_first_frame(&self, successor: &Successor<'_>) -> bool {
        matches!(successor, Successor::Preallocated(_)) && !self.header.bare
    }

    /// Whether a later write may have begun before this frame was durable. The log allows that only after a frame that
    /// ends at a block boundary and is not written with the segment's header.
    fn may_be_overlapped(&self, position: u64, header: &FrameHeader) -> bool {
        (position + header.frame_bytes()).is_multiple_of(BLOCK_LANES)
            && (self.header.bare || header.sequence != self.header.sequence)
    }

    /// Whether an inner sector of a valid frame has no stamp. In a fresh file, a torn write that misses only all-zero
    /// sectors still has a valid checksum.
    fn lacks_stamp(&self, frame: &Frame) -> bool {
        let end = frame.position + frame.header.frame_bytes();
        let mut sectors = frame.position / LANE as u64 + 1..(end - 1) / LANE as u64;
        sectors.any(|sector| self.lanes.mark(sector as usize) == Mark::Foreign)
    }

    /// Discards the frames from the first that lacks a stamp, unless something proves that it was durable.
    fn discard_unstamped_frames(&mut self, successor: &Successor<'_>) {
        let mut recent = self.frames.len().saturating_sub(MAX_WRITES_IN_FLIGHT)..self.frames.len();
        let Some(at) = recent.find(|&at| self.lacks_stamp(&self.frames[at])) else { return };
        let Frame { position, header, .. } = self.frames[at];
        let is_last_write = at + 1 == self.frames.len() && self.tail == Tail::Clean;
        let was_durable = match is_last_write {
            true => at == 0 && self.confirms_first_frame(successor),
            false => {
                !self.may_be_overlapped(position, &header)
                    || self.later_frame(position + header.frame_bytes(), header.sequence).is_some()
            }
        };
        if was_durable {
            return;
        }
        let bytes = if is_last_write { header.frame_bytes() } else { self.bytes_after(position) };
        self.tail = Tail::Torn { bytes };
        self.sequence = header.sequence - 1;
        self.checksum = header.previous;
        self.frames.truncate(at);
        self.end =
            self.frames.last().map_or(LANE as u64, |frame| frame.position + frame.header.frame_bytes());
        let oldest = self.frames.iter().map(|frame| frame.header.oldest);
        self.oldest = oldest.fold(self.header.oldest, u64::max);
    }

    /// Checks this segment's end against the next segment's header.
    fn check_link(&self, next: &SegmentHeader) -> Result<(), Error> {
        let found = (self.end, self.sequence, self.checksum);
        let expected = (next.previous_end, next.sequence - 1, next.previous_checksum);
        if found == expected && self.header.metadata == next.metadata {
            return Ok(());
        }
        let describe = |(end, sequence, checksum): (u64, u64, u32)| {
            format!(
                "a segment that ends at {} with frame {sequence}, checksum {checksum:08x}",
                offset_of(end)
            )
        };
        Err(Error::Foreign { path: self.path.clone(), expected: describe(expected), found: describe(found) })
    }

    /// Checks that every sector of the accepted frames has this segment's stamp. Only the last sector may have none, if
    /// the file was truncated after the frame; returns that sector's mark.
    fn check_marks(&self, next: Option<u64>) -> Result<Mark, Error> {
        let last = (self.end - 1) / LANE as u64;
        for sector in 0..=last {
            let mark = self.lanes.mark(sector as usize);
            if mark == Mark::Ours {
                continue;
            }
            if sector == last && mark == Mark::Foreign {
                return Ok(mark);
            }
            let evidence = next.map_or(Evidence::WholeOnDisk, |id| Evidence::LaterSegment { id });
            return Err(self.corruption(
                sector * SECTOR as u64 + LANE as u64,
                "the sector's stamp".to_owned(),
                "a wrong stamp in a valid frame".to_owned(),
                evidence,
            ));
        }
        Ok(Mark::Ours)
    }

    fn classify_tail(&self, stop: &NoFrame, successor: &Successor<'_>) -> Result<Tail, Error> {
        let at = frame::start_at(self.end);
        fault!(WalFault::TruncatesCorruption, return Ok(Tail::Torn { bytes: self.bytes_after(at) }));
        if stop.contradiction {
            return Err(self.no_frame(stop, Evidence::Contradiction));
        }
        let beyond = at + stop.header.map_or(8, |header| header.frame_bytes());
        if let Some((offset, sequence)) = self.later_frame(beyond, self.sequence + 1) {
            return Err(self.no_frame(stop, Evidence::LaterFrame { offset, sequence }));
        }
        if let Successor::Preallocated(id) = successor
            && self.frames.is_empty()
            && self.confirms_first_frame(successor)
        {
            return Err(self.no_frame(stop, Evidence::LaterSegment { id: *id }));
        }
        if let Some(header) = stop.header {
            return self.classify_invalid_frame(stop, at, &header);
        }
        self.classify_end(stop, at)
    }

    /// A valid header with an invalid frame is torn if a sector of the frame is missing, and any later write may
    /// have been in flight with it.
    fn classify_invalid_frame(&self, stop: &NoFrame, at: u64, header: &FrameHeader) -> Result<Tail, Error> {
        let first = (at / LANE as u64) as usize;
        let after_frame = (at + header.frame_bytes()).div_ceil(LANE as u64) as usize;
        let later_write = self.lanes.written_from(after_frame).next();
        if let Some(sector) = later_write.filter(|_| !self.may_be_overlapped(at, header)) {
            return Err(self.no_frame(stop, Evidence::LaterWrite { offset: (sector * SECTOR) as u64 }));
        }
        fault!(Mutant::TornTailRefused, return Err(self.no_frame(stop, Evidence::WholeOnDisk)));
        if (first..after_frame).any(|sector| self.lanes.mark(sector) == Mark::Foreign) {
            let bytes = if later_write.is_some() { self.bytes_after(at) } else { header.frame_bytes() };
            return Ok(Tail::Torn { bytes });
        }
        Err(self.no_frame(stop, Evidence::WholeOnDisk))
    }

    /// Without a frame header, the log ends here, unless unexpected data follows.
    fn classify_end(&self, stop: &NoFrame, at: u64) -> Result<Tail, Error> {
        let sector = at / LANE as u64;
        let sector_end = (sector + 1) * LANE as u64;
        let before_is_ours = self.lanes.mark_at(self.end.min(at)) == Mark::Ours;
        if at > self.end && before_is_ours && !self.lanes.is_zero(self.end, at) {
            return Err(self.no_frame(stop, Evidence::WholeOnDisk));
        }
        let mut unwritten_from = sector_end;
        match self.lanes.mark_at(at) {
            Mark::Ours if self.lanes.is_zero(at, sector_end) => {}
            Mark::Ours | Mark::Corrupt => return Err(self.no_frame(stop, Evidence::WholeOnDisk)),
            Mark::Foreign if !at.is_multiple_of(LANE as u64) => {
                return Ok(Tail::Torn { bytes: self.bytes_after(at) });
            }
            Mark::Foreign => unwritten_from = at,
        }
        let first = (unwritten_from / LANE as u64) as usize;
        let begun = self.lanes.written_from(first).next().is_some();
        let garbage = !self.header.recycled && !self.lanes.is_zero(unwritten_from, u64::MAX);
        if begun || garbage {
            return Ok(Tail::Torn { bytes: self.bytes_after(at) });
        }
        Ok(Tail::Clean)
    }

    /// Finds a frame after `from` that was written after frame `sequence` was durable. Returns its offset and sequence.
    fn later_frame(&self, from: u64, sequence: u64) -> Option<(u64, u64)> {
        fault!(WalFault::IgnoresWatermark, return None);
        let first = (from / LANE as u64) as usize;
        for sector in self.lanes.written_from(first) {
            let start = (sector * LANE) as u64;
            for position in (start..=start + (LANE - frame::HEADER) as u64).step_by(8) {
                let bytes = self.lanes.get(position, frame::HEADER as u64);
                if position < from || !FrameHeader::has_magic(&bytes) {
                    continue;
                }
                match FrameHeader::decode(&bytes, self.header.id, position) {
                    Ok(header) if header.watermark >= sequence => {
                        return Some((offset_of(position), header.sequence));
                    }
                    _ => {}
                }
            }
        }
        None
    }

    /// File bytes from a position to the last sector that this segment wrote.
    fn bytes_after(&self, position: u64) -> u64 {
        let written = self.lanes.written();
        (written as u64 * SECTOR as u64).saturating_sub(offset_of(position))
    }

    fn no_frame(&self, stop: &NoFrame, evidence: Evidence) -> Error {
        let expected = format!("frame {} of segment {}", self.sequence + 1, self.header.id);
        self.corruption(offset_of(frame::start_at(self.end)), expected, stop.reason.to_owned(), evidence)
    }

    pub(crate) fn corruption(
        &self,
        offset: u64,
        expected: String,
        found: String,
        evidence: Evidence,
    ) -> Error {
        Box::new(Corruption { path: self.path.clone(), offset, expected, found, evidence }).into()
    }
}
