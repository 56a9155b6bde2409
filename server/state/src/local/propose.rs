//! The write path: backpressure, the entry, and the wait for its result.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::etcdserverpb::DeleteRangeRequest;
use bytes::Buf;
use prost::Message;
use replication::{Proposer, RejectReason, Rejected, SpaceEffect};

use super::request::EncodedRequest;
use super::shared::Shared;
use super::ticket::{Outcome, Ticket};
use super::{Error, Response};
use crate::kv::{Deletions, Failure, Header, Operation, Proposal, RequestIds, Txn};
use crate::status;

/// How often a caller that waits for maintenance gives it a step. Without requests it would get one per tick.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Proposes for the callers and for the member's own tasks.
pub(super) struct Proposals {
    pub(super) shared: Arc<Shared>,
    pub(super) ids: RequestIds,
    proposer: Proposer<Ticket>,
    /// The user and the auth revision of all entries. No request of this member changes the policy.
    user: Header<'static>,
    max_request_bytes: usize,
    /// The threads inside `propose`.
    blocked: AtomicUsize,
}

/// Who runs the write and the apply of a proposal.
#[derive(Clone, Copy)]
enum Runner {
    Caller,
    Worker,
}

/// Counts a thread in [`Proposals::blocked`].
struct Blocked<'a>(&'a AtomicUsize);

impl Drop for Blocked<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Proposals {
    pub(super) fn new(
        shared: Arc<Shared>,
        proposer: Proposer<Ticket>,
        ids: RequestIds,
        user: Header<'static>,
        max_request_bytes: usize,
    ) -> Proposals {
        Proposals { shared, ids, proposer, user, max_request_bytes, blocked: AtomicUsize::new(0) }
    }

    /// Returns when the request is durable and published.
    pub(super) fn propose(&self, request: EncodedRequest<'_>) -> Result<Response, Error> {
        // The only writer saves two wake-ups by doing the work itself. Several writers leave it to a worker, which
        // collects their proposals while it wakes up.
        let runner =
            if self.blocked.fetch_add(1, Ordering::SeqCst) == 0 { Runner::Caller } else { Runner::Worker };
        let _blocked = Blocked(&self.blocked);
        loop {
            let (ticket, slot) = Ticket::blocking();
            self.enqueue(request, ticket, runner)?;
            match slot.wait() {
                // Scrubbing has found corruption in the log, which restarts after a checkpoint.
                Outcome::NotApplied(RejectReason::LogDamaged) => self.wait_for_checkpoints()?,
                Outcome::NotApplied(RejectReason::Stopped) => return Err(self.shared.wait_for_end()),
                outcome => return result(&self.shared, outcome),
            }
        }
    }

    /// Returns when the request is queued. `done` runs only if this succeeds.
    pub(super) fn propose_then(
        &self,
        request: EncodedRequest<'_>,
        done: impl FnOnce(Result<Response, Error>) + Send + 'static,
    ) -> Result<(), Error> {
        let shared = Arc::clone(&self.shared);
        let ticket = Ticket::with_callback(move |outcome| done(result(&shared, outcome)));
        self.enqueue(request, ticket, Runner::Worker)
    }

    /// Waits while memory or the queue is full.
    fn enqueue(&self, request: EncodedRequest<'_>, mut ticket: Ticket, runner: Runner) -> Result<(), Error> {
        if let Err(error) = self.check_room(request) {
            ticket.discard();
            return Err(error);
        }
        loop {
            let Err(rejected) = self.try_enqueue(request, ticket, runner) else { return Ok(()) };
            ticket = rejected.ticket;
            let error = match rejected.why {
                RejectReason::TooMany => match self.wait_for_checkpoints() {
                    Ok(()) => continue,
                    Err(error) => error,
                },
                RejectReason::TooLarge => {
                    Error::TooLarge { bytes: self.entry(request).remaining(), limit: self.max_request_bytes }
                }
                RejectReason::Stopped => self.shared.wait_for_end(),
                why => rejection(&self.shared, why),
            };
            ticket.discard();
            return Err(error);
        }
    }

    /// Rejects a deletion that is too large for the disk. On a full disk, a transaction with puts is rejected anyway.
    fn check_room(&self, request: EncodedRequest<'_>) -> Result<(), Error> {
        let view = || self.shared.reader.view();
        let checked = match (request.operation, request.space_effect) {
            (Operation::DeleteRange, _) => {
                DeleteRangeRequest::decode(request.body).map_or(Ok(()), |delete| delete.check_room(view))
            }
            (Operation::Txn, SpaceEffect::Frees) => {
                Txn::decode_request(request.body.to_vec().into()).map_or(Ok(()), |txn| txn.check_room(view))
            }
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

    fn try_enqueue(
        &self,
        request: EncodedRequest<'_>,
        ticket: Ticket,
        runner: Runner,
    ) -> Result<(), Rejected<Ticket>> {
        let entry = self.entry(request);
        let why = if self.shared.check().is_err() {
            RejectReason::Stopped
        } else if entry.remaining() > self.max_request_bytes {
            RejectReason::TooLarge
        } else if !self.shared.has_memory(request.space_effect) {
            RejectReason::TooMany
        } else {
            return match runner {
                Runner::Caller => self.proposer.propose_and_work(entry, ticket, request.space_effect),
                Runner::Worker => self.proposer.propose(entry, ticket, request.space_effect),
            };
        };
        Err(Rejected { ticket, why })
    }

    fn entry<'a>(&self, request: EncodedRequest<'a>) -> impl Buf + use<'a> {
        Proposal::wrap(Header { id: self.ids.next(), ..self.user }, request.operation, request.body)
    }

    /// One step of a wait for maintenance. Fails while checkpoints find no space, because their backoff may take a minute.
    pub(super) fn wait_for_checkpoints(&self) -> Result<(), Error> {
        self.proposer.request_maintenance();
        self.shared.sleep(POLL_INTERVAL)?;
        match self.shared.status().is_out_of_space {
            true => Err(Error::NoSpace { path: self.shared.paths.database.clone() }),
            false => Ok(()),
        }
    }

    /// Call it once the member is closing.
    pub(super) fn wait_for_last_maintenance(&self) {
        self.proposer.request_maintenance();
        self.shared.wait_until_stopped();
    }

    /// After the driver has ended: waits for a caller that is still writing the log or applying on its own thread.
    pub(super) fn wait_for_callers(&self) {
        while self.blocked.load(Ordering::SeqCst) > 0 {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn result(shared: &Shared, outcome: Outcome) -> Result<Response, Error> {
    match outcome {
        Outcome::Applied(Ok(response)) => Ok(response),
        Outcome::Applied(Err(status)) if status == status::LEASE_NOT_FOUND => Err(Error::LeaseNotFound),
        Outcome::Applied(Err(status)) if status == status::COMPACTED => Err(Error::Compacted),
        Outcome::Applied(Err(status)) if status == status::FUTURE_REV => Err(Error::FutureRevision),
        Outcome::Applied(Err(status)) if status == status::NO_SPACE => {
            Err(Error::NoSpace { path: shared.paths.dir.clone() })
        }
        Outcome::Applied(Err(status)) => Err(Error::Rejected(status.message.to_string())),
        Outcome::NotApplied(why) => Err(rejection(shared, why)),
    }
}

fn rejection(shared: &Shared, why: RejectReason) -> Error {
    match why {
        RejectReason::NoSpace => shared.no_space(),
        RejectReason::Stopped => shared.failure().cloned().unwrap_or(Error::Closed),
        why => Error::Rejected(why.to_string()),
    }
}
