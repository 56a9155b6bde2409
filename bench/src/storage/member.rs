//! A member without network and raft. It drives the WAL and the engine as a single-member server does, except that the
//! server overlaps the write and the apply only with io_uring and a batch of a dozen puts or more.
//!
//! One thread commits. It starts a durable append of a batch, applies the batch meanwhile, publishes a view when the
//! write completes, and runs one slice of maintenance (`maintenance.rs`). A second thread writes checkpoints.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::{CheckpointPolicy, OsFile, Reader, Sizes, Store};
use wal::{Entry, HardState, Metadata, OsIo, RecoveredBatch, Start, Wal};

use super::entry::Batch;
use super::maintenance::{Counters, Maintenance};
use super::replay::{self, Replay};
use crate::error::{Error, Result};

#[derive(Clone, Debug)]
pub(crate) struct MemberOptions {
    pub(crate) wal: wal::Options,
    pub(crate) policy: CheckpointPolicy,
}

pub(crate) const TERM: u64 = 1;

pub(crate) struct Member {
    store: Store,
    wal: Wal,
    index: u64,
    maintenance: Maintenance,
    apply: Apply,
    longest: MaxTimes,
}

/// When a batch is applied. In both modes it becomes visible only after it is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Apply {
    WhileWritten,
    /// The server's mode. It is here to measure the gain of the other.
    AfterWritten,
}

/// The maximum wall time of each phase of the commit loop. The maxima may come from different iterations.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MaxTimes {
    /// Waiting for the durable write, excluding the time that overlaps with applying.
    pub(crate) append: Duration,
    /// Applying the batch and publishing its view.
    pub(crate) apply: Duration,
    /// The maintenance after the batch.
    pub(crate) maintenance: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OpenStats {
    /// Opening the engine's file, up to the first view.
    pub(crate) engine: Duration,
    /// Reading the WAL and applying the entries after the last checkpoint.
    pub(crate) tail: Duration,
    /// The part of `tail` spent applying. The rest was spent waiting for the WAL.
    pub(crate) applying: Duration,
    pub(crate) changes: u64,
}

impl Member {
    pub(crate) fn create(dir: &Path, options: MemberOptions) -> Result<Member> {
        let log_dir = dir.join("wal");
        std::fs::create_dir(&log_dir).map_err(Error::io("create", &log_dir))?;
        let io = Arc::new(OsIo::new());
        let metadata = Metadata("graven-bench".into());
        let wal = Wal::create(&log_dir, io, metadata, Start::default(), options.wal)?;
        Member::with(open_store(dir)?, wal, 0, options.policy)
    }

    /// Recovers a member that was closed or killed.
    pub(crate) fn open(dir: &Path, options: MemberOptions) -> Result<(Member, OpenStats)> {
        let begun = Instant::now();
        let mut store = open_store(dir)?;
        let engine = begun.elapsed();
        let after = store.applied().index;
        let mut replay = Replay::new(&mut store);
        let show = &mut |passage: RecoveredBatch| replay.follow(&passage);
        let io = Arc::new(OsIo::new());
        let (wal, recovered) = Wal::open_streaming(&dir.join("wal"), io, options.wal, after, show)?;
        let (changes, applying) = replay.finish(&recovered.entries)?;
        let tail = begun.elapsed() - engine;
        let index = wal.last_index();
        Ok((Member::with(store, wal, index, options.policy)?, OpenStats { engine, tail, applying, changes }))
    }

    fn with(store: Store, wal: Wal, index: u64, policy: CheckpointPolicy) -> Result<Member> {
        Ok(Member {
            store,
            wal,
            index,
            maintenance: Maintenance::start(policy)?,
            apply: Apply::WhileWritten,
            longest: MaxTimes::default(),
        })
    }

    /// Makes a batch durable, applies it and publishes it to readers. The batch is empty afterwards.
    pub(crate) fn commit(&mut self, batch: &mut Batch) -> Result<()> {
        if batch.len() == 0 {
            return Ok(());
        }
        let entry = Entry { index: self.index + 1, term: TERM, kind: 0, data: batch.finish() };
        let hard_state = HardState { term: TERM, vote: 1, commit: self.index };
        let entries = std::slice::from_ref(&entry);
        let begun = Instant::now();
        self.wal.begin(&wal::Batch { entries, hard_state: Some(hard_state) })?;
        if self.apply == Apply::AfterWritten {
            self.wal.finish()?;
        }
        let applying = Instant::now();
        self.index = entry.index;
        replay::apply(&mut self.store, &entry)?;
        let applied = Instant::now();
        self.wal.finish()?;
        let durable = Instant::now();
        self.store.publish();
        self.longest.append = self.longest.append.max(applying - begun + (durable - applied));
        self.longest.apply = self.longest.apply.max(applied - applying + durable.elapsed());
        Ok(())
    }

    /// Takes effect from the next batch.
    pub(crate) fn set_apply(&mut self, apply: Apply) {
        self.apply = apply;
    }

    /// Runs about one millisecond of maintenance at most. Returns whether more is ready to run.
    pub(crate) fn maintenance(&mut self) -> Result<bool> {
        let begun = Instant::now();
        let iteration = self.maintenance.run_once(&mut self.store)?;
        if let Some(index) = iteration.release_before {
            self.wal.release_before(index)?;
        }
        self.longest.maintenance = self.longest.maintenance.max(begun.elapsed());
        Ok(iteration.again)
    }

    /// So many changes are in memory that the server would reject requests.
    pub(crate) fn is_backpressured(&self) -> bool {
        self.maintenance.is_backpressured(&self.store)
    }

    /// Makes `revision` the oldest readable one. Maintenance then removes the history in slices.
    pub(crate) fn compact(&mut self, revision: i64) -> Result<()> {
        self.store.compact(revision).map_err(|error| Error::Runtime(format!("compaction: {error}")))
    }

    pub(crate) fn is_compacting(&self) -> bool {
        self.store.compaction_pending()
    }

    /// Starts a defragmentation, which maintenance runs in slices.
    pub(crate) fn defragment(&mut self) {
        self.maintenance.defragment();
    }

    pub(crate) fn is_defragmenting(&self) -> bool {
        self.maintenance.is_defragmenting()
    }

    /// Finishes the compaction and writes everything to disk, without regard for latency.
    pub(crate) fn flush_all(&mut self) -> Result<()> {
        self.maintenance.compact(&mut self.store)?;
        // The first checkpoint writes the state, and the second records the space that the first one freed.
        self.checkpoint()?;
        self.checkpoint()?;
        Ok(self.wal.seal()?)
    }

    pub(crate) fn checkpoint(&mut self) -> Result<()> {
        self.store.publish();
        let index = self.maintenance.checkpoint(&mut self.store)?;
        Ok(self.wal.release_before(index)?)
    }

    /// Closes the WAL. The engine's file stays at its last checkpoint.
    pub(crate) fn close(self) -> Result<()> {
        Ok(self.wal.close()?)
    }

    pub(crate) fn reader(&self) -> Reader {
        self.store.reader()
    }

    pub(crate) fn revision(&self) -> i64 {
        self.store.revision()
    }

    pub(crate) fn sizes(&self) -> Sizes {
        self.store.sizes()
    }

    pub(crate) fn reset_max_times(&mut self) {
        self.longest = MaxTimes::default();
        self.maintenance.reset_max_times();
    }

    /// The maxima since the start or since [`Member::reset_max_times`].
    pub(crate) fn longest(&self) -> MaxTimes {
        self.longest
    }

    /// The number of durable appends since the WAL was opened.
    pub(crate) fn appends(&self) -> u64 {
        self.wal.stats().batches
    }

    /// The bytes appended since the WAL was opened.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.wal.stats().bytes
    }

    pub(crate) fn counters(&self) -> Counters {
        self.maintenance.counters()
    }
}

pub(crate) fn engine_file(dir: &Path) -> PathBuf {
    dir.join("db")
}

fn open_store(dir: &Path) -> Result<Store> {
    let path = engine_file(dir);
    let file = OsFile::open(&path).map_err(Error::io("open", &path))?;
    Ok(Store::open(Arc::new(file), engine::Options::default())?)
}
