//! The log itself: append, release, seal.
//!
//! # Writes on a full disk
//!
//! Segments are preallocated, but an append can still fail with `ENOSPC`: on a copy-on-write file system, with blocks
//! shared with a copy of the directory, or on a thin-provisioned volume. Any part of its frame may then be on disk. The
//! log never overwrites that frame, because a crash during the overwrite would look like corruption. It abandons the
//! rest of the segment and writes the same entries to the next one, whose header records where the previous one ends.
//! Until that write is durable, a crash has the same effect as during any append. If the failed frame was the first of
//! its segment, the file is recreated under the same name.

mod extend;
mod open;
mod reset;

use std::collections::VecDeque;
use std::io;
use std::mem;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use mutants::fault;

use crate::batch::{Batch, Entry, HardState, Metadata, Position};
use crate::error::Error;
use crate::maintenance::{Failure, Maintainer, Preallocated};
use crate::options::Options;
use crate::poison::Poison;
use crate::recovery::SegmentInfo;
use crate::segment::frame::{self, FrameHeader};
use crate::segment::header::SegmentHeader;
use crate::segment::sector::offset_of;
use crate::stats::{Histogram, NextSegment, Stats};
use crate::tail::{Encoded, Tail};
use crate::terms::{Terms, runs};

pub use open::{exists, metadata};

/// An append tries at most this many segments: the current one, the preallocated one, and one allocated for it.
const MAX_SEGMENT_ATTEMPTS: u32 = 3;

/// A write-ahead log, open for appending. See the crate's documentation.
pub struct Wal {
    metadata: Metadata,
    options: Options,
    tail: Tail,
    /// The tail segment accepts no more frames: its last write was torn or failed for lack of space.
    tail_closed: bool,
    /// The rest of the tail segment can be written even on a full file system.
    tail_has_space: bool,
    /// The length of the next segment. It exceeds the configured one if it was extended.
    next_segment_bytes: u64,
    max_segment_bytes: u64,
    /// The last frame is a seal, or there is nothing to seal.
    sealed: bool,
    /// The frame being written makes all earlier segments obsolete.
    replaces_log: bool,
    /// Sequence and checksum of the last frame. It and all earlier frames are durable.
    sequence: u64,
    checksum: u32,
    last: Position,
    terms: Terms,
    hard_state: Option<HardState>,
    /// Oldest first; the last is the tail.
    segments: VecDeque<SegmentInfo>,
    /// Segments that are no longer needed. They are retired once a durable frame records that.
    released: Vec<u64>,
    /// How many released segments are kept for reuse.
    spares: usize,
    maintainer: Maintainer,
    in_flight: Option<InFlight>,
    failed: Option<Poison>,
    counters: Counters,
}

struct Frame {
    header: FrameHeader,
    hard_state: Option<HardState>,
    /// The first entry of each new term in the frame.
    runs: Vec<Position>,
    encoded: Encoded,
    /// If the frame starts a segment: the end of the previous one.
    previous_segment: Option<SegmentEnd>,
    started: Instant,
}

struct SegmentEnd {
    id: u64,
    path: PathBuf,
    position: u64,
}

struct InFlight {
    frame: Frame,
    /// Set when a poll first finds the write complete.
    latency: Option<Duration>,
}

#[derive(Default)]
struct Counters {
    batches: u64,
    entries: u64,
    bytes: u64,
    syncs: u64,
    rotations: u64,
    waits: u64,
    /// Frames whose write failed for lack of space.
    skipped_frames: u64,
    latency: Histogram,
}

impl Wal {
    /// Makes a batch durable with one write. When this returns `Ok`, the batch survives a power cut. An empty batch
    /// writes nothing.
    ///
    /// After a fatal error ([`Error::is_fatal`]), the batch may or may not be durable, and the log accepts nothing
    /// more. After any other error the batch is not part of the log, with one exception: if its write failed for lack
    /// of space ([`Error::NoSegment`] from a `write`) and the process exits before the next append, recovery may find
    /// it, as after a crash during an append.
    pub fn append(&mut self, batch: &Batch<'_>) -> Result<(), Error> {
        self.check_usable()?;
        if batch.entries.is_empty() && batch.hard_state.is_none() {
            return Ok(());
        }
        let before = self.check_order(batch.entries)?;
        self.write(before, batch.entries, batch.hard_state, false)
    }

    /// Starts an append, and returns while the device is still writing if the system supports that. The batch is
    /// durable and part of the log once [`Wal::finish`] returns `Ok`; until then the accessors report the previous
    /// state. One append is in flight at a time: any other operation finishes it first.
    ///
    /// After an error nothing was started. Finish on the same thread: the kernel may cancel the writes of a thread that
    /// exits.
    pub fn begin(&mut self, batch: &Batch<'_>) -> Result<(), Error> {
        self.check_usable()?;
        if batch.entries.is_empty() && batch.hard_state.is_none() {
            return Ok(());
        }
        let before = self.check_order(batch.entries)?;
        let frame = self.encode(before, batch.entries, batch.hard_state, false)?;
        self.tail.begin_durable(&frame.encoded);
        self.in_flight = Some(InFlight { frame, latency: None });
        // A write that had to block is already complete; this records its latency.
        self.is_writing();
        Ok(())
    }

    /// Whether an append is still in flight. Does not block. The write's latency is measured up to the first call that
    /// finds it complete, so the caller should poll regularly while it does other work.
    pub fn is_writing(&mut self) -> bool {
        let Some(in_flight) = &mut self.in_flight else { return false };
        if in_flight.latency.is_none() && self.tail.has_ended() {
            let latency = (self.options.clock)().saturating_duration_since(in_flight.frame.started);
            self.options.watch.end(latency);
            in_flight.latency = Some(latency);
        }
        in_flight.latency.is_none()
    }

    /// Waits for the append in flight, if any, and returns the result as [`Wal::append`] would.
    pub fn finish(&mut self) -> Result<(), Error> {
        self.check_usable()
    }

    /// Writes a frame that confirms that all earlier frames are durable, unless the last frame is already a seal. After
    /// that, recovery cannot mistake lost sectors of the last batch for a torn write. Call it when the log is idle, and
    /// before closing. It also records a pending release.
    pub fn seal(&mut self) -> Result<(), Error> {
        self.check_usable()?;
        if self.sealed && self.released.is_empty() {
            return Ok(());
        }
        self.write(self.last, &[], None, true)
    }

    /// Seals and closes.
    pub fn close(mut self) -> Result<(), Error> {
        self.seal()
    }

    /// Releases the segments whose entries are all before `index`. They are recycled once the next frame or seal has
    /// recorded the release.
    pub fn release_before(&mut self, index: u64) -> Result<(), Error> {
        self.check_usable()?;
        // If the log stays shorter than before, the surplus of spares halves at each release.
        let before = (self.spares + self.options.spares) / 2;
        self.set_spare_limit(self.segments.len().max(before));
        while self.segments.len() > 1 && self.segments[0].highest < index {
            let segment = self.segments.pop_front().expect("there are several segments");
            self.released.push(segment.id);
            fault!(WalFault::ReleasesEarly, self.maintainer.release(self.released.pop()));
        }
        self.terms.forget_before(self.first_index().saturating_sub(1));
        Ok(())
    }

    /// Removes all but [`Options::spares`] of the released segments. Call it when the log is idle or space is needed
    /// elsewhere.
    pub fn trim_spares(&mut self) {
        self.set_spare_limit(self.options.spares);
    }

    fn set_spare_limit(&mut self, spares: usize) {
        if std::mem::replace(&mut self.spares, spares) != spares {
            self.maintainer.set_spare_limit(spares);
        }
    }

    /// Index of the last entry, or of the start position if the log is empty.
    pub fn last_index(&self) -> u64 {
        self.last.index
    }

    /// Index of the first entry still in the log, or the last index plus one if the log is empty.
    pub fn first_index(&self) -> u64 {
        self.segments.iter().map(|segment| segment.floor.index).min().unwrap_or(self.last.index) + 1
    }

    /// The newest hard state.
    pub fn hard_state(&self) -> Option<HardState> {
        self.hard_state
    }

    /// The metadata given at creation.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Bytes that can be appended even if the file system fills up: the rest of the current segment, plus the next one
    /// if it is ready. A batch needs its data, about 20 bytes an entry and 100 a frame. It cannot span segments, and
    /// the rest of a segment into which it does not fit is wasted. So keep a reserve of several times the largest
    /// batch.
    pub fn headroom(&self) -> u64 {
        let next =
            if self.maintainer.is_ready() { Tail::max_frame_bytes(self.next_segment_bytes) } else { 0 };
        self.tail_headroom() + next
    }

    fn tail_headroom(&self) -> u64 {
        if self.tail_closed || !self.tail_has_space { 0 } else { self.tail.remaining() }
    }

    /// Whether the last attempt to preallocate a segment was [refused](NextSegment::Refused). Stays true during a
    /// retry, and takes no lock.
    pub fn is_out_of_space(&self) -> bool {
        self.maintainer.is_out_of_space()
    }

    /// Whether the next segment is ready, or why it is not.
    pub fn next_segment(&self) -> NextSegment {
        self.maintainer.next_segment()
    }

    /// Waits until the next segment is ready. Fails with [`Error::NoSegment`] if there is no space for it now, and with
    /// [`Error::Io`] for other reasons.
    pub fn await_segment(&mut self) -> Result<(), Error> {
        self.check_usable()?;
        let preallocated = self.take_segment(self.tail.id + 1)?;
        self.maintainer.put(preallocated);
        Ok(())
    }

    /// Seals the log and waits until maintenance is done: the next segment is ready or has failed, and released ones
    /// are retired or removed. For benchmarks; a log in use is never idle.
    pub fn await_idle(&mut self) -> Result<(), Error> {
        self.seal()?;
        self.maintainer.await_idle();
        Ok(())
    }

    /// Counters since the log was opened.
    pub fn stats(&self) -> Stats {
        let counters = &self.counters;
        Stats {
            batches: counters.batches,
            entries: counters.entries,
            bytes: counters.bytes,
            syncs: counters.syncs,
            rotations: counters.rotations,
            waits: counters.waits,
            sync_latency: counters.latency.clone(),
            segments: self.segments.len() as u64,
            chosen: self.tail.file.chosen(),
            next_segment: self.maintainer.next_segment(),
            upkeep_failures: self.maintainer.failures(),
        }
    }

    /// Finishes the append in flight, and fails if the log is poisoned.
    fn check_usable(&mut self) -> Result<(), Error> {
        if let Some(InFlight { frame, latency }) = self.in_flight.take() {
            let written = self.tail.finish();
            let FrameHeader { before, seal, .. } = frame.header;
            let hard_state = frame.hard_state;
            // The caller of `begin` may no longer have the entries, so a retry reads them from the buffer.
            let retry_entries =
                written.as_ref().is_err_and(is_out_of_space).then(|| self.tail.read_back(&frame.header));
            let ended = self.end(frame, written, latency);
            return match retry_entries {
                Some(entries) => self.write(before, &entries, hard_state, seal),
                None => ended,
            };
        }
        match &self.failed {
            None => Ok(()),
            Some(failed) => Err(failed.repeat()),
        }
    }

    /// Checks that the entries can be appended, and returns the position before them.
    fn check_order(&self, entries: &[Entry]) -> Result<Position, Error> {
        let Some(first) = entries.first() else { return Ok(self.last) };
        let (lowest, highest) = (self.first_index(), self.last.index + 1);
        if first.index < lowest || first.index > highest {
            return Err(Error::Order { found: first.index, lowest, highest });
        }
        check_consecutive(first.index, entries)?;
        let before = first.index - 1;
        Ok(Position { index: before, term: self.terms.at(before) })
    }

    fn write(
        &mut self,
        before: Position,
        entries: &[Entry],
        hard_state: Option<HardState>,
        seal: bool,
    ) -> Result<(), Error> {
        let mut segments = 1;
        loop {
            let frame = self.encode(before, entries, hard_state, seal)?;
            let written = self.tail.write_durable(&frame.encoded);
            match self.end(frame, written, None) {
                Err(Error::NoSegment { .. }) if segments < MAX_SEGMENT_ATTEMPTS => segments += 1,
                ended => return ended,
            }
        }
    }

    /// Encodes the next frame into the tail's buffer. Rotates first if the frame does not fit.
    fn encode(
        &mut self,
        before: Position,
        entries: &[Entry],
        hard_state: Option<HardState>,
        seal: bool,
    ) -> Result<Frame, Error> {
        let length = match seal {
            true => frame::SEAL_BYTES,
            false => frame::payload_bytes(entries, hard_state).unwrap_or(u32::MAX),
        };
        let mut header = FrameHeader {
            has_hard_state: hard_state.is_some(),
            seal,
            length,
            entries: entries.len() as u32,
            segment: self.tail.id,
            sequence: self.sequence + 1,
            watermark: self.sequence,
            oldest: self.segments[0].id,
            before,
            previous: self.checksum,
        };
        let bytes = header.frame_bytes();
        self.check_frame_size(bytes)?;
        let mut previous_segment = None;
        if self.tail_closed || !self.tail.fits(bytes) {
            self.extend_next_segment(bytes)?;
            previous_segment = Some(self.rotate()?);
            header.segment = self.tail.id;
        }
        if self.replaces_log {
            header.oldest = self.tail.id;
        }
        header.length += self.tail.padding(bytes);
        let encoded = self.tail.encode(&header, hard_state, entries);
        let started = (self.options.clock)();
        self.options.watch.begin(started);
        Ok(Frame {
            header,
            hard_state,
            runs: runs(entries).skip_while(|run| run.term == before.term).collect(),
            encoded,
            previous_segment,
            started,
        })
    }

    /// Handles the result of a frame's write. `latency` is given if a poll has measured it. After [`Error::NoSegment`]
    /// the caller may retry in the next segment.
    fn end(
        &mut self,
        frame: Frame,
        written: io::Result<usize>,
        latency: Option<Duration>,
    ) -> Result<(), Error> {
        let Frame { header, hard_state, runs, encoded, previous_segment, started } = frame;
        let latency = latency.unwrap_or_else(|| {
            let latency = (self.options.clock)().saturating_duration_since(started);
            self.options.watch.end(latency);
            latency
        });
        let written = match written {
            Err(source) if is_out_of_space(&source) => {
                let path = self.tail.path.clone();
                self.skip_failed_frame(previous_segment);
                return Err(Error::NoSegment { operation: "write", path, source });
            }
            written => written,
        };
        if let Err(error) = check_complete_write(&self.tail, &encoded, written) {
            fault!(WalFault::ContinuesAfterFailure, return Err(error));
            self.failed = Some(Poison::of(&error));
            return Err(error);
        }
        self.counters.latency.record(latency);
        self.counters.syncs += 1;
        self.counters.bytes += encoded.bytes as u64;
        if !header.seal {
            self.counters.batches += 1;
            self.counters.entries += u64::from(header.entries);
        }
        self.tail.advance(&encoded);
        self.record_durable(&header, encoded.checksum, runs, hard_state);
        self.options.watch.set_durable(self.sequence);
        self.maintainer.set_used_bytes(offset_of(self.tail.end));
        if !self.released.is_empty() {
            self.options.watch.set_oldest(self.segments[0].id);
            self.maintainer.release(self.released.drain(..));
        }
        if previous_segment.is_some() {
            self.counters.rotations += 1;
            self.maintainer.request(self.tail.id + 1);
        }
        Ok(())
    }

    /// Updates the log's state for a durable frame.
    fn record_durable(
        &mut self,
        header: &FrameHeader,
        checksum: u32,
        runs: Vec<Position>,
        hard_state: Option<HardState>,
    ) {
        self.sequence = header.sequence;
        self.checksum = checksum;
        self.sealed = header.seal;
        if hard_state.is_some() {
            self.hard_state = hard_state;
        }
        if header.entries > 0 {
            let term = runs.last().unwrap_or(&header.before).term;
            self.last = Position { index: header.before.index + u64::from(header.entries), term };
            self.terms.truncate(header.before.index);
            self.terms.append(runs);
            let segment = self.segments.back_mut().expect("the tail segment is listed");
            segment.extend(header.before, self.last.index);
        }
    }

    fn take_segment(&mut self, id: u64) -> Result<Preallocated, Error> {
        // The watchdog for a stalled device sees this wait too.
        self.options.watch.begin((self.options.clock)());
        let taken = self.maintainer.take(id);
        self.options.watch.end(Duration::ZERO);
        match taken {
            Ok((preallocated, waited)) => {
                self.counters.waits += u64::from(waited);
                Ok(preallocated)
            }
            Err(failure) if failure.is_transient() => Err(no_segment(failure)),
            Err(failure) => {
                let error = fatal(failure);
                self.failed = Some(Poison::of(&error));
                Err(error)
            }
        }
    }

    /// Returns to the log's end before a frame whose write failed for lack of space. See the module's documentation.
    fn skip_failed_frame(&mut self, previous_segment: Option<SegmentEnd>) {
        self.counters.skipped_frames += 1;
        self.tail_closed = true;
        fault!(WalFault::OverwritesFailedFrame, self.tail_closed = previous_segment.is_some());
        if let Some(SegmentEnd { id, path, position }) = previous_segment {
            let unstarted = mem::replace(&mut self.tail.id, id);
            (self.tail.path, self.tail.end) = (path, position);
            self.segments.pop_back();
            self.maintainer.release([unstarted]);
            self.maintainer.request(unstarted);
        }
    }

    /// Switches to the preallocated segment, and returns the end of the previous one. Writes nothing: the header goes
    /// out with the next frame.
    fn rotate(&mut self) -> Result<SegmentEnd, Error> {
        let id = self.tail.id + 1;
        let preallocated = self.take_segment(id)?;
        let file_bytes = mem::replace(&mut self.next_segment_bytes, self.options.segment_bytes);
        let header = SegmentHeader {
            id,
            file_bytes,
            start: self.last,
            sequence: self.sequence + 1,
            oldest: self.segments[0].id,
            previous_end: self.tail.end,
            previous_checksum: self.checksum,
            hard_state: self.hard_state,
            metadata: self.metadata.clone(),
            bare: false,
            recycled: preallocated.recycled,
        };
        let before = SegmentEnd { id: self.tail.id, path: self.tail.path.clone(), position: self.tail.end };
        self.tail.replace(id, preallocated.path, preallocated.file, file_bytes);
        self.tail.begin(&header);
        (self.tail_closed, self.tail_has_space) = (false, true);
        self.segments.push_back(SegmentInfo::new(id, self.last));
        Ok(before)
    }
}

fn check_consecutive(first: u64, entries: &[Entry]) -> Result<(), Error> {
    for (expected, entry) in (first..).zip(entries) {
        if entry.index != expected {
            return Err(Error::Order { found: entry.index, lowest: expected, highest: expected });
        }
    }
    Ok(())
}

fn check_complete_write(tail: &Tail, encoded: &Encoded, written: io::Result<usize>) -> Result<(), Error> {
    let source = match written {
        Ok(written) if written == encoded.bytes => return Ok(()),
        Ok(written) => io::Error::new(
            io::ErrorKind::WriteZero,
            format!("short write, {written} of {} bytes", encoded.bytes),
        ),
        Err(error) => error,
    };
    Err(Error::Io { operation: "write", path: tail.path.clone(), offset: encoded.offset, source })
}

/// Such an error does not mean that the device is faulty.
fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn no_segment(failure: Failure) -> Error {
    Error::NoSegment { operation: failure.operation, path: failure.path, source: failure.source }
}

fn fatal(failure: Failure) -> Error {
    Error::Io { operation: failure.operation, path: failure.path, offset: 0, source: failure.source }
}
