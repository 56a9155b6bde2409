//! Rereads the log from the device and verifies it in small slices, concurrently with appends.
//!
//! Every frame that was durable before a read ([`SyncMonitor`] reports the sequence) must be valid and linked to the
//! next, from the oldest segment to the newest. Later frames may be in flight. Segments released during the scrub are
//! skipped, because their files may contain anything.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::thresholds::crossed;

use crate::depth::MAX_WRITES_IN_FLIGHT;
use crate::error::{Corruption, Error, Evidence};
use crate::io::{Access, AlignedBuffer, File, Io};
use crate::monitor::SyncMonitor;
use crate::recovery::Recovery;
use crate::segment::Name;
use crate::segment::frame::{ChainEnd, FrameHasher, FrameHeader};
use crate::segment::header::SegmentHeader;
use crate::segment::sector::{BLOCK, LANE, SECTOR, Stamp, classify_stamp, offset_of};
use crate::thresholds::SCRUB_BLOCKS;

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

/// How far the scrub has come in a segment.
struct Cursor {
    path: PathBuf,
    file: Box<dyn File>,
    header: SegmentHeader,
    /// The file offset of the next read.
    offset: u64,
    /// The end of the last valid frame.
    end: ChainEnd,
    /// The ends before each of the last frames, newest first. The next segment may continue from one of these.
    earlier_ends: VecDeque<ChainEnd>,
    /// The next frame, if part of it was read.
    partial: Option<PartialFrame>,
}

struct PartialFrame {
    header: FrameHeader,
    hasher: FrameHasher,
}

enum Outcome {
    /// Valid up to the end of the chunk.
    Valid,
    /// Reached the last durable frame.
    Durable,
    /// There is no valid frame at the cursor, for this reason.
    Invalid(&'static str),
}

impl Scrub {
    /// `monitor` is a clone of the log's [`crate::Options::watch`].
    pub fn new(dir: &Path, io: Arc<dyn Io>, monitor: SyncMonitor) -> Self {
        Self { dir: dir.to_path_buf(), io, monitor, buffer: AlignedBuffer::default(), cursor: None }
    }

    /// Verifies up to `max_bytes` more, in whole blocks and at least one. Corruption is an error that names the file,
    /// offset and reason; the next slice then starts a new round.
    pub fn slice(&mut self, max_bytes: u64) -> Result<ScrubProgress, Error> {
        // A short-lived process never gets here.
        if self.buffer.len() == 0 {
            self.buffer = AlignedBuffer::new(SCRUB_BLOCKS.get() * BLOCK);
        }
        let mut progress = ScrubProgress::default();
        let max_bytes = (max_bytes / BLOCK as u64).max(1) * BLOCK as u64;
        while progress.bytes < max_bytes && !progress.round_done {
            let max_len = (max_bytes - progress.bytes).min(self.buffer.len() as u64) as usize;
            let segment =
                self.cursor.as_ref().map_or_else(|| self.monitor.oldest(), |cursor| cursor.header.id);
            match self.verify_chunk(segment, max_len, &mut progress.bytes) {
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
                    bytes += file.length().map_err(|source| Error::io("measure", &path, source))?;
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

    /// Reads and verifies up to `max_len` bytes, and adds them to `bytes_read`. Returns whether the round is done.
    fn verify_chunk(&mut self, segment: u64, max_len: usize, bytes_read: &mut u64) -> Result<bool, Error> {
        // This comes before the read: a frame that becomes durable later may be incomplete in the buffer.
        let durable = self.monitor.durable();
        let mut cursor = match self.cursor.take() {
            Some(cursor) => cursor,
            None => {
                *bytes_read += BLOCK as u64;
                self.open_segment(segment)?.ok_or_else(|| self.no_header(segment, durable))?
            }
        };
        if cursor.end.sequence >= durable {
            return Ok(true);
        }

        let read = cursor.file.read_at(cursor.offset, &mut self.buffer.as_mut()[..max_len]);
        let read = read.map_err(|source| Error::failed_read(&cursor.path, cursor.offset, source))?;
        *bytes_read += read as u64;
        let outcome = if read < SECTOR {
            Outcome::Invalid("the end of the file")
        } else {
            cursor.verify(&self.buffer.as_ref()[..read], durable)
        };

        match outcome {
            Outcome::Valid => {
                crossed!(SCRUB_BLOCKS, cursor.partial = None);
                self.cursor = Some(cursor);
            }
            Outcome::Durable => return Ok(true),
            Outcome::Invalid(found) => {
                *bytes_read += BLOCK as u64;
                self.cursor = Some(self.segment_after(cursor, found, durable)?);
            }
        }
        Ok(false)
    }

    /// Either the next segment's header confirms that a segment ends where its cursor has stopped, or durable data is
    /// lost. `found` says why the cursor has stopped.
    fn segment_after(&self, stopped: Cursor, found: &str, durable: u64) -> Result<Cursor, Error> {
        let evidence = match self.open_segment(stopped.header.id + 1)? {
            Some(next) if stopped.is_continued_by(&next.header) => return Ok(next),
            Some(next) => Evidence::LaterSegment { id: next.header.id },
            None => Evidence::Acknowledged { sequence: durable },
        };
        Err(Error::corrupt(Corruption {
            path: stopped.path,
            offset: offset_of(stopped.end.next_position()),
            expected: format!("frame {} of segment {}", stopped.end.sequence + 1, stopped.header.id),
            found: found.to_owned(),
            evidence,
        }))
    }

    /// Opens a segment at its start; `None` if it was never started.
    fn open_segment(&self, id: u64) -> Result<Option<Cursor>, Error> {
        let recovery = self.recovery();
        let header = match recovery.read_header(id, None) {
            Ok(Some(header)) => header,
            Ok(None) => return Ok(None),
            Err(Error::Io { operation: "open", source, .. }) if source.kind() == ErrorKind::NotFound => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let (path, file) = recovery.open(id, Access::Read)?;
        let end = header.chain_start();
        Ok(Some(Cursor { path, file, header, offset: 0, end, earlier_ends: VecDeque::new(), partial: None }))
    }

    fn no_header(&self, id: u64, durable: u64) -> Error {
        let path = Name::Segment(id).in_dir(&self.dir);
        Error::corrupt_header(&path, id, "none", Evidence::Acknowledged { sequence: durable })
    }
}

impl Cursor {
    /// Whether the next segment's header confirms that this one ends where the cursor has stopped. The frames that were
    /// in flight at a crash, or when a write failed for lack of space, may follow the recorded end.
    fn is_continued_by(&self, next: &SegmentHeader) -> bool {
        let recorded = next.previous_chain_end();
        next.metadata == self.header.metadata
            && (recorded == self.end || self.earlier_ends.contains(&recorded))
    }

    /// Verifies the whole sectors of a chunk that was read at the cursor's offset.
    fn verify(&mut self, chunk: &[u8], durable: u64) -> Outcome {
        for sector in chunk.as_chunks::<SECTOR>().0 {
            let number = self.offset / SECTOR as u64;
            // Sector 0 has the segment's header, which was verified when the segment was opened.
            if number > 0 {
                let (lane, stamp) = sector.split_at(LANE);
                let stamp = classify_stamp(self.header.id, number, stamp);
                match self.verify_lane(number * LANE as u64, lane, stamp, durable) {
                    Outcome::Valid => {}
                    stop => return stop,
                }
            }
            self.offset += SECTOR as u64;
        }
        Outcome::Valid
    }

    /// Verifies the frames and the parts of frames in the lane that begins at `position`.
    fn verify_lane(&mut self, position: u64, lane: &[u8], stamp: Stamp, durable: u64) -> Outcome {
        let mut at = 0;
        while at < LANE {
            let Some(partial) = &mut self.partial else {
                // Zeros lead up to the next frame, which may be in the next sector.
                let start = LANE.min(self.end.next_position().saturating_sub(position) as usize);
                if lane[at..start].iter().any(|&byte| byte != 0) {
                    return Outcome::Invalid("nonzero bytes before the frame");
                }
                at = start;
                if at < LANE
                    && let Err(reason) = self.begin_frame(&lane[at..])
                {
                    return Outcome::Invalid(reason);
                }
                continue;
            };
            if stamp != Stamp::Ours {
                return Outcome::Invalid("a sector with a wrong stamp");
            }
            at += partial.hasher.take(&partial.header, &lane[at..]);
            if !partial.hasher.is_complete(&partial.header) {
                break;
            }

            let Some(checksum) = partial.hasher.valid_checksum() else {
                return Outcome::Invalid("frame checksum does not match");
            };
            self.earlier_ends.truncate(MAX_WRITES_IN_FLIGHT - 1);
            self.earlier_ends.push_front(self.end);
            self.end.advance(&partial.header, checksum);
            self.partial = None;
            if self.end.sequence >= durable {
                return Outcome::Durable;
            }
        }
        Outcome::Valid
    }

    /// Decodes the header of the next frame, with which `bytes` begin.
    fn begin_frame(&mut self, bytes: &[u8]) -> Result<(), &'static str> {
        let header = FrameHeader::decode(bytes, self.header.id, self.end.next_position())?;
        if !self.end.is_continued_by(&header) {
            return Err("a frame with the wrong previous checksum");
        }
        self.partial = Some(PartialFrame { header, hasher: FrameHasher::default() });
        Ok(())
    }
}
