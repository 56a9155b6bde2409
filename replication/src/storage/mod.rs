//! Persists raft's entries and hard state in the write-ahead log, in a crash-safe order.

pub(crate) mod markers;
pub(crate) mod space;

use crate::entry::{ENTRY_OVERHEAD, Entry, Position, from_wal, to_wal};
use crate::error::Error;
use crate::node::ready::{HardState, Persist};

/// Reuses the vector's allocation.
fn into_wal(entries: Vec<Entry>) -> Vec<wal::Entry> {
    entries.into_iter().map(to_wal).collect()
}

pub(crate) fn hard_state_to_wal(hard_state: HardState) -> wal::HardState {
    wal::HardState { term: hard_state.term, vote: hard_state.vote, commit: hard_state.commit }
}

/// The write-ahead log, plus a commit index that waits for the next batch.
pub(crate) struct Storage {
    wal: wal::Wal,
    /// Maximum bytes of entries in one append. Larger batches are split.
    append_bytes: usize,
    unwritten: Option<HardState>,
    /// The value of `unwritten` before the current or last append.
    unwritten_backup: Option<HardState>,
    /// A no-space error that `is_writing` found, for `finish` to return.
    deferred_error: Option<Error>,
    written_since_tick: bool,
    /// Consecutive ticks without a write.
    idle_ticks: u32,
    released: u64,
}

/// After this many idle ticks, ten seconds by default, the log releases its extra spare segments.
const IDLE_TICKS: u32 = 100;

impl Storage {
    pub(crate) fn new(mut wal: wal::Wal, append_bytes: usize) -> Storage {
        // Another member may accept larger requests than this one.
        wal.allow_longer_segments();
        Storage {
            wal,
            append_bytes,
            unwritten: None,
            unwritten_backup: None,
            deferred_error: None,
            written_since_tick: true,
            idle_ticks: 0,
            released: 0,
        }
    }

    /// Durable on return, unless only the commit index changed. May be retried after a no-space error.
    pub(crate) fn persist(&mut self, persist: Persist) -> Result<(), Error> {
        let entries = into_wal(persist.entries);
        let persisted = match self.write_leading_chunks(&entries, persist.hard_state, persist.can_wait) {
            Ok(Some((from, hard_state))) => self.append(&entries[from..], hard_state),
            written => written.map(|_| ()),
        };
        self.restore_unwritten(persisted)
    }

    /// Starts an asynchronous `persist`, which `finish` completes. Returns the entries.
    pub(crate) fn begin(&mut self, persist: Persist) -> Result<Vec<Entry>, Error> {
        let entries = into_wal(persist.entries);
        let begun = match self.write_leading_chunks(&entries, persist.hard_state, persist.can_wait) {
            Ok(Some((from, hard_state))) => {
                self.written_since_tick = true;
                let hard_state = hard_state.map(hard_state_to_wal);
                let batch = wal::Batch { entries: &entries[from..], hard_state };
                self.wal.begin(&batch).map_err(Error::from)
            }
            written => written.map(|_| ()),
        };
        self.restore_unwritten(begun)?;
        entries.into_iter().map(from_wal).collect()
    }

    /// After a no-space error, keeps the waiting commit index for the next append. Takes term and vote from the log,
    /// because earlier chunks may have written newer ones.
    fn restore_unwritten(&mut self, result: Result<(), Error>) -> Result<(), Error> {
        if is_no_space_error(&result) {
            let written = self.wal.hard_state();
            self.unwritten = self.unwritten_backup.map(|unwritten_backup| match written {
                Some(written) => HardState {
                    term: written.term,
                    vote: written.vote,
                    commit: unwritten_backup.commit.max(written.commit),
                },
                None => unwritten_backup,
            });
        }
        result
    }

    /// Writes all chunks but the last. Returns that one's offset and hard state, or `None` if the write can wait.
    fn write_leading_chunks(
        &mut self,
        entries: &[wal::Entry],
        hard_state: Option<HardState>,
        can_wait: bool,
    ) -> Result<Option<(usize, Option<HardState>)>, Error> {
        self.unwritten_backup = self.unwritten;
        if hard_state.is_some() {
            self.unwritten = hard_state;
        }
        if can_wait {
            return Ok(None);
        }
        let (mut from, mut bytes) = (0, 0);
        for (offset, entry) in entries.iter().enumerate() {
            let size = entry.data.len() + ENTRY_OVERHEAD;
            if bytes + size > self.append_bytes && offset > from {
                // Term and vote must never lag behind the entries, and the commit index must never be ahead of them.
                let hard_state = self
                    .unwritten
                    .map(|whole| HardState { commit: whole.commit.min(entry.index - 1), ..whole });
                self.append(&entries[from..offset], hard_state)?;
                (from, bytes) = (offset, 0);
            }
            bytes += size;
        }
        Ok(Some((from, self.unwritten.take())))
    }

    /// Whether the write started by `begin` is still in flight. Completes it if the device has finished.
    pub(crate) fn is_writing(&mut self) -> Result<bool, Error> {
        let writes = self.wal.is_writing();
        if !writes {
            match self.finish() {
                result if is_no_space_error(&result) => self.deferred_error = result.err(),
                finished => finished?,
            }
        }
        Ok(writes || self.deferred_error.is_some())
    }

    /// Waits for the write started by `begin`.
    pub(crate) fn finish(&mut self) -> Result<(), Error> {
        let finished = match self.deferred_error.take() {
            Some(error) => Err(error),
            None => self.wal.finish().map_err(Error::from),
        };
        self.restore_unwritten(finished)
    }

    fn append(&mut self, entries: &[wal::Entry], hard_state: Option<HardState>) -> Result<(), Error> {
        let hard_state = hard_state.map(hard_state_to_wal);
        self.written_since_tick = true;
        Ok(self.wal.append(&wal::Batch { entries, hard_state })?)
    }

    /// After a tick without writes, persists the commit index and seals the log.
    pub(crate) fn tick(&mut self) -> Result<(), Error> {
        self.idle_ticks = if self.written_since_tick { 0 } else { self.idle_ticks.saturating_add(1) };
        if !self.written_since_tick {
            self.seal()?;
        }
        if self.idle_ticks >= IDLE_TICKS {
            self.release_spares();
        }
        self.written_since_tick = false;
        Ok(())
    }

    pub(crate) fn release_spares(&mut self) {
        self.wal.trim_spares();
    }

    /// Persists the commit index and seals the log. Returns false if there is no space; no caller depends on it.
    pub(crate) fn seal(&mut self) -> Result<bool, Error> {
        let left = self.unwritten.take();
        let appended = left.map_or(Ok(()), |hard_state| self.append(&[], Some(hard_state)));
        let sealed = appended.and_then(|()| Ok(self.wal.seal()?));
        if is_no_space_error(&sealed) {
            self.unwritten = left;
            return Ok(false);
        }
        sealed.map(|()| true)
    }

    pub(crate) fn release_before(&mut self, index: u64) -> Result<(), Error> {
        if index > self.released {
            self.released = index;
            self.wal.release_before(index)?;
        }
        Ok(())
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.wal.last_index()
    }

    /// Releases all entries and continues in a new segment. Returns false if there is no space.
    pub(crate) fn release_all(&mut self) -> Result<bool, Error> {
        if !self.seal()? {
            return Ok(false);
        }
        match self.wal.release_all() {
            Ok(()) => Ok(true),
            Err(wal::Error::NoSegment { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Replaces the whole log.
    pub(crate) fn begin_anew(
        &mut self,
        after: Position,
        entries: Vec<Entry>,
        hard_state: HardState,
    ) -> Result<(), Error> {
        let start = wal::Start { index: after.index, term: after.term };
        self.wal.reset(start, &into_wal(entries), hard_state_to_wal(hard_state))?;
        (self.unwritten, self.written_since_tick) = (None, true);
        Ok(())
    }

    /// Bytes that can certainly be appended.
    pub(crate) fn headroom(&self) -> u64 {
        self.wal.headroom()
    }

    pub(crate) fn append_bytes(&self) -> u64 {
        self.append_bytes as u64
    }

    /// Whether preallocating the next segment failed for lack of space.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.wal.is_out_of_space()
    }

    /// Why preallocation failed, with the path and the OS error.
    pub(crate) fn no_space_reason(&self) -> Option<String> {
        match self.wal.next_segment() {
            wal::NextSegment::Refused { reason, .. } | wal::NextSegment::Failed { reason, .. } => {
                Some(reason)
            }
            wal::NextSegment::Preparing | wal::NextSegment::Ready => None,
        }
    }

    /// Waits for the next segment. Returns false if the disk is full, and an error for any other failure.
    pub(crate) fn await_space(&mut self) -> Result<bool, Error> {
        match self.wal.await_segment() {
            Ok(()) => Ok(true),
            Err(wal::Error::NoSegment { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Makes sure that one segment has this much space. Returns false if the disk is too full.
    pub(crate) fn reserve(&mut self, bytes: u64) -> Result<bool, Error> {
        match self.wal.reserve(bytes) {
            Ok(()) => Ok(true),
            Err(wal::Error::NoSegment { .. } | wal::Error::TooLarge { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn stats(&self) -> wal::Stats {
        self.wal.stats()
    }
}

pub(crate) fn is_no_space_error(result: &Result<(), Error>) -> bool {
    matches!(result, Err(Error::Wal(wal::Error::NoSegment { .. })))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use fake_disk::{Hooked, Operation};

    use super::*;
    use crate::entry::EntryKind;

    fn small_segments() -> wal::Options {
        let (upkeep, fill) = (wal::Maintenance::Inline, wal::Fill::Allocate);
        wal::Options { segment_bytes: 8192, upkeep, fill, ..wal::Options::default() }
    }

    fn put(storage: &mut Storage, bytes: usize) -> Result<(), Error> {
        let index = storage.last_index() + 1;
        let entries = vec![Entry { index, term: 1, kind: EntryKind::Proposal, data: vec![7; bytes].into() }];
        storage.persist(Persist { entries, hard_state: None, can_wait: false })
    }

    #[test]
    fn an_idle_log_releases_its_extra_spare_segments() {
        let dir = tempfile::tempdir().unwrap();
        let options = small_segments();
        let (io, kept) = (Arc::new(wal::OsIo::new()), options.spares);
        let (metadata, start) = (wal::Metadata::default(), wal::Start::default());
        let wal = wal::Wal::create(dir.path(), io, metadata, start, options).unwrap();
        let mut storage = Storage::new(wal, 4096);
        for _ in 0..40 {
            put(&mut storage, 3000).unwrap();
        }
        storage.release_before(storage.last_index()).unwrap();
        let spares = || {
            let names = std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().file_name());
            names.filter(|name| name.to_string_lossy().ends_with(".spare")).count()
        };
        // The first tick sees the writes, and the second seals the log.
        (0..IDLE_TICKS).for_each(|_| storage.tick().unwrap());
        assert!(spares() > kept, "{} spares", spares());
        storage.tick().unwrap();
        assert_eq!(spares(), kept);
    }

    /// Neither a failed seal nor a failed restart may stop the member. Both are retried.
    #[test]
    fn seal_and_restart_tolerate_a_full_disk() {
        let (dir, full) = (tempfile::tempdir().unwrap(), Arc::new(AtomicBool::new(false)));
        let is_full = Arc::clone(&full);
        let disk = Arc::new(Hooked::new(move |operation| match operation {
            Operation::Open(wal::Access::Create) if is_full.load(Ordering::Relaxed) => {
                Err(std::io::ErrorKind::StorageFull.into())
            }
            _ => Ok(()),
        }));
        let options = small_segments();
        let (metadata, start) = (wal::Metadata::default(), wal::Start::default());
        let open = || wal::Wal::open(dir.path(), disk.clone(), options.clone()).unwrap();
        drop(wal::Wal::create(dir.path(), disk.clone(), metadata, start, options.clone()).unwrap());
        let mut storage = Storage::new(open().0, 4096);
        full.store(true, Ordering::Relaxed);
        // Fill the preallocated segment to its last byte.
        for bytes in [3000, 1000, 300, 100, 10, 1] {
            while put(&mut storage, bytes).is_ok() {}
        }
        let hard_state = HardState { term: 3, vote: 1, commit: 2 };
        let waits = Persist { entries: Vec::new(), hard_state: Some(hard_state), can_wait: true };
        storage.persist(waits).unwrap();
        for _ in 0..3 {
            storage.tick().unwrap();
            assert!(!storage.seal().unwrap() && !storage.release_all().unwrap());
        }
        full.store(false, Ordering::Relaxed);
        assert!(storage.release_all().unwrap());
        let last = storage.last_index();
        drop(storage);
        let (wal, recovered) = open();
        assert_eq!((wal.last_index(), recovered.hard_state), (last, Some(hard_state_to_wal(hard_state))));
    }
}
