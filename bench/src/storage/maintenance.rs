//! The maintenance that the server runs between batches to keep the store small and the WAL short. It uses the same
//! engine calls, and times each slice.

use std::time::{Duration, Instant};

use engine::{
    BackgroundWriteOutcome, BackgroundWriter, CheckpointPolicy, Maintainer, MaintenanceInput,
    MaintenanceOutput, MemoryPressure, READ_AHEAD_BYTES, SliceKind, Store,
};
use measure::cpu;

use super::prefetcher::Prefetcher;
use crate::error::{Error, Result};

/// The checkpoint thread has a lower priority than requests.
const NICENESS: i32 = 5;

/// The records per slice when compaction runs without concurrent requests.
const SLICE_RECORDS: usize = 1024;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    pub(crate) checkpoints: u64,
    /// The records removed by compaction.
    pub(crate) dropped: u64,
    pub(crate) swap: MaxSliceTime,
    pub(crate) compact: MaxSliceTime,
    pub(crate) defragment: MaxSliceTime,
}

/// The maximum times of one kind of slice. They may come from different slices.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MaxSliceTime {
    /// Wall time.
    pub(crate) time: Duration,
    /// The thread's CPU time, which does not grow on a busy machine.
    pub(crate) cpu: Duration,
}

impl MaxSliceTime {
    fn record(&mut self, time: Duration, cpu: Duration) {
        *self = MaxSliceTime { time: self.time.max(time), cpu: self.cpu.max(cpu) };
    }
}

pub(crate) struct Maintenance {
    keeper: Maintainer,
    writer: BackgroundWriter,
    prefetcher: Prefetcher,
    counters: Counters,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Iteration {
    /// More work is ready to run.
    pub(crate) again: bool,
    /// The WAL entries before this index can be released.
    pub(crate) release_before: Option<u64>,
}

impl Maintenance {
    pub(crate) fn start(policy: CheckpointPolicy) -> Result<Maintenance> {
        let keeper = Maintainer::new(policy, None, Instant::now());
        let prepare = || {
            // A failure is harmless, because the writes are rate-limited anyway.
            let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICENESS);
        };
        let writer = BackgroundWriter::start("checkpoint", keeper.rate(), prepare, |_| ())
            .map_err(|error| Error::Runtime(format!("cannot start the checkpoint thread: {error}")))?;
        Ok(Maintenance { keeper, writer, prefetcher: Prefetcher::start()?, counters: Counters::default() })
    }

    pub(crate) fn counters(&self) -> Counters {
        self.counters
    }

    pub(crate) fn reset_max_times(&mut self) {
        let Counters { checkpoints, dropped, .. } = self.counters;
        self.counters = Counters { checkpoints, dropped, ..Counters::default() };
    }

    /// Runs one iteration, which takes about a millisecond at most.
    pub(crate) fn run_once(&mut self, store: &mut Store) -> Result<Iteration> {
        let given = MaintenanceInput {
            written: self.writer.finished(),
            read: self.prefetcher.finished()?,
            ..MaintenanceInput::default()
        };
        // The thread's CPU time at each clock reading.
        let mut readings = Vec::new();
        let mut clock = || {
            let now = Instant::now();
            readings.push((now, cpu::of_thread()));
            now
        };
        let output = self.keeper.step(store, given, &mut clock)?;
        self.count_slices(&output, &readings);
        if let Some(writing) = output.write {
            self.writer.begin(writing);
        }
        if let Some(ahead) = output.read {
            self.prefetcher.read(ahead, store.reader())?;
        }
        let stored = self.count_taken(output.taken)?;
        Ok(Iteration {
            again: output.again,
            release_before: stored.then(|| store.durable_applied().index + 1),
        })
    }

    fn count_slices(&mut self, output: &MaintenanceOutput, readings: &[(Instant, Duration)]) {
        self.counters.dropped += output.compacted.map_or(0, |slice| slice.removed as u64);
        let cpu_at = |time| {
            readings.iter().find(|reading| reading.0 == time).map_or(Duration::ZERO, |reading| reading.1)
        };
        for slice in &output.slices {
            let longest = match slice.work {
                SliceKind::Swap => &mut self.counters.swap,
                SliceKind::Compact => &mut self.counters.compact,
                SliceKind::Defragment => &mut self.counters.defragment,
                SliceKind::Release => continue,
            };
            longest
                .record(slice.ended - slice.began, cpu_at(slice.ended).saturating_sub(cpu_at(slice.began)));
        }
    }

    /// Counts a finished write, and returns whether it was a checkpoint. A full disk stops the measurement.
    fn count_taken(&mut self, taken: Option<BackgroundWriteOutcome>) -> Result<bool> {
        match taken {
            Some(BackgroundWriteOutcome::Checkpoint { .. }) => {
                self.counters.checkpoints += 1;
                Ok(true)
            }
            Some(BackgroundWriteOutcome::NoSpace { error, .. }) => Err(error.into()),
            Some(BackgroundWriteOutcome::Extents | BackgroundWriteOutcome::NoRoom) | None => Ok(false),
        }
    }

    /// So many changes are in memory that the server would reject requests.
    pub(crate) fn is_backpressured(&self, store: &Store) -> bool {
        self.keeper.load(usize::try_from(store.memory_bytes()).unwrap_or(usize::MAX)) >= MemoryPressure::Full
    }

    /// Writes a full checkpoint, installs it and releases its memory. Returns the first index that the WAL must keep.
    pub(crate) fn checkpoint(&mut self, store: &mut Store) -> Result<u64> {
        self.finish_writing(store)?;
        if let Some(writing) = self.keeper.begin_checkpoint(store, Instant::now()) {
            self.writer.begin(writing);
        }
        self.finish_writing(store)?;
        while store.release_memory() {}
        Ok(store.durable_applied().index + 1)
    }

    fn finish_writing(&mut self, store: &mut Store) -> Result<()> {
        let written = self.writer.wait();
        let taken = self.keeper.finish(store, written, Instant::now())?;
        self.count_taken(taken).map(drop)
    }

    pub(crate) fn defragment(&mut self) {
        self.keeper.defragment();
    }

    pub(crate) fn is_defragmenting(&self) -> bool {
        self.keeper.is_defragmenting()
    }

    pub(crate) fn compact(&mut self, store: &mut Store) -> Result<()> {
        while store.compaction_pending() {
            if let Some(ahead) = store.compaction_read_ahead() {
                let read = ahead.read(&store.reader().view(), READ_AHEAD_BYTES)?;
                store.finish_read_ahead(read);
            }
            self.counters.dropped += store.compact_slice(SLICE_RECORDS)?.removed as u64;
            store.publish();
        }
        Ok(())
    }
}
