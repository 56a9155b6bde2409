//! The callers' side of a write: backpressure, the entry, and the wait for its result.

use std::sync::Arc;

use api::etcdserverpb::DeleteRangeRequest;
use bytes::{Buf, BufMut};
use entries::SpaceEffect;
use prost::Message;

use super::commit::{NewEntry, Queued};
use super::queue::Queue;
use super::request::{EncodedRequest, Origin};
use super::shared::Shared;
use super::stack::with_enough_stack;
use super::ticket::{Outcome, Slot, Ticket};
use super::{AccessError, Check, Error, Response};
use crate::apply::Caller;
use crate::kv::{Failure, Header, Operation, Proposal, RequestIds, Txn};
use crate::space::Deletions;
use crate::status;

/// Proposes for the callers and for the member's own tasks.
pub(super) struct Proposals {
    pub(super) shared: Arc<Shared>,
    pub(super) ids: RequestIds,
    /// `None` if the member is read-only.
    pub(super) queue: Option<Queue>,
    /// The user and the auth revision of all entries. No request of this member changes the policy.
    pub(super) user: Header<'static>,
    pub(super) max_request_bytes: usize,
}

/// A request that has its place in the order of writes. If it is dropped, it is written with a later one.
#[doc(hidden)]
#[must_use]
pub struct Pending<'a> {
    queue: &'a Queue,
    shared: &'a Shared,
    slot: Arc<Slot>,
}

impl Pending<'_> {
    /// Returns when the request and all that its check has seen are visible. `None`: the check returned false.
    pub fn wait(self) -> Result<Option<Response>, Error> {
        result(self.shared, self.queue.wait(&self.slot))
    }
}

impl Proposals {
    /// Returns when the request is durable and published.
    pub(super) fn propose(&self, request: EncodedRequest<'_>) -> Result<Response, Error> {
        Ok(self.submit(request, Caller::Request, None)?.wait()?.expect("it has no check"))
    }

    pub(super) fn submit(
        &self,
        request: EncodedRequest<'_>,
        caller: Caller,
        check: Option<Check>,
    ) -> Result<Pending<'_>, Error> {
        let queue = self.queue()?;
        let entry = Some(self.entry(request, caller, check)?);
        let (ticket, slot) = Ticket::with_slot();
        queue.push(Queued { entry, ticket, is_detached: false }, request.origin)?;
        Ok(Pending { queue, shared: &self.shared, slot })
    }

    /// Returns when the request is queued. `done` runs only if this succeeds.
    pub(super) fn propose_then(
        &self,
        request: EncodedRequest<'_>,
        done: impl FnOnce(Result<Response, Error>) + Send + 'static,
    ) -> Result<(), Error> {
        let queue = self.queue()?;
        let entry = Some(self.entry(request, Caller::Request, None)?);
        let shared = Arc::clone(&self.shared);
        let ticket = Ticket::with_callback(move |outcome| {
            done(result(&shared, outcome).map(Option::unwrap_or_default))
        });
        queue.push(Queued { entry, ticket, is_detached: true }, request.origin)?;
        self.shared.timer.set_now();
        Ok(())
    }

    /// Returns when all earlier requests are durable.
    pub(super) fn sync(&self) -> Result<(), Error> {
        let Some(queue) = &self.queue else { return self.shared.check() };
        let (request, slot) = Queued::sync();
        queue.push(request, Origin::Caller)?;
        result(&self.shared, queue.wait(&slot)).map(drop)
    }

    /// Fails if the member is read-only.
    pub(super) fn queue(&self) -> Result<&Queue, Error> {
        self.queue.as_ref().ok_or_else(|| {
            let read_only = || AccessError::ReadOnly.into_error(&self.shared.paths.dir);
            self.shared.check().err().unwrap_or_else(read_only)
        })
    }

    /// Waits while memory or the queue is full.
    fn entry(
        &self,
        request: EncodedRequest<'_>,
        caller: Caller,
        check: Option<Check>,
    ) -> Result<NewEntry, Error> {
        let EncodedRequest { operation, body, space_effect, origin } = request;
        self.check_room(request)?;
        let parts = Proposal::wrap(Header { id: self.ids.next(), ..self.user }, operation, body);
        if parts.remaining() > self.max_request_bytes {
            self.shared.check()?;
            return Err(Error::TooLarge { bytes: parts.remaining(), limit: self.max_request_bytes });
        }
        if origin == Origin::Caller && !self.shared.has_memory(space_effect) {
            self.shared.wait_until(|_| self.shared.has_memory(space_effect))?;
        }
        let mut data = Vec::with_capacity(parts.remaining());
        data.put(parts);
        let writes_keys = matches!(operation, Operation::Put | Operation::DeleteRange | Operation::Txn);
        Ok(NewEntry { data: data.into(), space_effect, writes_keys, caller, check })
    }

    /// Rejects a deletion that is too large for the disk. On a full disk, a transaction with puts is rejected anyway.
    fn check_room(&self, request: EncodedRequest<'_>) -> Result<(), Error> {
        let view = || self.shared.reader.view();
        let checked = match (request.operation, request.space_effect) {
            (Operation::DeleteRange, _) => DeleteRangeRequest::decode(request.body)
                .map_or(Ok(()), |delete| with_enough_stack(|| delete.check_room(view))),
            (Operation::Txn, SpaceEffect::Frees) => Txn::decode_request(request.body.to_vec().into())
                .map_or(Ok(()), |txn| with_enough_stack(|| txn.check_room(view))),
            _ => Ok(()),
        };
        checked.or_else(|failure| {
            self.shared.check()?;
            Err(match failure {
                Failure::Rejected(status) => Error::Rejected(status.message.to_string()),
                Failure::Storage(error) => self.shared.read_failed(error),
            })
        })
    }
}

fn result(shared: &Shared, outcome: Outcome) -> Result<Option<Response>, Error> {
    match outcome {
        Outcome::Applied(Ok(response)) => Ok(Some(response)),
        Outcome::Applied(Err(status)) if status == status::LEASE_NOT_FOUND => Err(Error::LeaseNotFound),
        Outcome::Applied(Err(status)) if status == status::COMPACTED => Err(Error::Compacted),
        Outcome::Applied(Err(status)) if status == status::FUTURE_REV => Err(Error::FutureRevision),
        Outcome::Applied(Err(status)) if status == status::NO_SPACE => {
            Err(Error::NoSpace { path: shared.paths.dir.clone() })
        }
        Outcome::Applied(Err(status)) => Err(Error::Rejected(status.message.to_string())),
        Outcome::Skipped => Ok(None),
        Outcome::Rejected(error) => Err(error),
        Outcome::Stopped => Err(shared.failure().cloned().unwrap_or(Error::Closed)),
    }
}
