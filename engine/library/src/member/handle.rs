//! The handle of an open member.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Instant;
use std::{fmt, mem};

use engine::ForkDetector;
use entries::Identity;
use state::apply::Caller;
use state::data_dir::DataDir;

use super::failures::unavailable;
use super::follower::Sharing;
use super::leases::Leases;
use super::member_state::MemberState;
use super::propose::Proposals;
use super::request::{EncodedRequest, Origin};
use super::tasks::Tasks;
use super::{
    ChangeSink, Check, DeletionPolicy, Error, LeaseTime, MaintenanceStatus, Options, Pending, Recovery,
    Request, Response, open, tasks,
};

/// A sole member without a network. Any thread may call it. Dropping it closes it and unlocks its directory.
pub struct LocalMember {
    pub(super) shared: Arc<MemberState>,
    pub(super) proposals: Arc<Proposals>,
    pub(super) leases: Arc<Leases>,
    pub(super) identity: Identity,
    pub(super) recovery: Recovery,
    /// The thread `graven-store`. `None` after `close`, and if the member is read-only.
    pub(super) tasks: Mutex<Option<JoinHandle<Option<Box<Tasks>>>>>,
    /// It stays locked after `close`, because a view that is still read maps the database.
    pub(super) data_dir: Arc<DataDir>,
    pub(super) fork: Arc<ForkDetector>,
    pub(super) sharing: Sharing,
    pub(super) file_mode: Option<u32>,
}

impl LocalMember {
    /// Opens the data directory of a stopped or killed sole member, or creates one. On return, readers see every write
    /// that was ever acknowledged.
    pub fn open(dir: &Path, options: Options, sink: Arc<dyn ChangeSink>) -> Result<LocalMember, Error> {
        open::open(dir, options, sink)
    }

    /// Every new view has all acknowledged writes. A view may be read after `close`, but not after this member is
    /// dropped: another process may then change the file.
    #[inline]
    pub fn reader(&self) -> &engine::Reader {
        self.expire_verifications();
        &self.shared.reader
    }

    /// Lets the verifications of pages expire if that is due. Call it before a read of a view that may be old.
    #[inline]
    pub fn expire_verifications(&self) {
        if self.shared.expiry.is_due() && !self.fork.is_child() {
            self.shared.expiry.expire(&self.shared.reader);
        }
    }

    /// Fails if the member is poisoned or closed, and in the child of a `fork`. Takes no lock.
    #[inline]
    pub fn check(&self) -> Result<(), Error> {
        self.check_process()?;
        self.shared.check()
    }

    /// Fails in the child of a `fork`, where no view may be read. Takes no lock.
    #[inline]
    pub fn check_process(&self) -> Result<(), Error> {
        if self.fork.is_child() { Err(Error::Forked { path: self.shared.paths.dir.clone() }) } else { Ok(()) }
    }

    /// Poisons the member with the error of a read, and returns the error that all calls get from now on.
    pub fn read_failed(&self, error: engine::Error) -> Error {
        match self.check_process() {
            Ok(()) => self.shared.read_failed(error),
            Err(forked) => forked,
        }
    }

    /// Returns when the request is durable and visible. Waits while too many changes are in memory or in the queue.
    pub fn propose(&self, request: Request<'_>) -> Result<Response, Error> {
        self.check_process()?;
        self.proposals.propose(request.into())
    }

    /// Like [`LocalMember::propose`], but returns when the request is queued. Unless that fails, `done` runs once, on the
    /// thread that applies. It must not block or call the member.
    pub fn propose_then(
        &self,
        request: Request<'_>,
        done: impl FnOnce(Result<Response, Error>) + Send + 'static,
    ) -> Result<(), Error> {
        self.check_process()?;
        self.proposals.propose_then(request.into(), done)
    }

    /// Queues a request, which is written only if `check` returns true. Requests are applied in the order of these calls.
    /// The response has only its revision, and that of a [`Request::DeleteRange`] the number of keys.
    ///
    /// A large request bypasses the log. So it may have only keys, values, leases and ranges, and a transaction only puts
    /// and deletions in its branch `success`.
    pub fn submit(&self, request: Request<'_>, check: Option<Check>) -> Result<Pending<'_>, Error> {
        self.check_process()?;
        let caller = if matches!(request, Request::DeleteRange(_)) { Caller::Request } else { Caller::None };
        self.proposals.submit(EncodedRequest::of_library(request), caller, check)
    }

    /// Like [`LocalMember::submit`], for puts with leases. Each has only a key, a value and a lease, in that order. A
    /// [provisional lease](state::lease::provisional_lease) becomes a new one, and an expired one counts as not found.
    pub fn submit_with_leases(
        &self,
        request: Request<'_>,
        check: Option<Check>,
    ) -> Result<Pending<'_>, Error> {
        self.check_process()?;
        self.proposals.submit(EncodedRequest::of_library(request).with_leases(), Caller::None, check)
    }

    /// Returns when all requests that have returned are durable.
    pub fn sync(&self) -> Result<(), Error> {
        self.check_process()?;
        self.proposals.sync()
    }

    /// Like [`LocalMember::check`], but also fails if the member is read-only.
    pub fn check_writable(&self) -> Result<(), Error> {
        self.check()?;
        self.proposals.queue().map(drop)
    }

    /// Returns the id of a new lease and its TTL, which is at least 2 seconds.
    pub fn grant_lease(&self, ttl_seconds: i64) -> Result<(i64, i64), Error> {
        self.check_process()?;
        self.leases.grant(ttl_seconds)
    }

    /// Renews a lease, and returns its TTL. [`Error::LeaseNotFound`] means that its keys are deleted too.
    pub fn keep_alive(&self, lease: i64) -> Result<i64, Error> {
        self.check_process()?;
        self.leases.keep_alive(lease)
    }

    /// Deletes a lease with its keys, and returns the revision.
    pub fn revoke_lease(&self, lease: i64) -> Result<i64, Error> {
        self.check_process()?;
        self.leases.revoke(lease)
    }

    /// The granted and the remaining TTL of a lease. By default, leases do not age while the member is closed.
    pub fn lease_time(&self, lease: i64) -> Result<LeaseTime, Error> {
        self.check_process()?;
        self.leases.time(lease)
    }

    /// The ids of all leases, in the order of their expiry.
    pub fn leases(&self) -> Vec<i64> {
        self.leases.lessor.list()
    }

    /// Whether the opening has found leases whose time was up. No [`DeletionPolicy`] learns of their keys.
    pub fn has_expired_at_opening(&self) -> bool {
        self.leases.has_expired_at_opening
    }

    /// Durably makes `revision` the oldest readable one. The older records are removed in the background.
    pub fn compact(&self, revision: i64) -> Result<(), Error> {
        self.check_process()?;
        tasks::compact(&self.proposals, revision, Origin::Caller)
    }

    /// Only the first call counts.
    pub fn set_deletion_policy(&self, policy: Arc<dyn DeletionPolicy>) {
        self.shared.deletion_policy.get_or_init(|| policy);
    }

    /// See [`Options::file_mode`].
    pub fn file_mode(&self) -> Option<u32> {
        self.file_mode
    }

    /// Waits until the records of all earlier compactions are removed.
    pub fn wait_for_compaction(&self) -> Result<(), Error> {
        self.check_process()?;
        let revision = self.reader().view().compact_revision();
        self.wait_until(|status| status.compacted_revision >= revision)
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
    pub fn defragment(&self) -> Result<(), Error> {
        let began = Instant::now();
        let request = self.shared.requested_defragmentations.fetch_add(1, Ordering::AcqRel) + 1;
        self.wait_until(|status| status.served_defragmentations >= request)?;
        if self.shared.status().is_erasure_incomplete {
            if let Some(cause) = self.data_dir.log_unavailable_since(began) {
                return Err(unavailable(&self.shared.paths.log, cause));
            }
            return Err(Error::NoSpace { path: self.shared.paths.dir.clone() });
        }
        Ok(())
    }

    /// Like [`LocalMember::defragment`], but erases nothing. So it does not encode the values again.
    pub fn shrink(&self) -> Result<(), Error> {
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

    /// The state of maintenance, as of the last batch or tick.
    pub fn maintenance(&self) -> MaintenanceStatus {
        self.shared.status()
    }

    /// The sizes of the database file, as of the last batch or tick.
    pub fn sizes(&self) -> engine::Sizes {
        self.shared.status().sizes
    }

    /// The counters of the log, as of the last tick.
    pub fn log_stats(&self) -> Option<wal::Stats> {
        self.shared.log_stats()
    }

    /// The requests that wait for the next group. For tests.
    pub fn queued_requests(&self) -> usize {
        self.proposals.queue.as_ref().map_or(0, |queue| queue.len())
    }

    /// What `open` had to do.
    pub fn recovery(&self) -> Recovery {
        self.recovery
    }

    /// The ids in the log and in snapshots.
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Whether a large batch is applied while it is being written, which is the default. For measurements.
    pub fn set_early_apply(&self, is_on: bool) {
        self.shared.applies_early.store(is_on, Ordering::Relaxed);
    }

    /// Completes the proposals in flight, stores the time of the leases, writes a last checkpoint and joins all threads.
    /// Returns the error that has poisoned the member, if any. A second call waits for the first.
    pub fn close(&self) -> Result<(), Error> {
        self.check_process()?;
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        self.shared.begin_closing();
        if let Some(queue) = &self.proposals.queue {
            queue.stop_waiting_for_exclusive();
        }
        if let Some(thread) = tasks.take() {
            match thread.join() {
                // The thread has closed the member.
                Ok(None) => {}
                // The thread has ended early, because the member is poisoned.
                Ok(Some(unclosed)) => unclosed.close(),
                Err(_) => self.shared.poison_after_panic(),
            }
        }
        self.shared.end_sink();
        match self.shared.failure() {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }
}

impl Drop for LocalMember {
    fn drop(&mut self) {
        if self.fork.is_child() {
            // Their destructors would wait for the parent's threads, and release its file locks.
            let tasks = self.tasks.get_mut().unwrap_or_else(PoisonError::into_inner).take();
            mem::forget(tasks);
            mem::forget(Arc::clone(&self.leases));
            mem::forget(Arc::clone(&self.data_dir));
            return;
        }
        // The log has every acknowledged write, whatever fails here.
        let _ = self.close();
    }
}

impl fmt::Debug for LocalMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalMember").field("dir", &self.shared.paths.dir).finish_non_exhaustive()
    }
}
