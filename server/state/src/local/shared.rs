//! What the callers share with the state machine: whether the member is usable, and the progress of maintenance.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use replication::SpaceEffect;

use super::failures::Paths;
use super::{ChangeSink, Error};

const MAX_STOP_WAIT: Duration = Duration::from_secs(10);

/// The state of maintenance, as of its last step.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct MaintenanceStatus {
    /// The sizes of the database file.
    pub sizes: engine::Sizes,
    /// The checkpoints written since the member was opened.
    pub checkpoints: u64,
    /// The revision of the newest compaction whose records are all removed.
    pub compacted_revision: i64,
    /// Whether a defragmentation is running.
    pub is_defragmenting: bool,
    /// The last checkpoint found no space.
    pub(super) is_out_of_space: bool,
    /// The requests for a checkpoint that are served.
    pub(super) served_checkpoints: u64,
    pub(super) served_defragmentations: u64,
    /// The member is closing, and the last step has begun.
    pub(super) has_stopped: bool,
}

/// How much memory is left for changes that wait for a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Memory {
    Available,
    /// Only for requests that free space.
    Full,
    Exhausted,
}

/// What is full if the driver rejects a write for lack of space.
#[derive(Clone, Copy)]
pub(super) enum NoSpaceCause {
    Log,
    Database,
    /// The program's views pin the address space for changes.
    AddressSpace,
}

pub(super) struct Shared {
    pub(super) paths: Paths,
    pub(super) reader: engine::Reader,
    pub(super) sink: Arc<dyn ChangeSink>,
    failure: OnceLock<Error>,
    is_closing: AtomicBool,
    has_ended_sink: AtomicBool,
    memory: AtomicU8,
    no_space_cause: AtomicU8,
    /// The number of calls so far; [`MaintenanceStatus`] says how many of them are served.
    pub(super) requested_checkpoints: AtomicU64,
    pub(super) requested_defragmentations: AtomicU64,
    pub(super) applies_early: AtomicBool,
    status: Mutex<MaintenanceStatus>,
    /// Notified when the member is poisoned or closed, and when maintenance has stopped.
    ended: Condvar,
}

impl Shared {
    pub(super) fn new(paths: Paths, store: &engine::Store, sink: Arc<dyn ChangeSink>) -> Shared {
        let status = MaintenanceStatus {
            sizes: store.sizes(),
            checkpoints: 0,
            compacted_revision: 0,
            is_defragmenting: false,
            is_out_of_space: false,
            served_checkpoints: 0,
            served_defragmentations: 0,
            has_stopped: false,
        };
        Shared {
            paths,
            reader: store.reader(),
            sink,
            failure: OnceLock::new(),
            is_closing: AtomicBool::new(false),
            has_ended_sink: AtomicBool::new(false),
            memory: AtomicU8::new(Memory::Available as u8),
            no_space_cause: AtomicU8::new(NoSpaceCause::Log as u8),
            requested_checkpoints: AtomicU64::new(0),
            requested_defragmentations: AtomicU64::new(0),
            applies_early: AtomicBool::new(true),
            status: Mutex::new(status),
            ended: Condvar::new(),
        }
    }

    #[inline]
    pub(super) fn check(&self) -> Result<(), Error> {
        match self.failure.get() {
            Some(error) => Err(error.clone()),
            None if self.is_closing() => Err(Error::Closed),
            None => Ok(()),
        }
    }

    pub(super) fn failure(&self) -> Option<&Error> {
        self.failure.get()
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::SeqCst)
    }

    /// Keeps the first error, and returns it.
    pub(super) fn poison(&self, error: Error) -> Error {
        let first = self.failure.get_or_init(|| error);
        self.notify_end();
        self.end_sink();
        first.clone()
    }

    pub(super) fn read_failed(&self, error: engine::Error) -> Error {
        self.poison(self.paths.of_engine(error))
    }

    /// Rejects further calls.
    pub(super) fn begin_closing(&self) {
        self.is_closing.store(true, Ordering::SeqCst);
        self.notify_end();
    }

    pub(super) fn end_sink(&self) {
        if !self.has_ended_sink.swap(true, Ordering::AcqRel) {
            self.sink.ended(self.failure().unwrap_or(&Error::Closed));
        }
    }

    pub(super) fn notify_end(&self) {
        // A waiter checks under this lock.
        drop(self.status());
        self.ended.notify_all();
    }

    /// Sleeps, but fails as soon as the member is poisoned or closed.
    pub(super) fn sleep(&self, time: Duration) -> Result<(), Error> {
        drop(self.ended.wait_timeout_while(self.status(), time, |_| self.check().is_ok()));
        self.check()
    }

    /// Why the driver has stopped. It rejects proposals a moment before it reports a failure.
    pub(super) fn wait_for_end(&self) -> Error {
        drop(self.ended.wait_while(self.status(), |_| self.check().is_ok()));
        self.check().expect_err("a member that has ended stays so")
    }

    /// Waits until the last step of maintenance begins, or for a failure.
    pub(super) fn wait_until_stopped(&self) {
        // Maintenance waits for a write in flight, which may wait for disk space. The stop of the driver ends that.
        let is_running = |status: &mut MaintenanceStatus| !status.has_stopped && self.failure().is_none();
        drop(self.ended.wait_timeout_while(self.status(), MAX_STOP_WAIT, is_running));
    }

    pub(super) fn status(&self) -> MutexGuard<'_, MaintenanceStatus> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_memory(&self, memory: Memory) {
        // Every caller reads it, so avoid needless writes.
        if self.memory.load(Ordering::Relaxed) != memory as u8 {
            self.memory.store(memory as u8, Ordering::Relaxed);
        }
    }

    pub(super) fn set_no_space_cause(&self, cause: NoSpaceCause) {
        if self.no_space_cause.load(Ordering::Relaxed) != cause as u8 {
            self.no_space_cause.store(cause as u8, Ordering::Relaxed);
        }
    }

    /// The error for a write that the driver has rejected for lack of space.
    pub(super) fn no_space(&self) -> Error {
        let (Paths { database, log, .. }, cause) = (&self.paths, self.no_space_cause.load(Ordering::Relaxed));
        if cause == NoSpaceCause::AddressSpace as u8 {
            return Error::Rejected(format!(
                "old views of {} hold the address space for changes: drop them, or raise the limit (ulimit -v)",
                database.display()
            ));
        }
        Error::NoSpace { path: if cause == NoSpaceCause::Database as u8 { database } else { log }.clone() }
    }

    pub(super) fn has_memory(&self, effect: SpaceEffect) -> bool {
        let limit = match effect {
            SpaceEffect::Needs => Memory::Full,
            SpaceEffect::Frees => Memory::Exhausted,
        };
        self.memory.load(Ordering::Relaxed) < limit as u8
    }
}
