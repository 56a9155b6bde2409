//! The callers' side of a write: backpressure, the entry, and the wait for its result.

use std::sync::Arc;

use entries::SpaceEffect;
use state::kv::{Header, RequestIds};

use super::member_state::MemberState;
use super::queue::{Queue, Queued};
use super::request::{NewEntry, Origin, Request};
use super::ticket::{Outcome, ResultCell};
use super::{Error, Expired, Response};

/// Proposes for the callers and for the member's own tasks.
pub(crate) struct Proposals {
    pub(super) shared: Arc<MemberState>,
    pub(super) ids: RequestIds,
    /// `None` if the member is read-only.
    pub(super) queue: Option<Queue>,
    /// The user and the auth revision of all entries. No request of this member changes the policy.
    pub(super) user: Header<'static>,
}

/// A request that has its place in the order of writes. If it is dropped, it is written with a later one.
#[must_use]
pub(crate) struct Pending<'a> {
    queue: &'a Queue,
    shared: &'a MemberState,
    result: Arc<ResultCell>,
}

impl Pending<'_> {
    /// Returns when the request and all that its conditions have seen are visible. `None`: one of them was false.
    pub(crate) fn wait(self) -> Result<Option<Response>, Error> {
        match self.queue.wait(&self.result) {
            Outcome::Applied(Ok(response)) => Ok(Some(response)),
            Outcome::Applied(Err(why)) => Err(self.shared.rejection(why)),
            Outcome::Skipped => Ok(None),
            Outcome::Rejected(error) => Err(error),
            Outcome::Stopped => Err(self.shared.failure().cloned().unwrap_or(Error::Closed)),
        }
    }
}

impl Proposals {
    /// Returns when the request is durable and published.
    pub(super) fn propose(&self, request: Request<'_>) -> Result<Response, Error> {
        Ok(self.submit(request)?.wait()?.expect("a request without conditions is never skipped"))
    }

    /// Queues the request. Requests are applied in the order of these calls. [`Pending::wait`] commits it, unless the
    /// round of another thread has done so.
    pub(crate) fn submit(&self, request: Request<'_>) -> Result<Pending<'_>, Error> {
        let queue = self.queue()?;
        let origin = request.origin;
        let entry = self.new_entry(request)?;
        let (request, result) = Queued::new(Some(entry));
        queue.push(request, origin)?;
        Ok(Pending { queue, shared: &self.shared, result })
    }

    /// Returns when an exclusive transaction has begun.
    pub(super) fn begin_exclusive(&self) -> Result<(), Error> {
        let queue = self.queue()?;
        // The transaction's entry cannot wait for memory later, because the thread that frees it may be queued by then.
        match self.wait_for_memory(SpaceEffect::Needs) {
            // On a full disk it may still delete.
            Err(Error::NoSpace { .. }) => self.wait_for_memory(SpaceEffect::Frees)?,
            waited => waited?,
        }
        queue.begin_exclusive()
    }

    #[inline]
    fn wait_for_memory(&self, effect: SpaceEffect) -> Result<(), Error> {
        if effect == SpaceEffect::Needs {
            self.shared.sleep_for_write_pause()?;
        }
        if self.shared.has_memory(effect) {
            return Ok(());
        }
        let wait = || self.shared.wait_until(|_| self.shared.has_memory(effect));
        // A full queue waits only for the commits.
        let waited =
            if self.shared.has_memory_for_changes(effect) { wait() } else { self.shared.stalling(wait) };
        match waited {
            // No checkpoint fits, so only deletions and a compaction can free the memory. Their room limits them.
            Err(Error::NoSpace { .. }) if effect == SpaceEffect::Frees => Ok(()),
            waited => waited,
        }
    }

    /// Ends the exclusive transaction by queuing this request before all others. After an error it is still open.
    pub(super) fn end_exclusive_with(
        &self,
        request: Request<'_>,
        expired: Expired,
    ) -> Result<Pending<'_>, Error> {
        let queue = self.queue()?;
        // A caller's request would wait for a full queue, which waits for this transaction.
        let entry = self.new_entry(request.with_origin(Origin::Task))?;
        let (request, result) = Queued::new(Some(NewEntry { expired: Some(expired), ..entry }));
        queue.end_exclusive_with(request)?;
        Ok(Pending { queue, shared: &self.shared, result })
    }

    /// Returns when all earlier requests are durable.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        let Some(queue) = &self.queue else { return self.shared.check() };
        let (request, result) = Queued::new(None);
        queue.push(request, Origin::Caller)?;
        Pending { queue, shared: &self.shared, result }.wait().map(drop)
    }

    /// Fails if the member is read-only.
    pub(super) fn queue(&self) -> Result<&Queue, Error> {
        if let Some(queue) = &self.queue {
            return Ok(queue);
        }
        self.shared.check()?;
        Err(Error::ReadOnly { path: self.shared.paths.dir.clone() })
    }

    /// Encodes the request as an entry of the log. Waits while memory or the queue is full.
    #[inline]
    fn new_entry(&self, request: Request<'_>) -> Result<NewEntry, Error> {
        // The wait comes before the copy, so that a waiting request takes no further memory.
        if request.origin == Origin::Caller {
            self.wait_for_memory(request.space_effect)?;
        }
        Ok(request.into_entry(Header { id: self.ids.next(), ..self.user }))
    }
}
