//! The member's log: numbers the entries, admits them by its room (see `space`), and writes them.

use std::path::Path;
use std::time::{Duration, Instant};

use base::mutants::fault;
use base::threads::Stage;
use base::thresholds::crossed;
use bytes::Bytes;
use entries::{EntryKind, Position, SoleLog, SpaceEffect};
use state::storage::unsynced::UnsyncedFile;

use super::Error;
use super::failures::{io_error, unavailable};
use super::member_state::MemberState;
use crate::thresholds::{MAX_GROUP_BYTES, SEGMENT_DIVISOR, SHORT_RUN_BYTES, SHORT_SEGMENT_BYTES};

/// The space that even a request that frees space leaves, for the frames that release segments.
const SEAL_RESERVE_BYTES: u64 = 4096;
/// An upper bound of what the log adds to an entry.
const ENTRY_OVERHEAD_BYTES: u64 = 32;
/// The wait before an append that found the disk full is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Log {
    wal: wal::Wal,
    member_id: u64,
    /// The term of all new entries. It is recorded with the first of them.
    pub(super) term: u64,
    /// The entries of the next append.
    unwritten: Vec<wal::Entry>,
    pub(super) unwritten_bytes: u64,
    /// When the oldest of them was added.
    pub(super) unwritten_since: Option<Instant>,
    /// Has a copy of them, if their requests return before the write and are not buffered.
    unsynced: Option<UnsyncedFile>,
    /// Entries were appended or released since the last seal.
    pub(super) needs_seal: bool,
    /// This process has written nothing since the log was opened or shrunk.
    pub(super) is_small: bool,
    /// The length to which segments may grow, and the one to which they do.
    max_segment_bytes: u64,
    segment_bytes: u64,
    /// Why `has_space` or `restart` has last found no segment, unless the disk was full.
    unavailable: Option<wal::Unavailable>,
}

impl Log {
    pub(super) fn new(
        mut log: SoleLog,
        member_id: u64,
        unsynced: Option<UnsyncedFile>,
        max_segment_bytes: u64,
    ) -> Log {
        log.wal.close_idle_descriptors();
        let segment_bytes = max_segment_bytes.min(1 << SHORT_SEGMENT_BYTES.get().ilog2());
        log.wal.grow_segments(segment_bytes);
        Log {
            max_segment_bytes,
            segment_bytes,
            wal: log.wal,
            member_id,
            term: log.term,
            unwritten: Vec::new(),
            unwritten_bytes: 0,
            unwritten_since: None,
            unsynced,
            needs_seal: false,
            is_small: true,
            unavailable: None,
        }
    }

    /// Chooses the length of the next segments for a store with this much data.
    pub(super) fn follow_data(&mut self, data_bytes: u64) {
        let limit = 1 << (data_bytes / SEGMENT_DIVISOR.get()).max(SHORT_SEGMENT_BYTES.get()).ilog2();
        let bytes = self.max_segment_bytes.min(limit);
        if std::mem::replace(&mut self.segment_bytes, bytes) != bytes {
            crossed!(SEGMENT_DIVISOR);
            crossed!(SHORT_SEGMENT_BYTES);
            self.wal.grow_segments(bytes);
        }
    }

    pub(super) fn durable_index(&self) -> u64 {
        self.wal.last_index()
    }

    /// Whether the unwritten entries must be written before one of this size is added. Groups grow with the segments.
    pub(super) fn is_group_full(&self, bytes: usize) -> bool {
        // Once the segments have grown, the reserve is an eighth of one. Before that it is half of one.
        let reserve = self.wal.reserve_bytes();
        let reserves = if reserve > wal::SMALL_SEGMENT_BYTES { 4 } else { 2 };
        let limit = (reserves * reserve).min(MAX_GROUP_BYTES.get());
        !self.unwritten.is_empty() && self.unwritten_bytes + bytes as u64 > limit
    }

    /// Whether an entry of this size can be written with the unwritten ones. An applied entry cannot be taken back, so
    /// this comes first.
    pub(super) fn has_space(&mut self, bytes: usize, effect: SpaceEffect) -> Result<bool, wal::Error> {
        let reserve = match effect {
            SpaceEffect::Needs => self.wal.reserve_bytes(),
            SpaceEffect::Frees => SEAL_RESERVE_BYTES,
        };
        let append_bytes = self.unwritten_bytes + bytes as u64 + ENTRY_OVERHEAD_BYTES;
        let needed = wal::append_cost(append_bytes) + reserve;
        let is_at_hand = self.wal.tail_headroom() >= needed;
        let mut reserved =
            if is_at_hand { self.wal.reserve(needed) } else { call_device(|| self.wal.reserve(needed)) };
        // Deletions rely on two files, which take turns on a full disk.
        let may_lack_file = self.is_small || self.wal.is_out_of_space();
        if effect == SpaceEffect::Needs && may_lack_file && self.wal.has_one_file() {
            reserved = reserved.and_then(|()| call_device(|| self.wal.await_segment()));
        }
        self.has_found_segment(reserved)
    }

    /// Waits for the second file of a new log. A full disk is no error.
    pub(super) fn await_second_file(&mut self) -> Result<(), wal::Error> {
        if self.wal.has_one_file() {
            unless_full(self.wal.await_segment())?;
        }
        self.wal.close_idle_descriptors();
        Ok(())
    }

    /// Whether a few more entries would leave less than the reserve in the current segment.
    pub(super) fn needs_next_segment_soon(&self) -> bool {
        self.wal.tail_headroom() < self.wal.reserve_bytes() + SHORT_RUN_BYTES.get()
    }

    /// The error for a request that the log in `dir` has no room for.
    pub(super) fn rejection(&self, dir: &Path) -> Error {
        match self.unavailable {
            Some(cause) => unavailable(dir, cause),
            None => Error::NoSpace { path: dir.to_owned() },
        }
    }

    /// Like [`unless_full`], and keeps the cause for [`Log::rejection`].
    fn has_found_segment(&mut self, result: Result<(), wal::Error>) -> Result<bool, wal::Error> {
        self.unavailable = match &result {
            Err(wal::Error::NoSegment { source, .. }) => wal::Unavailable::of(source),
            _ => None,
        };
        unless_full(result)
    }

    /// Adds an entry to the next append, in memory, and returns its position.
    pub(super) fn push(&mut self, data: Bytes, now: Instant) -> Position {
        let index = self.wal.last_index() + self.unwritten.len() as u64 + 1;
        let at = Position { index, term: self.term };
        self.unwritten_bytes += data.len() as u64 + ENTRY_OVERHEAD_BYTES;
        self.unwritten_since.get_or_insert(now);
        self.unwritten.push(wal::Entry {
            index: at.index,
            term: at.term,
            kind: EntryKind::Proposal as u8,
            data,
        });
        at
    }

    /// Gives the unwritten entries to the kernel, without a sync. After an error they must be appended.
    pub(super) fn copy_to_unsynced_file(&mut self) -> std::io::Result<()> {
        let file = self.unsynced.as_mut().expect("a member with unsynced writes has their file");
        let _stage = Stage::Log.enter();
        file.write(&self.wal, &self.unwritten, self.member_id)
    }

    /// Makes the unwritten entries durable with one write, and calls `meanwhile` while the device works, if it is given.
    ///
    /// A write to reserved space can still find the disk full, such as on a copy-on-write file system. It is then
    /// repeated until there is space, or the member is closed. No checkpoint or deletion can run meanwhile, so only the
    /// log's own unneeded files are given back.
    pub(super) fn append_and_sync(
        &mut self,
        shared: &MemberState,
        meanwhile: Option<&mut dyn FnMut()>,
    ) -> Result<(), Error> {
        let Some(last) = self.unwritten.last() else { return Ok(()) };
        // The frame is atomic, so it may commit its own entries.
        let hard_state = Some(wal::HardState { term: self.term, vote: self.member_id, commit: last.index });
        let batch = wal::Batch { entries: &self.unwritten, hard_state };

        let _stage = Stage::Log.enter();
        let mut written = match meanwhile {
            Some(meanwhile) => self.wal.begin(&batch).and_then(|()| {
                let applying = Stage::Apply.enter();
                meanwhile();
                drop(applying);
                self.wal.finish()
            }),
            None => self.wal.append(&batch),
        };
        let failed = |error| shared.paths.of_wal(error);
        while let Err(error) = written {
            fault!(CommitFault::IgnoresFailedAppend, break);
            let wal::Error::NoSegment { source, .. } = error else { return Err(failed(error)) };
            free_space(&mut self.wal).map_err(failed)?;
            if Stage::call_device(|| shared.sleep(RETRY_INTERVAL)).is_err() {
                let is_full = wal::Unavailable::of(&source).is_none();
                let cause = if is_full { std::io::ErrorKind::StorageFull.into() } else { source };
                return Err(io_error(&shared.paths.log)(cause));
            }
            written = self.wal.append(&batch);
        }
        Stage::Log.count();

        // The copies may go only now that the log has the entries.
        if let Some(file) = &mut self.unsynced {
            file.clear();
        }
        self.unwritten.clear();
        self.unwritten_bytes = 0;
        self.unwritten_since = None;
        self.needs_seal = true;
        self.is_small = false;
        Ok(())
    }

    /// On a full disk the next write takes the place of the seal.
    pub(super) fn seal(&mut self) -> Result<(), wal::Error> {
        self.needs_seal = false;
        unless_full(self.wal.seal()).map(drop)
    }

    /// Lets the log reuse the segments before `index`. The database must have their entries.
    pub(super) fn release_before(&mut self, index: u64) -> Result<(), wal::Error> {
        self.wal.release_before(index)?;
        self.needs_seal = true;
        // A segment is reused only after a frame has recorded its release.
        if self.wal.is_out_of_space() { self.seal() } else { Ok(()) }
    }

    /// Like `release_before`, but waits until the released segments can be reused.
    pub(super) fn recycle_before(&mut self, index: u64) -> Result<(), wal::Error> {
        self.wal.release_before(index)?;
        unless_full(self.wal.await_recycling()).map(drop)
    }

    pub(super) fn close_idle_descriptors(&mut self) {
        self.wal.close_idle_descriptors();
        if let Some(file) = &mut self.unsynced {
            file.close_if_empty();
        }
    }

    pub(super) fn release_spares(&mut self) {
        self.wal.trim_spares();
    }

    /// Makes the log's files short again. The database must have all entries.
    pub(super) fn shrink(&mut self) -> Result<(), wal::Error> {
        self.is_small = true;
        self.needs_seal = false;
        self.unwritten.shrink_to_fit();
        unless_full(self.wal.shrink()).map(drop)
    }

    /// Continues in a new segment, and reads no older one again. The database has all entries. Returns false on a full
    /// disk.
    pub(super) fn restart(&mut self) -> Result<bool, wal::Error> {
        let sealed = self.wal.seal();
        if !self.has_found_segment(sealed)? {
            return Ok(false);
        }
        let released = self.wal.release_all();
        self.has_found_segment(released)
    }

    /// Removes all entries from the files. The database has them. The inner error says why some remain.
    pub(super) fn erase(&mut self) -> Result<Result<(), String>, wal::Error> {
        Ok(match self.wal.erase(self.wal.last_index(), &[])? {
            wal::Erasure::Failed(reason) => Err(reason),
            wal::Erasure::Done | wal::Erasure::Pending => Ok(()),
        })
    }

    pub(super) fn stats(&self) -> wal::Stats {
        self.wal.stats()
    }

    /// All entries must be written.
    pub(super) fn close(self) -> Result<(), wal::Error> {
        if let Some(file) = self.unsynced {
            file.remove();
        }
        unless_full(self.wal.close()).map(drop)
    }
}

/// Counts the time of `call` for the log.
pub(super) fn call_device<T>(call: impl FnOnce() -> T) -> T {
    let _stage = Stage::Log.enter();
    Stage::call_device(call)
}

/// Records the pending releases, lets the next segment reuse one of them, and removes the other spares.
fn free_space(wal: &mut wal::Wal) -> Result<(), wal::Error> {
    unless_full(wal.seal())?;
    unless_full(wal.await_segment())?;
    wal.trim_spares();
    Ok(())
}

/// False if the disk is full or the next segment cannot be opened now, which leaves the log usable.
fn unless_full(result: Result<(), wal::Error>) -> Result<bool, wal::Error> {
    match result {
        Err(wal::Error::NoSegment { .. }) => Ok(false),
        result => result.map(|()| true),
    }
}
