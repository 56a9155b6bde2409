//! Where the writes of a store spend their time.

use std::time::Duration;

use base::threads::{Stage, StageTotals};

use super::Store;

/// The time of each stage of writing since the store was opened, from [`Store::stages`]. No total ever falls.
///
/// A thread works for one stage at a time. Idle time and deliberate pauses count for none. Commits take turns at `log`
/// and `apply`, so those two together never exceed the elapsed time. The other stages run beside them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stages {
    /// Encoding, writing and syncing the log, and waiting for its next segment. It counts syncs.
    pub log: StageTime,
    /// The rest of a commit: checking, applying and publishing it, and taking the results of the background work. It
    /// counts groups of commits.
    pub apply: StageTime,
    /// Moving compacted values into key order. It counts steps, each of a few MiB.
    pub sweep: StageTime,
    /// Compressing and writing the changes to the database, also between two checkpoints. It counts checkpoints.
    pub checkpoint: StageTime,
    /// Reading and verifying what checkpoints and the sweep have written. It counts batches of reads.
    pub read_back: StageTime,
    /// The time in which a write has waited for a checkpoint or the sweep, or has paused for them.
    pub stalled: Duration,
}

/// The time of one stage. `busy + waiting` never exceeds the elapsed time, even if several threads work for the stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StageTime {
    /// One of its threads was on a CPU, was ready for one, or was in a page fault.
    pub busy: Duration,
    /// It had work, but all its threads were in system calls that slept for the device.
    pub waiting: Duration,
    /// The finished pieces of work.
    pub count: u64,
}

/// # Stages
impl Store {
    /// Where the writes have spent their time. The totals advance also during long work, and the call waits for no
    /// work, so it suits sampling many times a second. In the child of a `fork` all are zero.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let before = store.stages();
    /// store.put("greeting", "hello")?;
    /// assert!(store.stages().apply.busy > before.apply.busy);
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn stages(&self) -> Stages {
        // In the child of a `fork`, the locks of the clocks may be held forever.
        if self.member.shared.check_process().is_err() {
            return Stages::default();
        }
        let clocks = &self.member.shared.stages;
        let time = |stage| {
            let StageTotals { busy, waiting, count } = clocks.totals(stage);
            StageTime { busy, waiting, count }
        };
        Stages {
            log: time(Stage::Log),
            apply: time(Stage::Apply),
            sweep: time(Stage::Sweep),
            checkpoint: time(Stage::Checkpoint),
            read_back: time(Stage::ReadBack),
            stalled: clocks.stalled(),
        }
    }
}
