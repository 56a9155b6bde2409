//! Reads entries of a log that is open elsewhere, a few at a time and concurrently with appends.
//!
//! The reader holds one frame in memory. It returns only entries of frames with valid checksums, so a segment that is
//! recycled during a read causes an error, never wrong entries.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::batch::Entry;
use crate::error::Error;
use crate::io::{Access, AlignedBuffer, File, Io};
use crate::recovery::Recovery;
use crate::segment::frame::{self, FrameHeader};
use crate::segment::header::SegmentHeader;
use crate::segment::payload::PayloadDecoder;
use crate::segment::sector::{BLOCK, BLOCK_LANES, LANE, SECTOR, lane_bytes, offset_of};

/// The maximum size of one read, so that appends do not wait long behind it.
const CHUNK_BYTES: usize = 256 << 10;
/// The memory of an entry besides its data.
const ENTRY_BYTES: u64 = 128;

/// Reads durable entries, fastest in ascending order. Never writes, and takes no lock.
pub struct EntryReader {
    dir: PathBuf,
    io: Arc<dyn Io>,
    /// Where the last read has ended, and the index after its last entry.
    resume: Option<(Cursor, u64)>,
}

/// A position between two entries of a segment.
struct Cursor {
    header: SegmentHeader,
    payloads: PayloadDecoder,
    /// The position after the last frame, and that frame's sequence and checksum.
    end: u64,
    sequence: u64,
    checksum: u32,
    /// The rest of that frame.
    entries: VecDeque<Entry>,
}

/// An open segment. It lives for one read, because the log may append to the part that is buffered.
struct SegmentFile {
    path: PathBuf,
    file: Box<dyn File>,
    buffer: AlignedBuffer,
    /// The contents from the position `start` on, without the stamps.
    lanes: Vec<u8>,
    start: u64,
}

impl EntryReader {
    pub(crate) fn new(dir: &Path, io: Arc<dyn Io>) -> EntryReader {
        EntryReader { dir: dir.to_path_buf(), io, resume: None }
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
        let mut next = indexes.start;
        let mut bytes = 0;
        let mut entries = Vec::new();
        let open = |id: u64, index: u64| {
            let header = recovery.read_header(id, None)?;
            header.map(Cursor::new).ok_or_else(|| missing(&self.dir, index, "a segment without a header"))
        };
        let mut cursor = match self.resume.take() {
            Some((cursor, resumes_at)) if resumes_at <= next && cursor.header.id >= segment => cursor,
            _ => open(segment, next)?,
        };
        let mut file = SegmentFile::open(&recovery, cursor.header.id)?;
        while next < indexes.end && bytes < max_bytes {
            if let Some(entry) = cursor.entries.pop_front() {
                if entry.index == next && entry.term == term_at(next) {
                    next += 1;
                    bytes += entry.data.len() as u64 + ENTRY_BYTES;
                    entries.push(entry);
                }
            } else if let Err(found) = cursor.next_frame(&recovery, &mut file)? {
                // Frames that were in flight at a crash may follow the end that the next segment records.
                let following = open(cursor.header.id + 1, next).ok();
                let following = following.filter(|following| following.header.previous_end <= cursor.end);
                cursor = following.ok_or_else(|| missing(&file.path, next, found))?;
                file = SegmentFile::open(&recovery, cursor.header.id)?;
            }
        }
        self.resume = Some((cursor, next));
        Ok(entries)
    }
}

fn missing(path: &Path, index: u64, found: &str) -> Error {
    Error::Foreign { path: path.to_path_buf(), expected: format!("entry {index}"), found: found.to_owned() }
}

impl Cursor {
    fn new(header: SegmentHeader) -> Cursor {
        Cursor {
            payloads: PayloadDecoder::new(header.file_bytes),
            end: LANE as u64,
            sequence: header.sequence - 1,
            checksum: header.previous_checksum,
            entries: VecDeque::new(),
            header,
        }
    }

    /// Decodes the next frame into `entries`. The inner error says why there is none.
    fn next_frame(
        &mut self,
        recovery: &Recovery<'_>,
        file: &mut SegmentFile,
    ) -> Result<Result<(), &'static str>, Error> {
        let position = frame::start_at(self.end);
        let bytes = file.get(recovery, position, frame::HEADER as u64)?;
        let header = match FrameHeader::decode(bytes, self.header.id, position) {
            Ok(header) => header,
            Err(why) => return Ok(Err(why)),
        };
        let end = position + header.frame_bytes();
        if (header.sequence, header.previous) != (self.sequence + 1, self.checksum)
            || end > lane_bytes(self.header.file_bytes)
        {
            return Ok(Err("a frame that does not continue the log"));
        }
        let bytes = file.get(recovery, position, header.frame_bytes())?;
        Ok(header.checksum_of(bytes).and_then(|checksum| {
            self.entries = self.payloads.decode(&header, bytes)?.entries.into();
            self.end = end;
            self.sequence = header.sequence;
            self.checksum = checksum;
            Ok(())
        }))
    }
}

impl SegmentFile {
    fn open(recovery: &Recovery<'_>, id: u64) -> Result<SegmentFile, Error> {
        let (path, file) = recovery.open(id, Access::Read)?;
        Ok(SegmentFile { path, file, buffer: AlignedBuffer::new(CHUNK_BYTES), lanes: Vec::new(), start: 0 })
    }

    /// The bytes at a position that is not before the last one. Fewer than `len` at the end of the file.
    fn get(&mut self, recovery: &Recovery<'_>, position: u64, len: u64) -> Result<&[u8], Error> {
        while self.start + (self.lanes.len() as u64) < position + len {
            let start = position / BLOCK_LANES * BLOCK_LANES;
            self.lanes.drain(..self.lanes.len().min((start - self.start) as usize));
            self.start = start;
            let offset = offset_of(start + self.lanes.len() as u64);
            let read = self.file.read_at(offset, self.buffer.as_mut());
            let read = read.map_err(|source| recovery.failed("read", self.path.clone(), offset, source))?;
            if read < BLOCK {
                break;
            }
            for sector in self.buffer.as_ref()[..read / BLOCK * BLOCK].chunks_exact(SECTOR) {
                self.lanes.extend_from_slice(&sector[..LANE]);
            }
        }
        let rest = self.lanes.get((position - self.start) as usize..).unwrap_or_default();
        Ok(&rest[..rest.len().min(len as usize)])
    }
}
