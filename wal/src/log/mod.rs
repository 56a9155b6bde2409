#![doc = include_str!("README.md")]

mod append;
mod commit_file;
mod erase;
mod extend;
mod grow;
mod in_flight;
mod open;
mod other_writer;
mod prepare;
mod release;
mod reset;
mod rotate;
mod two_passes;
mod unopened;
mod unsynced;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use append::Begun;
pub use commit_file::CommitFile;
pub use erase::Erasure;
use in_flight::InFlight;
pub use open::exists;
pub use unopened::UnopenedLog;
pub use unsynced::UnsyncedEntries;

use crate::batch::{Entry, HardState, Metadata, Position};
use crate::compression::CompressionFilter;
use crate::compression_policy::CompressionPolicy;
use crate::depth::DepthPolicy;
use crate::encoding::FrameEncoder;
use crate::error::{Error, Poison};
use crate::io::Io;
use crate::maintenance::{Failure, Maintainer};
use crate::options::Options;
use crate::reader::EntryReader;
use crate::recovery::SegmentInfo;
use crate::stats::{Histogram, NextSegment, Stats};
use crate::sync::lock;
use crate::tail::Tail;
use crate::terms::Terms;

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

    // The durable frames.
    /// The sequence of the last durable frame. All earlier frames are durable too.
    sequence: u64,
    /// The checksum of that frame.
    checksum: u32,
    /// That frame is a seal, or there is nothing to seal.
    sealed: bool,
    /// The last durable entry.
    last: Position,
    terms: Terms,
    hard_state: Option<HardState>,

    // The segment that is being written.
    tail: Tail,
    /// The tail segment accepts no more frames: its last write was torn or failed for lack of space.
    tail_closed: bool,
    /// The rest of the tail segment can be written even on a full file system.
    tail_has_space: bool,

    // All segments and their files.
    /// Oldest first; the last is the tail.
    segments: VecDeque<SegmentInfo>,
    /// Segments that are no longer needed. They are retired once a durable frame records that.
    released: Vec<u64>,
    /// How many released segments are kept for reuse.
    spare_limit: usize,
    /// The length to which a segment may be extended for one batch.
    max_segment_bytes: u64,
    /// The length up to which segments grow, if they do.
    grown_segment_bytes: Option<u64>,
    /// During an erasure: the first segment without older bytes.
    first_clean: Option<u64>,
    maintainer: Maintainer,
    /// The directory, while the next segment is an earlier process's file that has not been republished.
    adopted_in: Option<PathBuf>,

    // The frames that are being written.
    /// The frames after the durable ones, oldest first.
    in_flight: VecDeque<InFlight>,
    begun: Option<Begun>,
    /// The frame being written makes all earlier segments obsolete.
    replaces_log: bool,
    /// The error of a frame in flight whose write failed for lack of space.
    out_of_space: Option<io::Error>,
    poison: Option<Poison>,
    /// When the last write began, or else the log was opened.
    written_at: Option<SystemTime>,
    encoder: Arc<FrameEncoder>,
    compression: CompressionPolicy,
    depth: DepthPolicy,

    counters: Counters,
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

    /// Index of the last durable entry, or of the start position if the log is empty.
    pub fn last_index(&self) -> u64 {
        self.last.index
    }

    /// Index of the first entry still in the log, or the last index plus one if the log is empty.
    pub fn first_index(&self) -> u64 {
        let lowest_floor = self.segments.iter().map(|segment| segment.floor.index).min();
        lowest_floor.unwrap_or(self.last.index) + 1
    }

    /// The newest durable hard state.
    pub fn hard_state(&self) -> Option<HardState> {
        self.hard_state
    }

    /// A reader of this log, which is in `dir`.
    pub fn entry_reader(&self, dir: &Path) -> EntryReader {
        EntryReader::new(dir, Arc::clone(&self.io))
    }

    /// The id of the oldest segment that may have the entry at `index`.
    pub fn segment_of(&self, index: u64) -> u64 {
        let oldest = self.segments.iter().find(|segment| segment.highest >= index);
        oldest.map_or(self.tail.id, |segment| segment.id)
    }

    /// The bytes of the segments that a release before `indexes.end` frees, and one before `indexes.start` does not.
    pub fn bytes_between(&self, indexes: Range<u64>) -> u64 {
        let segments = self.segment_of(indexes.end).saturating_sub(self.segment_of(indexes.start));
        segments * self.options.segment_bytes
    }

    /// Bytes that can be appended even if the file system fills up: the rest of the current segment, plus the next one
    /// if it is ready. A batch needs its data, about 20 bytes an entry and 100 a frame. It cannot span segments, and
    /// the rest of a segment into which it does not fit is wasted. So keep a reserve of several times the largest
    /// batch. Writes in flight are already subtracted.
    pub fn headroom(&self) -> u64 {
        self.tail_headroom() + self.maintainer.ready_bytes().map_or(0, Tail::max_frame_bytes)
    }

    /// The part of [`Wal::headroom`] that is in the current segment.
    pub fn tail_headroom(&self) -> u64 {
        let is_usable = !self.tail_closed && self.tail_has_space && self.out_of_space.is_none();
        if is_usable { self.tail.remaining() } else { 0 }
    }

    /// Whether the last attempt to preallocate a segment was [refused](NextSegment::Refused). Stays true during a
    /// retry, and takes no lock.
    pub fn is_out_of_space(&self) -> bool {
        self.maintainer.state.is_out_of_space()
    }

    /// Whether the next segment is ready, or why it is not.
    pub fn next_segment(&self) -> NextSegment {
        self.maintainer.state.next()
    }

    /// Seals the log and waits until maintenance is done: the next segment is ready or has failed, and released ones
    /// are retired or removed. For benchmarks; a log in use is never idle.
    pub fn await_idle(&mut self) -> Result<(), Error> {
        self.seal()?;
        self.maintainer.await_idle();
        Ok(())
    }

    /// Like [`Wal::await_idle`], for a caller that writes wait for: the work makes no pauses, and the next segment may
    /// get fewer zeros.
    pub fn await_recycling(&mut self) -> Result<(), Error> {
        self.seal()?;
        self.maintainer.await_urgently();
        Ok(())
    }

    /// Whether the log has no second file, so that no release could give it space on a full disk.
    pub fn has_one_file(&self) -> bool {
        self.segments.len() == 1 && self.released.is_empty() && !self.maintainer.is_ready()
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
            next_segment: self.maintainer.state.next(),
            upkeep_failures: self.maintainer.state.failures(),
        }
    }

    /// Closes the descriptors that an idle log does not need. They are opened again on demand.
    pub fn close_idle_descriptors(&mut self) {
        self.maintainer.close_next_segment();
        self.io.close_idle_descriptors();
    }

    /// Finishes the append that [`Wal::begin`] started, and fails if the log is poisoned.
    fn ensure_usable(&mut self) -> Result<(), Error> {
        match self.begun.take() {
            Some(begun) => self.finish_begun(begun),
            None => self.check_not_poisoned(),
        }
    }

    /// Like `ensure_usable`, for operations that need the log to themselves.
    fn ensure_idle(&mut self) -> Result<(), Error> {
        self.ensure_usable()?;
        assert!(self.in_flight.is_empty(), "the caller has completed its prepared writes");
        Ok(())
    }

    fn check_not_poisoned(&self) -> Result<(), Error> {
        match &self.poison {
            Some(poison) => Err(Error::Poisoned(poison.clone())),
            None => Ok(()),
        }
    }

    /// Makes every later call fail with this I/O error, and returns it.
    fn poison_with(&mut self, error: Error) -> Error {
        self.poison = Some(Poison::of(&error));
        error
    }

    /// The error for a next segment that is not available. It poisons the log, unless a retry may succeed.
    fn fail_for_next_segment(&mut self, failure: Failure) -> Error {
        if failure.is_transient() {
            return failure.into_no_segment();
        }
        self.poison_with(failure.into_io_error())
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
