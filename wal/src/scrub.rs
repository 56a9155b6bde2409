//! Rereads the log from the device and verifies it in small slices, concurrently with appends.
//!
//! Every frame that was durable before a read ([`SyncMonitor`] reports the sequence) must be valid and linked to the
//! next, from the oldest segment to the newest. Later frames may be in flight. Segments released during the scrub are
//! skipped, because their files may contain anything.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::depth::MAX_WRITES_IN_FLIGHT;
use crate::error::{Corruption, Error, Evidence};
use crate::io::{Access, AlignedBuffer, File, Io};
use crate::monitor::SyncMonitor;
use crate::recovery::Recovery;
use crate::segment::frame::{self, FrameHasher, FrameHeader};
use crate::segment::header::SegmentHeader;
use crate::segment::sector::{BLOCK, LANE, Mark, SECTOR, classify_stamp, offset_of};

/// The maximum size of one read, so that appends do not wait long behind it.
const CHUNK_BYTES: usize = 256 << 10;

/// Repeatedly verifies a log that is open elsewhere. Never writes, and takes no lock.
pub struct Scrub {
    dir: PathBuf,
    io: Arc<dyn Io>,
    monitor: SyncMonitor,
    buffer: AlignedBuffer,
    cursor: Option<Cursor>,
}

/// The result of one slice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubProgress {
    /// Bytes read in this slice.
    pub bytes: u64,
    /// Everything that was durable has been verified; the next slice begins a new round.
    pub round_done: bool,
}

struct Cursor {
    path: PathBuf,
    file: Box<dyn File>,
    header: SegmentHeader,
    offset: u64,
    /// The position after the last valid frame, and that frame's sequence, in this or an earlier segment.
    end: u64,
    sequence: u64,
    /// `end`, `sequence` and `checksum` before each of the last frames, which the next segment may skip.
    before: VecDeque<(u64, u64, u32)>,
    checksum: u32,
    /// The next frame, if part of it was read.
    partial: Option<PartialFrame>,
}

struct PartialFrame {
    header: FrameHeader,
    sum: FrameHasher,
}

enum Outcome {
    /// Valid up to the end of the chunk.
    Valid,
    /// Reached the last durable frame.
    Durable,
    /// No valid frame at this file offset.
    Invalid { offset: u64, expected: String, found: &'static str },
}

impl Scrub {
    /// `monitor` is a clone of the log's [`crate::Options::watch`].
    pub fn new(dir: &Path, io: Arc<dyn Io>, monitor: SyncMonitor) -> Self {
        Self { dir: dir.to_path_buf(), io, monitor, buffer: AlignedBuffer::new(CHUNK_BYTES), cursor: None }
    }

    /// Verifies up to `max_bytes` more, in whole blocks and at least one. Corruption is an error that names the file,
    /// offset and reason; the next slice then starts a new round.
    pub fn slice(&mut self, max_bytes: u64) -> Result<ScrubProgress, Error> {
        let mut progress = ScrubProgress::default();
        let blocks = (max_bytes / BLOCK as u64).max(1);
        while progress.bytes < blocks * BLOCK as u64 && !progress.round_done {
            let max_len = (blocks * BLOCK as u64 - progress.bytes).min(CHUNK_BYTES as u64) as usize;
            let segment = self.cursor.as_ref().map_or(self.monitor.oldest(), |cursor| cursor.header.id);
            match self.chunk(segment, max_len, &mut progress.bytes) {
                Ok(done) => progress.round_done = done,
                Err(error) => {
                    self.cursor = None;
                    // A segment that was released during the read may contain anything, or be gone.
                    if segment >= self.monitor.oldest() {
                        return Err(error);
                    }
                }
            }
        }
        Ok(progress)
    }

    /// An upper bound on the bytes that one round reads.
    pub fn log_bytes(&self) -> Result<u64, Error> {
        let recovery = self.recovery();
        let mut bytes = 0;
        for id in recovery.list()?.segments {
            if id < self.monitor.oldest() {
                continue;
            }
            match recovery.open(id, Access::Read) {
                Ok((path, file)) => {
                    bytes += file.length().map_err(|source| recovery.failed("measure", path, 0, source))?;
                }
                // Released since the listing.
                Err(_) if id < self.monitor.oldest() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(bytes)
    }

    fn recovery(&self) -> Recovery<'_> {
        Recovery { dir: &self.dir, io: &self.io, access: Access::Read }
    }

    /// Returns whether the round is done.
    fn chunk(&mut self, segment: u64, max_len: usize, bytes: &mut u64) -> Result<bool, Error> {
        let durable = self.monitor.durable();
        let mut cursor = match self.cursor.take() {
            Some(cursor) => cursor,
            None => {
                *bytes += BLOCK as u64;
                self.open_segment(segment)?.ok_or_else(|| self.no_header(segment, durable))?
            }
        };
        if cursor.sequence >= durable {
            return Ok(true);
        }
        let buffer = &mut self.buffer.as_mut()[..max_len];
        let read = cursor.file.read_at(cursor.offset, buffer);
        let read = read
            .map_err(|source| self.recovery().failed("read", cursor.path.clone(), cursor.offset, source))?;
        *bytes += read as u64;
        let found = if read < SECTOR {
            cursor.invalid("the end of the file")
        } else {
            cursor.verify(&self.buffer.as_ref()[..read / SECTOR * SECTOR], durable)
        };
        match found {
            Outcome::Valid => self.cursor = Some(cursor),
            Outcome::Durable => return Ok(true),
            Outcome::Invalid { offset, expected, found } => {
                // Either the next segment's header confirms that this one ends here, or durable data is lost.
                *bytes += BLOCK as u64;
                let next = self.open_segment(cursor.header.id + 1)?;
                let evidence = match next {
                    Some(next) if next.follows(&cursor) => {
                        self.cursor = Some(next);
                        return Ok(false);
                    }
                    Some(next) => Evidence::LaterSegment { id: next.header.id },
                    None => Evidence::Acknowledged { sequence: durable },
                };
                let found = found.to_owned();
                return Err(
                    Box::new(Corruption { path: cursor.path, offset, expected, found, evidence }).into()
                );
            }
        }
        Ok(false)
    }

    /// Opens a segment at its start; `None` if it was never started.
    fn open_segment(&self, id: u64) -> Result<Option<Cursor>, Error> {
        let recovery = self.recovery();
        let absent = |error: &Error| matches!(error, Error::Io { operation: "open", source, .. } if source.kind() == std::io::ErrorKind::NotFound);
        let header = match recovery.read_header(id, None) {
            Ok(Some(header)) => header,
            Ok(None) => return Ok(None),
            Err(error) if absent(&error) => return Ok(None),
            Err(error) => return Err(error),
        };
        let (path, file) = recovery.open(id, Access::Read)?;
        let sequence = header.sequence - 1;
        let checksum = header.previous_checksum;
        Ok(Some(Cursor {
            path,
            file,
            header,
            offset: 0,
            end: LANE as u64,
            sequence,
            checksum,
            before: VecDeque::new(),
            partial: None,
        }))
    }

    fn no_header(&self, id: u64, durable: u64) -> Error {
        let path = crate::segment::name::Name::Segment(id).in_dir(&self.dir);
        let evidence = Evidence::Acknowledged { sequence: durable };
        let expected = format!("the header of segment {id}");
        Box::new(Corruption { path, offset: 0, expected, found: "none".to_owned(), evidence }).into()
    }
}

impl Cursor {
    /// Whether this unread segment's header confirms that `other` ends where its cursor stopped. The frames that were
    /// in flight at a crash, or when a write failed for lack of space, may follow that end.
    fn follows(&self, other: &Self) -> bool {
        let ours = (self.header.previous_end, self.sequence, self.checksum);
        let theirs = (other.end, other.sequence, other.checksum);
        self.header.metadata == other.header.metadata && (ours == theirs || other.before.contains(&ours))
    }

    /// Verifies whole sectors that were read at the cursor's offset.
    fn verify(&mut self, chunk: &[u8], durable: u64) -> Outcome {
        for sector in chunk.chunks_exact(SECTOR) {
            let number = self.offset / SECTOR as u64;
            let (lane, stamp) = sector.split_at(LANE);
            if number > 0 {
                let ours = classify_stamp(self.header.id, number, stamp) == Mark::Ours;
                match self.lane(number * LANE as u64, lane, ours, durable) {
                    Outcome::Valid => {}
                    other => return other,
                }
            }
            self.offset += SECTOR as u64;
        }
        Outcome::Valid
    }

    fn lane(&mut self, position: u64, lane: &[u8], ours: bool, durable: u64) -> Outcome {
        let mut at = 0;
        loop {
            let Some(partial) = &mut self.partial else {
                let next = frame::start_at(self.end);
                let within = next.saturating_sub(position) as usize;
                if lane[at..within.min(LANE)].iter().any(|&byte| byte != 0) {
                    return self.invalid("nonzero bytes before the frame");
                }
                if within >= LANE {
                    return Outcome::Valid;
                }
                match FrameHeader::decode(&lane[within..], self.header.id, next) {
                    Ok(header)
                        if header.sequence == self.sequence + 1 && header.previous == self.checksum =>
                    {
                        self.partial = Some(PartialFrame { header, sum: FrameHasher::default() });
                        at = within;
                    }
                    Ok(_) => return self.invalid("a frame with the wrong previous checksum"),
                    Err(why) => return self.invalid(why),
                }
                continue;
            };
            if !ours {
                return self.invalid("a sector with a wrong stamp");
            }
            at += partial.sum.take(&partial.header, &lane[at..]);
            let Some(checksum) = partial.sum.finish(&partial.header) else { return Outcome::Valid };
            let Ok(checksum) = checksum else { return self.invalid("frame checksum does not match") };
            self.before.truncate(MAX_WRITES_IN_FLIGHT - 1);
            self.before.push_front((self.end, self.sequence, self.checksum));
            self.end = frame::start_at(self.end) + partial.header.frame_bytes();
            self.checksum = checksum;
            self.sequence += 1;
            self.partial = None;
            if self.sequence >= durable {
                return Outcome::Durable;
            }
            if at == LANE {
                return Outcome::Valid;
            }
        }
    }

    fn invalid(&self, found: &'static str) -> Outcome {
        let expected = format!("frame {} of segment {}", self.sequence + 1, self.header.id);
        Outcome::Invalid { offset: offset_of(frame::start_at(self.end)), expected, found }
    }
}
