//! How many workers must exist.
//!
//! A job of the log can block for any time, and so can apply. Each has a required worker, and one more is left for raft
//! and the short jobs. So the log gets another job in flight only after another worker has become required. The thread
//! pool adds and ends further workers with the load.

use base::mutants::fault;

use crate::raft_core::concurrent::MAX_PREPARING;
use crate::sync::ThreadPool;

/// For the log, apply and raft. They start with the member.
pub(super) const MIN_WORKERS: usize = 3;
/// With those for further writes and for preparing.
pub(super) const MAX_WORKERS: usize = MIN_WORKERS + (wal::MAX_WRITES_IN_FLIGHT - 1) + MAX_PREPARING;

#[derive(Default)]
pub(super) struct LogWorkers {
    /// The required workers beyond `MIN_WORKERS`.
    added: usize,
    /// The log's jobs in flight, and their maximum since the last tick.
    running: usize,
    max_running: usize,
    is_adding: bool,
    /// A thread could not start since the last tick.
    has_failed: bool,
    was_read: bool,
}

impl LogWorkers {
    pub(super) fn has_free(&self) -> bool {
        fault!(DriverFault::LogTakesAllWorkers, return true);
        self.running <= self.added
    }

    /// While workers are short, a steady load of writes must not starve the reads for a follower.
    pub(super) fn prefers_read(&self) -> bool {
        self.has_failed && !self.was_read
    }

    pub(super) fn begin_job(&mut self, is_read: bool) {
        self.running += 1;
        self.max_running = self.max_running.max(self.running);
        self.was_read = is_read;
    }

    pub(super) fn end_job(&mut self) {
        self.running -= 1;
    }

    pub(super) fn can_add(&self) -> bool {
        !self.has_free() && !self.is_adding && !self.has_failed
    }

    /// Returns the number of workers that the caller must make required, outside raft's lock.
    pub(super) fn begin_adding(&mut self) -> usize {
        self.is_adding = true;
        MIN_WORKERS + self.added + 1
    }

    pub(super) fn end_adding(&mut self, has_started: bool) {
        self.is_adding = false;
        self.has_failed = !has_started;
        if has_started {
            self.added += 1;
        }
    }

    /// Lets the workers end that the log has not needed since the last tick.
    pub(super) fn tick(&mut self, threads: &ThreadPool) {
        if !self.is_adding {
            self.added = self.max_running.saturating_sub(1);
            self.max_running = self.running;
            self.has_failed = false;
            threads.keep_at_most(MIN_WORKERS + self.added);
        }
    }
}
