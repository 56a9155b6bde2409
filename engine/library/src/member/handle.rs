//! An open store, which the clones of a [`Store`](crate::Store) share.

use std::collections::HashSet;
use std::fs::File;
use std::io::ErrorKind;
use std::mem;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::Instant;

use base::threads::lock;
use state::lease::StoredLease;
use wal::Unavailable;

use super::failures::{io_error, unavailable};
use super::follower::Sharing;
use super::leases::Deadlines;
use super::member_state::MemberState;
use super::propose::Proposals;
use super::retention::Compactor;
use super::tasks::Tasks;
use super::{Error, MaintenanceStatus, Settings};

/// A sole member without a network. Any thread may call it, and dropping it closes it. Only Graven's own tests and
/// benchmarks can reach its public methods.
pub struct Member {
    pub(crate) shared: Arc<MemberState>,
    pub(crate) proposals: Arc<Proposals>,
    pub(super) deadlines: Arc<Deadlines>,
    pub(crate) compactor: Arc<Compactor>,
    /// The names of the feeds that have a handle.
    pub(crate) open_feeds: Mutex<HashSet<String>>,
    /// The memory that one write may take, such as a batch of a loader. It is a quarter of the limit.
    pub(crate) load_bytes: usize,
    pub(crate) file_mode: Option<u32>,
    /// The requests and membership changes that opening has applied from the log. For tests.
    pub replayed_entries: u64,
    /// The thread `graven-store`. `None` after `close`, and if the member is read-only.
    pub(super) tasks: Mutex<Option<JoinHandle<Option<Box<Tasks>>>>>,
    pub(super) sharing: Sharing,
    /// Removes the directory after the store is closed.
    pub(crate) temporary: OnceLock<base::files::TemporaryDir>,
}

impl Member {
    /// Call it after the replay of the log.
    pub(super) fn new(
        proposals: Arc<Proposals>,
        deadlines: Arc<Deadlines>,
        replayed_entries: u64,
        sharing: Sharing,
        options: &Settings,
    ) -> Member {
        let shared = Arc::clone(&proposals.shared);
        shared.hub.opened(shared.reader.view().revision());
        Member {
            shared,
            compactor: Arc::new(Compactor::new(&proposals, options)),
            open_feeds: Mutex::default(),
            proposals,
            deadlines,
            load_bytes: options.max_write_memory_bytes(),
            file_mode: options.file_mode,
            replayed_entries,
            tasks: Mutex::default(),
            sharing,
            temporary: OnceLock::new(),
        }
    }

    /// Every new view has all acknowledged writes. A view that is taken after `close` must not be read: another
    /// process may then change the file.
    #[inline]
    pub fn reader(&self) -> &engine::Reader {
        self.shared.reader()
    }

    /// Fails if the member is poisoned or closed, and in the child of a `fork`. Takes no lock.
    #[inline]
    pub fn check(&self) -> Result<(), Error> {
        self.shared.check_process()?;
        self.shared.check()
    }

    /// Call it after taking an engine view, and before reading that: see `hold.rs`.
    #[inline]
    pub(crate) fn check_still_open(&self) -> Result<(), Error> {
        if self.shared.is_closing() { self.shared.check() } else { Ok(()) }
    }

    /// Poisons the member with the error of a read, and returns the error that all calls get from now on.
    pub fn read_failed(&self, error: engine::Error) -> Error {
        self.shared.read_failed(error)
    }

    /// Like [`Member::check`], but also fails if the member is read-only.
    pub(crate) fn check_writable(&self) -> Result<(), Error> {
        self.check()?;
        self.proposals.queue().map(drop)
    }

    /// The ids of all stored leases, also of those that callers no longer find. For tests.
    pub fn leases(&self) -> Vec<i64> {
        let mut ids = Vec::new();
        let listed = StoredLease::for_each(self.reader().view().contents(), |lease| {
            ids.push(lease.id);
            Ok(())
        });
        listed.map_or(Vec::new(), |()| ids)
    }

    /// Waits until the records of all earlier compactions are removed.
    pub fn wait_for_compaction(&self) -> Result<(), Error> {
        self.shared.check_process()?;
        let revision = self.reader().view().compact_revision();
        // The step that is running may have begun too early to see that compaction, or new space.
        let stale_steps = self.shared.status().steps + 1;
        let is_stuck = |status: &MaintenanceStatus| status.is_compaction_stuck && status.steps > stale_steps;
        self.wait_until(|status| status.compacted_revision >= revision || is_stuck(status))?;
        if self.shared.status().compacted_revision < revision {
            return Err(Error::NoSpace { path: self.shared.paths.database.clone() });
        }
        Ok(())
    }

    /// Writes all changes so far to the database, and waits for that.
    pub fn checkpoint(&self) -> Result<(), Error> {
        let request = self.shared.requested_checkpoints.fetch_add(1, Ordering::AcqRel) + 1;
        self.wait_until(|status| status.served_checkpoints >= request)
    }

    /// Returns the free space of the database to the file system, and waits for that. Other calls go on meanwhile.
    ///
    /// It also erases what is deleted and compacted from the database and the log, or fails with [`Error::NoSpace`].
    /// The pages of an open view are erased after it is dropped.
    pub(crate) fn defragment(&self) -> Result<(), Error> {
        let began = Instant::now();
        let request = self.shared.requested_defragmentations.fetch_add(1, Ordering::AcqRel) + 1;
        self.wait_until(|status| status.served_defragmentations >= request)?;
        if self.shared.status().is_erasure_incomplete {
            if let Some(cause) = self.shared.data_dir.log_unavailable_since(began) {
                return Err(unavailable(&self.shared.paths.log, cause));
            }
            return Err(Error::NoSpace { path: self.shared.paths.dir.clone() });
        }
        Ok(())
    }

    /// Like [`Member::defragment`], but erases nothing. So it does not encode the values again.
    pub(crate) fn shrink(&self) -> Result<(), Error> {
        let request = self.shared.requested_shrinks.fetch_add(1, Ordering::AcqRel) + 1;
        self.wait_until(|status| status.served_shrinks >= request)
    }

    fn wait_until(&self, is_done: impl Fn(&MaintenanceStatus) -> bool) -> Result<(), Error> {
        self.check_writable()?;
        self.shared.waiting_callers.fetch_add(1, Ordering::Relaxed);
        let result = self.shared.wait_until(is_done);
        self.shared.waiting_callers.fetch_sub(1, Ordering::Relaxed);
        result
    }

    /// Creates a file without a name in `member/`, for reading and writing. Its space is freed when it is closed, or by
    /// a crash. An error does not poison the member.
    ///
    /// It uses the descriptor of the directory, so it works after `chroot`.
    pub fn create_unlinked_file(&self) -> Result<File, Error> {
        self.check_writable()?;
        let member = self.shared.data_dir.member();
        member.create_unlinked_file().map_err(|error| match Unavailable::of(&error) {
            Some(cause) => unavailable(member.path(), cause),
            None if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                Error::NoSpace { path: member.path().to_owned() }
            }
            None => io_error(member.path())(error),
        })
    }

    /// The state of maintenance, as of the last batch or tick.
    pub fn maintenance(&self) -> MaintenanceStatus {
        self.shared.status()
    }

    /// The sizes of the database file, as of the last batch or tick.
    pub fn sizes(&self) -> engine::Sizes {
        self.shared.status().sizes
    }

    /// The length of the log's files. An error does not poison the member.
    pub(crate) fn log_bytes(&self) -> Result<u64, Error> {
        let log = &self.shared.paths.log;
        self.shared.data_dir.log_bytes().map_err(|error| match Unavailable::of(&error) {
            Some(cause) => unavailable(log, cause),
            None => io_error(log)(error),
        })
    }

    /// The requests that wait for the next group. For tests.
    pub fn queued_requests(&self) -> usize {
        self.proposals.queue.as_ref().map_or(0, |queue| queue.len())
    }

    /// Completes the proposals in flight, stores the time of the leases, writes a last checkpoint and joins all threads.
    /// Returns the error that has poisoned the member, if any. A second call waits for the first.
    pub fn close(&self) -> Result<(), Error> {
        self.shared.check_process()?;
        self.compactor.before_close(self);
        let mut tasks = lock(&self.tasks);
        self.shared.begin_closing();
        if let Some(queue) = &self.proposals.queue {
            queue.stop_waiting_for_exclusive();
        }
        if let Some(thread) = tasks.take() {
            match thread.join() {
                // The thread has closed the member.
                Ok(None) => {}
                // The thread has ended early, because the member is poisoned.
                Ok(Some(mut unclosed)) => unclosed.close(),
                Err(_) => self.shared.poison_after_panic(),
            }
        }
        self.sharing.close();
        self.shared.end_watches();
        self.shared.unlock_after_closing();
        self.shared.failure().cloned().map_or(Ok(()), Err)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if self.shared.check_process().is_err() {
            // Their destructors would wait for the parent's threads, and release its file locks.
            let tasks = self.tasks.get_mut().unwrap_or_else(PoisonError::into_inner).take();
            mem::forget(tasks);
            mem::forget((Arc::clone(&self.deadlines), Arc::clone(&self.proposals)));
            return;
        }
        // The log has every acknowledged write, whatever fails here.
        let _ = self.close();
    }
}
