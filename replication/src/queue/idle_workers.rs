//! Counts the workers, and chooses which one to wake, to start or to end.

use crate::sync::Thread;

#[derive(Default)]
pub(super) struct IdleWorkers {
    /// The last one is woken first, because its caches are warm. So the first one has been idle for the longest time.
    idle: Vec<(usize, Thread)>,
    /// This many have been idle since `end_unused` last ran.
    unused: usize,
    /// Those that must exit, and have not seen it yet.
    ending: Vec<usize>,
    /// All workers, including the requested ones.
    pub(super) count: usize,
    pub(super) max_count: usize,
    /// Workers that the timer thread has yet to start.
    pub(super) requested: usize,
    /// A thread could not be started. None is requested until `end_unused` runs.
    pub(super) is_start_blocked: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkerState {
    Active,
    Idle,
    Ending,
}

impl IdleWorkers {
    pub(super) fn push(&mut self, worker: usize, thread: Thread) {
        self.idle.push((worker, thread));
    }

    pub(super) fn pop(&mut self) -> Option<Thread> {
        let (_, thread) = self.idle.pop()?;
        self.unused = self.unused.min(self.idle.len());
        Some(thread)
    }

    /// Returns whether one more worker will start.
    pub(super) fn request(&mut self) -> bool {
        let is_allowed = self.count < self.max_count && !self.is_start_blocked;
        self.count += usize::from(is_allowed);
        self.requested += usize::from(is_allowed);
        is_allowed
    }

    /// Returns `Ending` only once.
    pub(super) fn take_state(&mut self, worker: usize) -> WorkerState {
        if let Some(at) = self.ending.iter().position(|ending| *ending == worker) {
            self.ending.swap_remove(at);
            WorkerState::Ending
        } else if self.idle.iter().any(|(idle, _)| *idle == worker) {
            WorkerState::Idle
        } else {
            WorkerState::Active
        }
    }

    /// Returns the workers that have been idle since the last call, as far as `min_count` remain.
    pub(super) fn end_unused(&mut self, min_count: usize) -> Vec<(usize, Thread)> {
        let count = self.unused.min(self.count.saturating_sub(min_count));
        let ended: Vec<_> = self.idle.drain(..count).collect();
        self.ending.extend(ended.iter().map(|(worker, _)| *worker));
        self.count -= count;
        self.unused = self.idle.len();
        self.is_start_blocked = false;
        ended
    }
}
