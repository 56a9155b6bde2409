//! The log itself: append, release, seal.
//!
//! # A disk that turns out to be full
//!
//! Segments have their space before they are used. Where that is no promise (a file system that never overwrites in place, blocks that
//! a copy of the directory shares, a volume that is larger than what is behind it) an append may be told that there is none. Then any part
//! of its frame may be on disk, whole or not. It is never written over, since what a crash in the middle leaves would look like damage.
//! Instead, the rest of the segment is given up, and the next one, which says where the one before ends, begins with the same
//! entries. So the frame is decided when the next one is durable; until then a crash leaves what any crash during an append does.
//! Where that was the first frame of a segment, its file is made anew under the same name.

mod opening;
mod renewal;

use std::collections::VecDeque;
use std::io;
use std::mem;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use mutants::fault;

use crate::batch::{Batch, Entry, HardState, Metadata, Position};
use crate::error::Error;
use crate::failed::Failed;
use crate::options::Options;
use crate::recovery::SegmentInfo;
use crate::segment::frame::{self, FrameHeader};
use crate::segment::header::SegmentHeader;
use crate::segment::sector::offset_of;
use crate::stats::{Histogram, NextSegment, Stats};
use crate::tail::{Encoded, Tail};
use crate::terms::{Terms, runs};
use crate::upkeep::{Failure, Prepared, Upkeeper};

pub use opening::{exists, metadata};

/// Segments that an append is written to at most: the one in use, the one that is ready, and one that was made for it.
const MOST_SEGMENTS: u32 = 3;

/// A write-ahead log, open for appending. See the crate's documentation.
pub struct Wal {
    metadata: Metadata,
    options: Options,
    tail: Tail,
    /// The tail cannot take another frame: it ends with a write that was cut short, or found no room.
    tail_closed: bool,
    /// What is left of the tail can be written whatever happens to the file system's space.
    tail_has_space: bool,
    /// The last frame is a seal, or there is nothing to seal.
    sealed: bool,
    /// The frame being written needs no segment before its own.
    stands_alone: bool,
    /// Of the last frame; all up to it are durable.
    sequence: u64,
    checksum: u32,
    last: Position,
    terms: Terms,
    hard_state: Option<HardState>,
    /// Oldest first, the tail's last.
    segments: VecDeque<SegmentInfo>,
    /// Segments that are not needed any more. They are put aside once a durable frame says so.
    released: Vec<u64>,
    /// Released segments that are kept for reuse.
    spares: usize,
    upkeep: Upkeeper,
    /// The append under way.
    begun: Option<Begun>,
    failed: Option<Failed>,
    counters: Counters,
}

/// A frame on its way to the disk.
struct Frame {
    header: FrameHeader,
    hard_state: Option<HardState>,
    /// Where terms begin among its entries, unless the one before goes on.
    runs: Vec<Position>,
    encoded: Encoded,
    /// It begins a segment: how the one before ends.
    begins_after: Option<End>,
    started: Instant,
}

/// The end of a segment that takes no more.
struct End {
    id: u64,
    path: PathBuf,
    position: u64,
}

/// An append that goes on by itself.
struct Begun {
    frame: Frame,
    /// Once it has been seen to have ended.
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
    /// Frames that the disk had no room for.
    passed_over: u64,
    latency: Histogram,
}

impl Wal {
    /// Makes a batch durable with one write. When it returns `Ok`, the batch survives a power cut; an empty batch
    /// writes nothing.
    ///
    /// After an error for which [`Error::is_fatal`] holds, whether the batch is durable is unknown, and the log takes
    /// nothing more. After any other error it is not part of the log; but where the disk had no room for it ([`Error::NoSegment`] from a
    /// `write`) a process that ends before the next append may leave it there, as one that ends during an append does.
    pub fn append(&mut self, batch: &Batch<'_>) -> Result<(), Error> {
        self.check_usable()?;
        if batch.entries.is_empty() && batch.hard_state.is_none() {
            return Ok(());
        }
        let before = self.check_order(batch.entries)?;
        self.write(before, batch.entries, batch.hard_state, false)
    }

    /// Begins what [`Wal::append`] does, and returns while the device is still writing, where the system permits that. The
    /// batch is part of the log, and durable, once [`Wal::finish`] has returned `Ok`; until then the log says of itself what
    /// it said before. One append is under way at a time: whatever else is asked of the log finishes it first.
    ///
    /// After any error nothing was begun. To be finished on the same thread: the system may give up the writes of one that ends.
    pub fn begin(&mut self, batch: &Batch<'_>) -> Result<(), Error> {
        self.check_usable()?;
        if batch.entries.is_empty() && batch.hard_state.is_none() {
            return Ok(());
        }
        let before = self.check_order(batch.entries)?;
        let frame = self.encode(before, batch.entries, batch.hard_state, false)?;
        self.tail.begin_durable(&frame.encoded);
        self.begun = Some(Begun { frame, latency: None });
        // What could only be done at once has ended already, and its latency is known.
        self.is_writing();
        Ok(())
    }

    /// Whether the device still writes an append that was begun; does not wait. The latency of its write is counted to the first
    /// call that finds it ended, so whoever does other work meanwhile asks now and then.
    pub fn is_writing(&mut self) -> bool {
        let Some(begun) = &mut self.begun else { return false };
        if begun.latency.is_none() && self.tail.has_ended() {
            let latency = (self.options.clock)().saturating_duration_since(begun.frame.started);
            self.options.watch.end(latency);
            begun.latency = Some(latency);
        }
        begun.latency.is_none()
    }

    /// Waits for the append under way, if there is one, and returns what [`Wal::append`] would have.
    pub fn finish(&mut self) -> Result<(), Error> {
        self.check_usable()
    }

    /// Writes a frame that says that all before is durable, unless the last frame is one already. Then not even the
    /// loss of every sector of the last batch could pass for a write cut short. Call it when there is nothing to append
    /// for a while, and before closing. Also lets a release take effect that no append followed.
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

    /// Gives up entries before `index`, by whole segments: those of which every entry lies before it. They are put
    /// aside and used again, elsewhere, once the next frame (or seal) has recorded that they are not needed.
    pub fn release_before(&mut self, index: u64) -> Result<(), Error> {
        self.check_usable()?;
        // Fewer again, half of the surplus at a time, when the log does not get that long any more.
        let before = (self.spares + self.options.spares) / 2;
        self.keep_spares(self.segments.len().max(before));
        while self.segments.len() > 1 && self.segments[0].highest < index {
            let segment = self.segments.pop_front().expect("there is more than one");
            self.released.push(segment.id);
            fault!(WalFault::ReleasesEarly, self.upkeep.release(self.released.pop()));
        }
        self.terms.forget_before(self.first_index().saturating_sub(1));
        Ok(())
    }

    /// Gives the space of released segments back but for [`Options::spares`] of them: for a log that has not been written to
    /// for a while, and where others need the space.
    pub fn rest(&mut self) {
        self.keep_spares(self.options.spares);
    }

    fn keep_spares(&mut self, spares: usize) {
        if std::mem::replace(&mut self.spares, spares) != spares {
            self.upkeep.keep(spares);
        }
    }

    /// Index of the last entry; that of the start if there is none.
    pub fn last_index(&self) -> u64 {
        self.last.index
    }

    /// Index of the first entry that is still in the log; one more than the last index if there is none.
    pub fn first_index(&self) -> u64 {
        self.segments.iter().map(|segment| segment.floor.index).min().unwrap_or(self.last.index) + 1
    }

    /// The newest hard state.
    pub fn hard_state(&self) -> Option<HardState> {
        self.hard_state
    }

    /// What was given when the log was created.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Bytes that can be appended for sure, whatever happens to the file system's space: what is left of the segment in
    /// use and, if it is ready, the next one. A batch needs its data and some 20 bytes an entry and 100 a frame, and
    /// does not span segments: what it did not fit into is left behind. So keep a reserve of several times the longest
    /// batch.
    pub fn headroom(&self) -> u64 {
        let rest = if self.tail_closed || !self.tail_has_space { 0 } else { self.tail.room() };
        let next = if self.upkeep.is_ready() { Tail::longest_frame(self.options.segment_bytes) } else { 0 };
        rest + next
    }

    /// Whether the next segment is ready, or why it is not.
    pub fn next_segment(&self) -> NextSegment {
        self.upkeep.next_segment()
    }

    /// Waits until the next segment is ready. [`Error::NoSegment`] if there is no space for it now, [`Error::Io`] if
    /// anything else is wrong.
    pub fn await_segment(&mut self) -> Result<(), Error> {
        self.check_usable()?;
        let prepared = self.take_segment(self.tail.id + 1)?;
        self.upkeep.put(prepared);
        Ok(())
    }

    /// Waits until the work beside the appends is done: the next segment is ready or cannot be had, and released ones
    /// are put aside or gone. Writes a frame first where releases wait for one. For whoever measures: a log in use
    /// never comes to rest.
    pub fn await_idle(&mut self) -> Result<(), Error> {
        self.seal()?;
        self.upkeep.await_idle();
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
            next_segment: self.upkeep.next_segment(),
            upkeep_failures: self.upkeep.failures(),
        }
    }

    /// Finishes what is under way; after a failure nothing is usable any more.
    fn check_usable(&mut self) -> Result<(), Error> {
        if let Some(Begun { frame, latency }) = self.begun.take() {
            let written = self.tail.finish();
            let FrameHeader { before, seal, .. } = frame.header;
            let hard_state = frame.hard_state;
            // Whoever began it need not have its entries any more.
            let refused = written.as_ref().is_err_and(lacks_room).then(|| self.tail.read_back(&frame.header));
            let ended = self.end(frame, written, latency);
            return match refused {
                Some(entries) => self.write(before, &entries, hard_state, seal),
                None => ended,
            };
        }
        match &self.failed {
            None => Ok(()),
            Some(failed) => Err(failed.repeat()),
        }
    }

    /// Checks that entries may come next, and says what they follow.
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
                Err(Error::NoSegment { .. }) if segments < MOST_SEGMENTS => segments += 1,
                ended => return ended,
            }
        }
    }

    /// Puts a frame into the tail's buffer, in the next segment if this one has no room. It is written next.
    fn encode(
        &mut self,
        before: Position,
        entries: &[Entry],
        hard_state: Option<HardState>,
        seal: bool,
    ) -> Result<Frame, Error> {
        let limit = Tail::longest_frame(self.options.segment_bytes);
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
        if bytes > limit {
            return Err(Error::TooLarge { bytes, limit });
        }
        let mut begins_after = None;
        if self.tail_closed || !self.tail.fits(bytes) {
            begins_after = Some(self.rotate()?);
            header.segment = self.tail.id;
        }
        if self.stands_alone {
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
            begins_after,
            started,
        })
    }

    /// The write of a frame has ended. `latency` is given if that was seen before. After [`Error::NoSegment`] the same may be written
    /// to the next segment.
    fn end(
        &mut self,
        frame: Frame,
        written: io::Result<usize>,
        latency: Option<Duration>,
    ) -> Result<(), Error> {
        let Frame { header, hard_state, runs, encoded, begins_after, started } = frame;
        let latency = latency.unwrap_or_else(|| {
            let latency = (self.options.clock)().saturating_duration_since(started);
            self.options.watch.end(latency);
            latency
        });
        let written = match written {
            Err(source) if lacks_room(&source) => {
                let path = self.tail.path.clone();
                self.pass_over(begins_after);
                return Err(Error::NoSegment { operation: "write", path, source });
            }
            written => written,
        };
        if let Err(error) = check_whole(&self.tail, &encoded, written) {
            fault!(WalFault::GoesOn, return Err(error));
            self.failed = Some(Failed::of(&error));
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
        self.note(&header, encoded.checksum, runs, hard_state);
        self.options.watch.set_durable(self.sequence);
        self.upkeep.note_used(offset_of(self.tail.end));
        if !self.released.is_empty() {
            self.options.watch.set_oldest(self.segments[0].id);
            self.upkeep.release(self.released.drain(..));
        }
        if begins_after.is_some() {
            self.counters.rotations += 1;
            self.upkeep.ask(self.tail.id + 1);
        }
        Ok(())
    }

    /// The frame is durable.
    fn note(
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
            let segment = self.segments.back_mut().expect("the tail's segment is there");
            segment.extend(header.before, self.last.index);
        }
    }

    fn take_segment(&mut self, id: u64) -> Result<Prepared, Error> {
        // Whoever watches for a device that hangs sees this wait, too.
        self.options.watch.begin((self.options.clock)());
        let taken = self.upkeep.take(id);
        self.options.watch.end(Duration::ZERO);
        match taken {
            Ok((prepared, waited)) => {
                self.counters.waits += u64::from(waited);
                Ok(prepared)
            }
            Err(failure) if failure.may_pass() => Err(no_segment(failure)),
            Err(failure) => {
                let error = fatal(failure);
                self.failed = Some(Failed::of(&error));
                Err(error)
            }
        }
    }

    /// Goes back to where the log ended before a frame that found no room: see the top of this file.
    fn pass_over(&mut self, begins_after: Option<End>) {
        self.counters.passed_over += 1;
        self.tail_closed = true;
        fault!(WalFault::StaysInPlace, self.tail_closed = begins_after.is_some());
        if let Some(End { id, path, position }) = begins_after {
            let unbegun = mem::replace(&mut self.tail.id, id);
            (self.tail.path, self.tail.end) = (path, position);
            self.segments.pop_back();
            self.upkeep.release([unbegun]);
            self.upkeep.ask(unbegun);
        }
    }

    /// Changes to the prepared segment. Nothing is written: its header goes out with the frame that follows. Returns the end
    /// of the one before.
    fn rotate(&mut self) -> Result<End, Error> {
        let id = self.tail.id + 1;
        let prepared = self.take_segment(id)?;
        let header = SegmentHeader {
            id,
            file_bytes: self.options.segment_bytes,
            start: self.last,
            sequence: self.sequence + 1,
            oldest: self.segments[0].id,
            previous_end: self.tail.end,
            previous_checksum: self.checksum,
            hard_state: self.hard_state,
            metadata: self.metadata.clone(),
            bare: false,
            recycled: prepared.recycled,
        };
        let before = End { id: self.tail.id, path: self.tail.path.clone(), position: self.tail.end };
        self.tail.replace(id, prepared.path, prepared.file, self.options.segment_bytes);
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

fn check_whole(tail: &Tail, encoded: &Encoded, written: io::Result<usize>) -> Result<(), Error> {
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

/// Nothing is wrong with the device then.
fn lacks_room(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn no_segment(failure: Failure) -> Error {
    Error::NoSegment { operation: failure.operation, path: failure.path, source: failure.source }
}

fn fatal(failure: Failure) -> Error {
    Error::Io { operation: failure.operation, path: failure.path, offset: 0, source: failure.source }
}
