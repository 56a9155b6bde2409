//! Reads entries of a log that is open elsewhere, a few at a time and concurrently with appends.
//!
//! The reader holds one frame in memory. It returns only entries of frames with valid checksums, so a segment that is
//! recycled during a read causes an error, never wrong entries.

mod follower;

use std::collections::VecDeque;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::thresholds::crossed;

use crate::batch::Entry;
use crate::error::Error;
use crate::io::{Access, AlignedBuffer, File, Io};
use crate::recovery::Recovery;
use crate::segment::frame::{self, ChainEnd, FrameHeader};
use crate::segment::header::SegmentHeader;
use crate::segment::payload::PayloadDecoder;
use crate::segment::sector::{
    BLOCK, LANE, SECTOR, Stamp, block_position, classify_stamp, lane_bytes, offset_of,
};
use crate::thresholds::READER_BLOCKS;

pub use follower::Follower;

/// The memory of an entry besides its data.
const ENTRY_BYTES: u64 = 128;

/// Reads durable entries, fastest in ascending order. Never writes, and takes no lock.
pub struct EntryReader {
    dir: PathBuf,
    io: Arc<dyn Io>,
    last_read: Option<ReadEnd>,
}

/// Where a read has ended.
struct ReadEnd {
    cursor: Cursor,
    /// The index after its last entry.
    next_index: u64,
}

/// A position between two entries of a segment.
struct Cursor {
    header: SegmentHeader,
    payloads: PayloadDecoder,
    /// The end of the last decoded frame.
    end: ChainEnd,
    /// The rest of that frame.
    entries: VecDeque<Entry>,
}

/// Why a cursor cannot move to a further frame.
enum Stop {
    /// The segment has no further valid frame, for this reason.
    NoFrame(&'static str),
    Failed(Error),
}

/// An open segment. It lives for one read, because the log may append to the part that is buffered.
struct SegmentFile {
    path: PathBuf,
    file: Box<dyn File>,
    buffer: AlignedBuffer,
    /// The contents from the position `start` on, without the stamps.
    lanes: Vec<u8>,
    start: u64,
    /// If set, the file ends at the first sector that this segment has not written.
    stamped_by: Option<u64>,
    has_ended: bool,
}

impl EntryReader {
    pub(crate) fn new(dir: &Path, io: Arc<dyn Io>) -> EntryReader {
        EntryReader { dir: dir.to_path_buf(), io, last_read: None }
    }

    /// Returns the first entries of `indexes`, until they take `max_bytes` of memory. All of `indexes` must be durable.
    /// `segment` is [`Wal::segment_of`](crate::Wal::segment_of) the first index. `term_at` tells an entry from one that
    /// it has replaced.
    pub fn read(
        &mut self,
        segment: u64,
        indexes: Range<u64>,
        max_bytes: u64,
        term_at: &dyn Fn(u64) -> u64,
    ) -> Result<Vec<Entry>, Error> {
        let recovery = Recovery { dir: &self.dir, io: &self.io, access: Access::Read };
        // A cursor only moves forward, because each frame may need the compression context of the earlier ones.
        let mut cursor = match self.last_read.take() {
            Some(end) if end.next_index <= indexes.start && end.cursor.header.id >= segment => end.cursor,
            _ => Cursor::open(&recovery, segment, indexes.start)?,
        };
        let mut file = SegmentFile::open(&recovery, cursor.header.id)?;

        let mut next_index = indexes.start;
        let mut bytes = 0;
        let mut entries = Vec::new();
        while next_index < indexes.end && bytes < max_bytes {
            if let Some(entry) = cursor.entries.pop_front() {
                if entry.index == next_index && entry.term == term_at(next_index) {
                    next_index += 1;
                    bytes += entry.data.len() as u64 + ENTRY_BYTES;
                    entries.push(entry);
                }
                continue;
            }
            let reason = match cursor.next_frame(&mut file) {
                Ok(()) => continue,
                Err(Stop::NoFrame(reason)) => reason,
                Err(Stop::Failed(error)) => return Err(error),
            };
            // Frames that were in flight at a crash may follow the end that the next segment records.
            cursor = match Cursor::open(&recovery, cursor.header.id + 1, next_index) {
                Ok(following) if following.header.previous_end <= cursor.end.position => following,
                _ => return Err(missing(&file.path, next_index, reason)),
            };
            file = SegmentFile::open(&recovery, cursor.header.id)?;
        }
        self.last_read = Some(ReadEnd { cursor, next_index });
        Ok(entries)
    }
}

fn missing(path: &Path, index: u64, found: &str) -> Error {
    Error::Foreign { path: path.to_path_buf(), expected: format!("entry {index}"), found: found.to_owned() }
}

impl Cursor {
    /// The start of segment `id`. An error names the entry at `wanted_index`.
    fn open(recovery: &Recovery<'_>, id: u64, wanted_index: u64) -> Result<Cursor, Error> {
        let Some(header) = recovery.read_header(id, None)? else {
            return Err(missing(recovery.dir, wanted_index, "a segment without a header"));
        };
        Ok(Cursor::at_start(header))
    }

    fn at_start(header: SegmentHeader) -> Cursor {
        Cursor {
            payloads: PayloadDecoder::new(header.file_bytes),
            end: header.chain_start(),
            entries: VecDeque::new(),
            header,
        }
    }

    /// Decodes the next frame into `entries`.
    fn next_frame(&mut self, file: &mut SegmentFile) -> Result<(), Stop> {
        let position = self.end.next_position();
        let bytes = file.get(position, frame::HEADER as u64).map_err(Stop::Failed)?;
        let header = FrameHeader::decode(bytes, self.header.id, position).map_err(Stop::NoFrame)?;
        let is_within_file = position + header.frame_bytes() <= lane_bytes(self.header.file_bytes);
        if !self.end.is_continued_by(&header) || !is_within_file {
            return Err(Stop::NoFrame("a frame that does not continue the log"));
        }

        let bytes = file.get(position, header.frame_bytes()).map_err(Stop::Failed)?;
        let checksum = header.checksum_of(bytes).map_err(Stop::NoFrame)?;
        let decoded = self.payloads.decode(&header, bytes).map_err(Stop::NoFrame)?;
        self.entries = decoded.entries.into();
        self.end.advance(&header, checksum);
        Ok(())
    }
}

impl SegmentFile {
    fn open(recovery: &Recovery<'_>, id: u64) -> Result<SegmentFile, Error> {
        let (path, file) = recovery.open(id, Access::Read)?;
        let buffer = AlignedBuffer::new(READER_BLOCKS.get() * BLOCK);
        Ok(SegmentFile {
            path,
            file,
            buffer,
            lanes: Vec::new(),
            start: 0,
            stamped_by: None,
            has_ended: false,
        })
    }

    /// For a segment that may end in an unfinished write. Its frame may already have a valid checksum, if the missing
    /// sectors have only zeros.
    fn open_stamped(recovery: &Recovery<'_>, id: u64) -> Result<SegmentFile, Error> {
        Ok(SegmentFile { stamped_by: Some(id), ..SegmentFile::open(recovery, id)? })
    }

    /// The bytes at a position that is not before the last one. Fewer than `len` at the end of the file.
    fn get(&mut self, position: u64, len: u64) -> Result<&[u8], Error> {
        while !self.has_ended && self.start + (self.lanes.len() as u64) < position + len {
            // The blocks before the position are not needed again.
            let start = block_position(position);
            let passed_bytes = self.lanes.len().min((start - self.start) as usize);
            self.lanes.drain(..passed_bytes);
            self.start = start;

            if !self.lanes.is_empty() {
                crossed!(READER_BLOCKS, self.lanes.fill(0));
            }
            let offset = offset_of(start + self.lanes.len() as u64);
            let read = self.file.read_at(offset, self.buffer.as_mut());
            let read = read.map_err(|source| Error::failed_read(&self.path, offset, source))?;
            if read < BLOCK {
                break;
            }
            let sectors = self.buffer.as_ref()[..read / BLOCK * BLOCK].as_chunks::<SECTOR>().0.iter();
            for (number, sector) in (offset / SECTOR as u64..).zip(sectors) {
                if self
                    .stamped_by
                    .is_some_and(|id| classify_stamp(id, number, &sector[LANE..]) != Stamp::Ours)
                {
                    self.has_ended = true;
                    break;
                }
                self.lanes.extend_from_slice(&sector[..LANE]);
            }
        }
        let rest = self.lanes.get((position - self.start) as usize..).unwrap_or_default();
        Ok(&rest[..rest.len().min(len as usize)])
    }
}
