//! The log itself: its state, its segments and their release.
//!
//! # Writes on a full disk
//!
//! Segments are preallocated, but an append can still fail with `ENOSPC`: on a copy-on-write file system, with blocks
//! shared with a copy of the directory, or on a thin-provisioned volume. Any part of its frame may then be on disk. The
//! log never overwrites that frame, because a crash during the overwrite would look like corruption. It abandons the
//! rest of the segment and writes the same entries to the next one, whose header records where the previous one ends.
//! Until that write is durable, a crash has the same effect as during any append. If the failed frame was the first of
//! its segment, the file is recreated under the same name. All other frames in flight are abandoned with the failed
//! one, even if their writes succeed.

mod append;
mod erase;
mod extend;
mod grow;
mod in_flight;
mod older_entries;
mod open;
mod prepare;
mod reset;
mod two_passes;
mod unsynced;

use std::collections::VecDeque;
use std::io;
use std::mem;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mutants::fault;

use crate::batch::{Entry, HardState, Metadata, Position};
use crate::compression::CompressionFilter;
use crate::compression_policy::CompressionPolicy;
use crate::depth::DepthPolicy;
use crate::encoding::FrameEncoder;
use crate::error::Error;
use crate::io::{Access, Io};
use crate::maintenance::{Failure, Maintainer, Preallocated, republish};
use crate::options::Options;
use crate::poison::Poison;
use crate::recovery::SegmentInfo;
use crate::segment::header::SegmentHeader;
use crate::stats::{Histogram, NextSegment, Stats};
use crate::sync::lock;
use crate::tail::Tail;
use crate::terms::Terms;
use crate::write::Write;

pub use erase::Erasure;
use in_flight::InFlight;
pub use open::{exists, metadata};
pub use unsynced::UnsyncedEntries;

/// A write-ahead log, open for appending. See the crate's documentation.
///
/// # Panics
///
/// While writes from [`Wal::prepare`] are in flight, the methods that write or wait for a segment panic: `append`,
/// `begin`, `seal`, `close`, `reset`, `release_all`, `reserve`, `await_segment` and `await_idle`.
pub struct Wal {
    io: Arc<dyn Io>,
    metadata: Metadata,
    options: Options,
    tail: Tail,
    /// The tail segment accepts no more frames: its last write was torn or failed for lack of space.
    tail_closed: bool,
    /// The rest of the tail segment can be written even on a full file system.
    tail_has_space: bool,
    /// The length to which a segment may be extended for one batch.
    max_segment_bytes: u64,
    /// The length up to which segments grow, if they do.
    grown_segment_bytes: Option<u64>,
    /// The last frame is a seal, or there is nothing to seal.
    sealed: bool,
    /// The frame being written makes all earlier segments obsolete.
    replaces_log: bool,
    /// Sequence and checksum of the last durable frame. All earlier frames are durable too.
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
    /// During an erasure: the first segment without older bytes.
    first_clean: Option<u64>,
    maintainer: Maintainer,
    /// The directory, while the next segment is an earlier process's file that has not been republished.
    adopted_in: Option<PathBuf>,
    /// The frames after the durable ones, oldest first.
    in_flight: VecDeque<InFlight>,
    /// The write that [`Wal::begin`] started, and its entries for a retry.
    begun: Option<(Write, Vec<Entry>)>,
    encoder: Arc<FrameEncoder>,
    compression: CompressionPolicy,
    /// The error of a frame in flight whose write failed for lack of space.
    out_of_space: Option<io::Error>,
    depth: DepthPolicy,
    failed: Option<Poison>,
    counters: Counters,
}

struct SegmentEnd {
    id: u64,
    path: PathBuf,
    position: u64,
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
    /// From now on, compresses the entries whose data `filter` accepts. Releases without compression cannot read such a
    /// log. A segment holds as many entries as without compression, but fewer of its bytes are written.
    pub fn compress(&mut self, filter: CompressionFilter) {
        lock(&self.encoder.payloads).filter = Some(filter);
    }

    /// Releases the segments whose entries are all before `index`. They are recycled once the next frame or seal has
    /// recorded the release.
    pub fn release_before(&mut self, index: u64) -> Result<(), Error> {
        self.check_usable()?;
        // If the log stays shorter than before, the surplus of spares halves at each release.
        let before = (self.spares + self.options.spares) / 2;
        self.set_spare_limit(self.segments.len().max(before));
        // A segment whose first frame is in flight may yet be abandoned for the previous one.
        let unstarted = self.in_flight.iter().filter(|frame| frame.previous_segment.is_some()).count();
        while self.segments.len() > 1 + unstarted && self.segments[0].highest < index {
            let segment = self.segments.pop_front().expect("there are several segments");
            self.released.push(segment.id);
            fault!(WalFault::ReleasesEarly, self.maintainer.release(self.released.pop()));
        }
        self.terms.forget_before(self.lowest_replaceable_index() - 1);
        Ok(())
    }

    /// Removes all but [`Options::spares`] of the released segments, and frees the buffers of a burst. Call it when the
    /// log is idle or space is needed elsewhere.
    pub fn trim_spares(&mut self) {
        self.set_spare_limit(self.options.spares);
        if self.in_flight.is_empty() && self.begun.is_none() {
            self.tail.free_buffers();
            lock(&self.encoder.payloads).free_buffers();
        }
    }

    fn set_spare_limit(&mut self, spares: usize) {
        let spares = if self.first_clean.is_some() { 0 } else { spares };
        if std::mem::replace(&mut self.spares, spares) != spares {
            self.maintainer.set_spare_limit(spares);
        }
    }

    /// Index of the last durable entry, or of the start position if the log is empty.
    pub fn last_index(&self) -> u64 {
        self.last.index
    }

    /// Index of the first entry still in the log, or the last index plus one if the log is empty.
    pub fn first_index(&self) -> u64 {
        self.segments.iter().map(|segment| segment.floor.index).min().unwrap_or(self.last.index) + 1
    }

    /// The newest durable hard state.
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
    /// batch. Writes in flight are already subtracted.
    pub fn headroom(&self) -> u64 {
        self.tail_headroom() + self.maintainer.ready_bytes().map_or(0, Tail::max_frame_bytes)
    }

    fn tail_headroom(&self) -> u64 {
        let is_usable = !self.tail_closed && self.tail_has_space && self.out_of_space.is_none();
        if is_usable { self.tail.remaining() } else { 0 }
    }

    /// Whether the last attempt to preallocate a segment was [refused](NextSegment::Refused). Stays true during a
    /// retry, and takes no lock.
    pub fn is_out_of_space(&self) -> bool {
        self.maintainer.shared.is_out_of_space()
    }

    /// Whether the next segment is ready, or why it is not.
    pub fn next_segment(&self) -> NextSegment {
        self.maintainer.shared.next()
    }

    /// Waits until the next segment is ready. Fails with [`Error::NoSegment`] if there is no space for it now, and with
    /// [`Error::Io`] for other reasons.
    pub fn await_segment(&mut self) -> Result<(), Error> {
        self.check_idle()?;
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
            chosen: self.tail.method.clone(),
            next_segment: self.maintainer.shared.next(),
            upkeep_failures: self.maintainer.shared.failures(),
        }
    }

    fn take_segment(&mut self, id: u64) -> Result<Preallocated, Error> {
        // The watchdog for a stalled device sees this wait too.
        self.options.watch.begin((self.options.clock)());
        let taken = self.maintainer.take(id).and_then(|taken| self.republish_adopted(id).map(|()| taken));
        let taken = taken.and_then(|(next, waited)| Ok((self.open_next_segment(next)?, waited)));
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

    /// Opens the file if it was closed. After a failure the segment stays ready.
    fn open_next_segment(&mut self, mut next: Preallocated) -> Result<Preallocated, Failure> {
        if next.file.is_none() {
            match self.io.open(&next.path, Access::Write, self.options.method) {
                Ok(file) => next.file = Some(file),
                Err(source) => {
                    let failure = Failure { operation: "open", path: next.path.clone(), source };
                    self.maintainer.put(next);
                    return Err(failure);
                }
            }
        }
        Ok(next)
    }

    /// Closes the descriptors that an idle log does not need. They are opened again on demand.
    #[doc(hidden)]
    pub fn close_idle_descriptors(&mut self) {
        self.maintainer.close_next_segment();
        self.io.close_idle_descriptors();
    }

    /// After a transient failure the file may have either name, so a new one replaces it.
    fn republish_adopted(&mut self, id: u64) -> Result<(), Failure> {
        let Some(dir) = self.adopted_in.take() else { return Ok(()) };
        republish(&*self.io, &dir, id).inspect_err(|failure| {
            if failure.is_transient() {
                self.maintainer.release([id]);
                self.maintainer.request(id);
            }
        })
    }

    /// Closes the tail segment after a write failed for lack of space. See the module's documentation.
    fn abandon_tail(&mut self, previous_segment: Option<SegmentEnd>) {
        self.counters.skipped_frames += 1;
        self.tail_closed = true;
        fault!(WalFault::OverwritesFailedFrame, self.tail_closed = previous_segment.is_some());
        if let Some(SegmentEnd { id, path, position }) = previous_segment {
            let unstarted = mem::replace(&mut self.tail.id, id);
            self.tail.path = path;
            self.tail.usage.end = position;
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
        let file_bytes = preallocated.file_bytes;
        let header = SegmentHeader {
            id,
            file_bytes,
            start: self.last,
            sequence: self.sequence + 1,
            oldest: self.segments[0].id,
            previous_end: self.tail.usage.end,
            previous_checksum: self.checksum,
            hard_state: self.hard_state,
            metadata: self.metadata.clone(),
            bare: false,
            recycled: preallocated.recycled,
        };
        let before =
            SegmentEnd { id: self.tail.id, path: self.tail.path.clone(), position: self.tail.usage.end };
        let file = preallocated.file.expect("a taken segment is open");
        self.tail.replace(id, preallocated.path, file, file_bytes);
        self.tail.begin(&header);
        self.reset_compression();
        self.tail_closed = false;
        self.tail_has_space = true;
        self.segments.push_back(SegmentInfo::new(id, self.last));
        Ok(before)
    }

    /// A segment is read without the earlier ones, whose last frames may be lost.
    fn reset_compression(&mut self) {
        fault!(
            WalFault::ContinuesContext,
            if self.tail_closed {
                return;
            }
        );
        lock(&self.encoder.payloads).reset();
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

fn no_segment(failure: Failure) -> Error {
    Error::NoSegment { operation: failure.operation, path: failure.path, source: failure.source }
}

fn fatal(failure: Failure) -> Error {
    Error::Io { operation: failure.operation, path: failure.path, offset: 0, source: failure.source }
}
