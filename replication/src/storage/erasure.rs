//! Runs the steps of the log's erasure (`wal::Erasure`) as jobs: at its start, after each release, and at each tick.

use super::Storage;
use super::job::Task;

#[derive(Default)]
pub(super) struct Erasure {
    stage: Stage,
    /// The next step may make progress.
    is_due: bool,
    /// The outcome, until it is taken.
    ended: Option<Result<(), String>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Idle,
    /// The log does not know yet.
    Requested,
    Running,
}

impl Storage {
    pub(crate) fn begin_erasure(&mut self) {
        self.erasure = Erasure { stage: Stage::Requested, is_due: true, ended: None };
    }

    pub(crate) fn is_erasing(&self) -> bool {
        self.erasure.stage != Stage::Idle
    }

    /// Whether only a `restart` can release the old segments, although the state has the entries before `stored`.
    pub(crate) fn is_erasure_blocked(&self, stored: u64) -> bool {
        self.wal.as_ref().is_some_and(|wal| wal.is_erasure_blocked(stored))
    }

    /// The outcome of an erasure that has ended since the last call.
    pub(crate) fn take_erased(&mut self) -> Option<Result<(), String>> {
        self.erasure.ended.take()
    }

    pub(super) fn retry_erasure(&mut self) {
        self.erasure.is_due = self.is_erasing();
    }

    /// Asks for the next step, if one is due and the log has no other task.
    pub(crate) fn continue_erasure(&mut self) {
        if !self.erasure.is_due || self.task.is_some() {
            return;
        }
        let Some(wal) = &mut self.wal else { return };
        if self.erasure.stage == Stage::Requested {
            wal.begin_erasure();
        }
        self.erasure.stage = Stage::Running;
        self.erasure.is_due = false;
        self.task = Some(Task::Erase { stored: self.releasable_before, result: wal::Erasure::Pending });
    }

    pub(super) fn complete_erasure_step(&mut self, result: wal::Erasure) {
        self.erasure.ended = match result {
            wal::Erasure::Pending => return,
            wal::Erasure::Done => Some(Ok(())),
            wal::Erasure::Failed(reason) => Some(Err(reason)),
        };
        self.erasure.stage = Stage::Idle;
        self.erasure.is_due = false;
    }
}
