//! Follows the chain of frames in one segment. `ending.rs` decides what it means if the chain of the newest one stops.

use std::path::PathBuf;
use std::sync::Arc;

use base::mutants::fault;

use super::Recovery;
use super::ending::Ending;
use super::reading::{ReadRequest, ReadSegment};
use crate::batch::{Entry, HardState};
use crate::error::{Corruption, Error, Evidence};
use crate::io::{Access, AlignedBuffer};
use crate::segment::frame::{self, ChainEnd, FrameHeader};
use crate::segment::header::SegmentHeader;
use crate::segment::lanes::{ForeignSectors, Lanes};
use crate::segment::payload::{Decoded, PayloadDecoder};
use crate::segment::sector::{
    BLOCK_LANES, LANE, LaneWriter, SECTOR, Stamp, block_offset, block_position, offset_of, sector_of,
};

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

impl Frame {
    /// The position after the frame.
    pub(super) fn end(&self) -> u64 {
        self.position + self.header.frame_bytes()
    }
}

/// The file that follows a segment.
pub(crate) enum Successor<'a> {
    Nothing,
    /// A file that was preallocated after the segment's first frame was durable.
    Preallocated(u64),
    /// A started segment, whose header records where the previous one ends.
    Started(&'a SegmentHeader),
}

/// A segment and the frames that the scan has accepted.
pub(crate) struct Scanned {
    pub(crate) path: PathBuf,
    pub(crate) header: SegmentHeader,
    pub(crate) frames: Vec<Frame>,
    pub(super) lanes: Arc<Lanes>,
    payloads: Box<PayloadDecoder>,
    pub(crate) end: ChainEnd,
    /// The lowest segment id that the log needs after the last frame.
    pub(crate) oldest: u64,
    pub(super) ending: Ending,
}

/// Why there is no valid frame at a position.
pub(super) struct NoFrame {
    pub(super) reason: &'static str,
    /// The frame's header, if that is valid.
    pub(super) header: Option<FrameHeader>,
    /// No torn write can have this result.
    pub(super) is_contradiction: bool,
}

impl Recovery<'_> {
    /// Reads and scans a started segment, and passes each frame to `on_frame` once it is verified. The last ones may
    /// still turn out to be torn. If the scan needs sectors that the read skipped, it starts again from the first
    /// frame. Keeps the contents in memory only for the newest segment.
    pub(crate) fn scan_segment(
        &self,
        header: &SegmentHeader,
        successor: &Successor<'_>,
        on_frame: &mut dyn FnMut(&mut Frame),
    ) -> Result<Scanned, Error> {
        let is_newest = !matches!(successor, Successor::Started(_));
        let mut request = ReadRequest {
            id: header.id,
            file_bytes: header.file_bytes,
            access: if is_newest { self.access } else { Access::Read },
            // In a fresh file, data without a stamp is significant.
            foreign: if header.recycled { ForeignSectors::Skip } else { ForeignSectors::Keep },
        };
        loop {
            let (scanned, has_missed_sectors) = self.read_while(request, |file| {
                let scanned = scan(&file, header.clone(), successor, on_frame);
                (scanned, file.lanes.missed())
            })?;
            if has_missed_sectors {
                request.foreign = ForeignSectors::Keep;
                continue;
            }
            let mut scanned = scanned?;
            if !is_newest {
                scanned.forget_lanes();
            }
            return Ok(scanned);
        }
    }
}

fn scan(
    file: &ReadSegment,
    header: SegmentHeader,
    successor: &Successor<'_>,
    on_frame: &mut dyn FnMut(&mut Frame),
) -> Result<Scanned, Error> {
    let mut scanned = Scanned::new(file, header);
    scanned.check_length(file.file_bytes)?;
    match successor {
        Successor::Started(next) => scanned.scan_up_to(next, on_frame)?,
        Successor::Nothing | Successor::Preallocated(_) => {
            let stop = scanned.scan_to_invalid_frame(on_frame);
            scanned.decide_ending(&stop, successor)?;
        }
    }
    Ok(scanned)
}

/// Scans up to the first invalid frame, without classifying the end.
pub(crate) fn valid_frames(file: &ReadSegment, header: SegmentHeader) -> Scanned {
    let mut scanned = Scanned::new(file, header);
    while let Ok(frame) = scanned.next_frame() {
        scanned.accept(frame);
    }
    scanned
}

impl Scanned {
    /// A segment before its first frame is scanned.
    pub(super) fn new(file: &ReadSegment, header: SegmentHeader) -> Self {
        Scanned {
            path: file.path.clone(),
            frames: Vec::new(),
            lanes: Arc::clone(&file.lanes),
            payloads: Box::new(PayloadDecoder::new(header.file_bytes)),
            end: header.chain_start(),
            oldest: header.oldest,
            ending: Ending::Clean,
            header,
        }
    }

    fn check_length(&self, file_bytes: u64) -> Result<(), Error> {
        let expected_bytes = self.header.file_bytes;
        if file_bytes == expected_bytes {
            return Ok(());
        }
        let expected = format!("the file to end after {expected_bytes} bytes");
        if file_bytes > expected_bytes {
            let found = format!("{} more", file_bytes - expected_bytes);
            return Err(self.corruption(expected_bytes, expected, found, Evidence::WholeOnDisk));
        }
        // A segment has its full length before it gets its name and header, so a torn write cannot shorten it.
        Err(self.corruption(file_bytes, expected, format!("the end after {file_bytes}"), Evidence::Named))
    }

    /// Scans up to the end that the next segment's header records. All of that was durable, so any defect is
    /// corruption. The frames after it were never acknowledged.
    fn scan_up_to(
        &mut self,
        next: &SegmentHeader,
        on_frame: &mut dyn FnMut(&mut Frame),
    ) -> Result<(), Error> {
        let evidence = Evidence::LaterSegment { id: next.id };
        while self.end.position < next.previous_end {
            match self.next_frame() {
                Ok(frame) => self.pass_on_and_accept(frame, on_frame),
                Err(stop) => return Err(self.missing_frame(&stop, evidence)),
            }
        }
        self.check_link(next)?;
        self.check_stamps(evidence)?;
        Ok(())
    }

    fn scan_to_invalid_frame(&mut self, on_frame: &mut dyn FnMut(&mut Frame)) -> NoFrame {
        loop {
            match self.next_frame() {
                Ok(frame) => self.pass_on_and_accept(frame, on_frame),
                Err(stop) => return stop,
            }
        }
    }

    /// Verifies and decodes the frame that continues the chain.
    fn next_frame(&mut self) -> Result<Frame, NoFrame> {
        let position = self.end.next_position();
        let header_bytes = self.lanes.get(position, frame::HEADER as u64);
        let header = FrameHeader::decode(&header_bytes, self.header.id, position)
            .map_err(|reason| NoFrame { reason, header: None, is_contradiction: false })?;

        let contradiction = |reason| NoFrame { reason, header: Some(header), is_contradiction: true };
        if header.sequence != self.end.sequence + 1 {
            return Err(contradiction("a frame with the wrong sequence"));
        }
        let previous_checksum = header.previous_checksum;
        fault!(WalFault::IgnoresChain, let previous_checksum = self.end.checksum);
        if previous_checksum != self.end.checksum {
            return Err(contradiction("a frame with the wrong previous checksum"));
        }
        if !self.lanes.is_zero(self.end.position, position) {
            return Err(contradiction("nonzero bytes before the frame"));
        }

        // A wrong checksum may come from a torn write. An invalid payload with the right checksum cannot.
        let bytes = self.lanes.get(position, header.frame_bytes());
        let checksum = header.checksum_of(&bytes).map_err(|reason| NoFrame {
            reason,
            header: Some(header),
            is_contradiction: false,
        })?;
        let Decoded { hard_state, entries, saved_bytes } =
            self.payloads.decode(&header, &bytes).map_err(contradiction)?;
        Ok(Frame { position, header, checksum, hard_state, entries, saved_bytes })
    }

    fn pass_on_and_accept(&mut self, mut frame: Frame, on_frame: &mut dyn FnMut(&mut Frame)) {
        on_frame(&mut frame);
        self.accept(frame);
    }

    fn accept(&mut self, frame: Frame) {
        self.end.advance(&frame.header, frame.checksum);
        self.oldest = self.oldest.max(frame.header.oldest);
        self.frames.push(frame);
    }

    /// Checks this segment's end against the next segment's header.
    fn check_link(&self, next: &SegmentHeader) -> Result<(), Error> {
        let expected = next.previous_chain_end();
        if self.end == expected && self.header.metadata == next.metadata {
            return Ok(());
        }
        let describe = |ChainEnd { position, sequence, checksum }| {
            let offset = offset_of(position);
            format!("a segment that ends at {offset} with frame {sequence}, checksum {checksum:08x}")
        };
        Err(Error::Foreign {
            path: self.path.clone(),
            expected: describe(expected),
            found: describe(self.end),
        })
    }

    /// Checks that every sector of the accepted frames has this segment's stamp. Only the last sector may have none, if
    /// the file was truncated after the frame; returns that sector's stamp.
    pub(super) fn check_stamps(&self, evidence: Evidence) -> Result<Stamp, Error> {
        let last = sector_of(self.end.position - 1);
        for sector in 0..=last {
            match self.lanes.stamp(sector) {
                Stamp::Ours => {}
                Stamp::Foreign if sector == last => return Ok(Stamp::Foreign),
                Stamp::Foreign | Stamp::Corrupt => {
                    let offset = sector as u64 * SECTOR as u64 + LANE as u64;
                    let expected = "the sector's stamp".to_owned();
                    let found = "a wrong stamp in a valid frame".to_owned();
                    return Err(self.corruption(offset, expected, found, evidence));
                }
            }
        }
        Ok(Stamp::Ours)
    }

    /// Whether the segment's first write was torn: it has the header, but not the frame that was written with it.
    pub(super) fn lacks_first_frame(&self) -> bool {
        self.frames.is_empty() && !self.header.is_written_alone
    }

    /// Frees the contents. The segment can still be replayed, but not appended to.
    fn forget_lanes(&mut self) {
        self.lanes = Arc::new(Lanes::new(0));
        *self.payloads = PayloadDecoder::new(0);
    }

    /// Frees the contents, except the last block, which the next append rewrites.
    pub(super) fn forget_lanes_but_last_block(&mut self) {
        let end = self.end.position;
        self.lanes = Arc::new(self.lanes.copy_around(end.saturating_sub(BLOCK_LANES)..end));
    }

    /// Copies the last, partial block into the buffer of the next append.
    pub(crate) fn restore_last_block(&self, buffer: &mut AlignedBuffer) {
        let end = self.end.position;
        let start = block_position(end);
        let mut writer = LaneWriter::new(buffer.as_mut(), self.header.id, block_offset(end), start);
        writer.put(&self.lanes.get(start, end - start));
        if end > start {
            writer.finish(start);
        }
    }

    /// The error for a next frame that was durable, but is invalid.
    pub(super) fn missing_frame(&self, stop: &NoFrame, evidence: Evidence) -> Error {
        let expected = format!("frame {} of segment {}", self.end.sequence + 1, self.header.id);
        self.corruption(offset_of(self.end.next_position()), expected, stop.reason.to_owned(), evidence)
    }

    pub(super) fn corruption(
        &self,
        offset: u64,
        expected: String,
        found: String,
        evidence: Evidence,
    ) -> Error {
        Error::corrupt(Corruption { path: self.path.clone(), offset, expected, found, evidence })
    }
}
