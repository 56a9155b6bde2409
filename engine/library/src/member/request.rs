//! Requests in the encoding of etcd's API, and their results.

use api::Rejection;
use entries::SpaceEffect;
use state::apply::Report;
use state::kv::Operation;

use super::commit::Routes;
use super::member_state::MemberState;
use super::{Error, Expired};
use crate::view::oldest_revision;

/// An encoded request of etcd's API. The caller has validated it.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// A `PutRequest`.
    Put(&'a [u8]),
    /// A `DeleteRangeRequest`.
    DeleteRange(&'a [u8]),
    /// A `TxnRequest` that may put.
    Txn(&'a [u8]),
    /// A `TxnRequest` without puts, which is accepted on a full disk.
    TxnWithoutPuts(&'a [u8]),
}

/// Decides whether a request is written. It sees all earlier requests, also those of the same group. It must ignore
/// the keys of the expired leases.
pub type Check = Box<dyn FnOnce(engine::Contents<'_>, &Expired) -> Result<bool, engine::Error> + Send>;

/// Who proposes a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The program. Its request waits while memory is full.
    Caller,
    /// The member itself. Its request never waits for maintenance, which may need the same thread.
    Task,
    /// Like a task, but accepted while the member is closing.
    Close,
}

/// When an entry must be durable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Durability {
    /// Before it is published, if the member syncs its writes. No caller can see its effects until then.
    BeforePublishing,
    /// Before it is applied, if the member syncs its writes.
    BeforeApply,
    /// Before it is applied, in every member.
    Always,
}

/// Any request that the member proposes.
#[derive(Clone, Copy)]
pub(super) struct EncodedRequest<'a> {
    pub(super) operation: Operation,
    pub(super) body: &'a [u8],
    pub(super) space_effect: SpaceEffect,
    pub(super) origin: Origin,
    pub(super) routes: Routes,
    /// It is a request of the library whose puts may have leases, also provisional ones.
    pub(super) has_leases: bool,
}

impl<'a> EncodedRequest<'a> {
    pub(super) fn new(operation: Operation, body: &'a [u8]) -> EncodedRequest<'a> {
        let routes = if operation == Operation::LeaseRevoke { Routes::Both } else { Routes::OnlyLog };
        EncodedRequest {
            operation,
            body,
            space_effect: operation.space_effect(),
            origin: Origin::Caller,
            routes,
            has_leases: false,
        }
    }

    /// For a request of the library, which may bypass the log: see [`Member::submit`](super::Member::submit).
    pub(super) fn of_library(request: Request<'a>) -> EncodedRequest<'a> {
        EncodedRequest { routes: Routes::Both, ..request.into() }
    }

    pub(super) fn durability(&self) -> Durability {
        match (self.operation, self.space_effect) {
            // Once the lessor has no checkpoint, another renewal of that lease returns without an entry.
            (Operation::LeaseCheckpoint, SpaceEffect::Frees) => Durability::BeforeApply,
            // No caller knows the id of a new lease yet, and `Leases` reports the end of one only once it is published.
            (Operation::LeaseGrant | Operation::LeaseRevoke | Operation::LeaseCheckpoint, _)
            | (Operation::Put | Operation::DeleteRange | Operation::Txn, _) => Durability::BeforePublishing,
            _ => Durability::Always,
        }
    }

    pub(super) fn with_leases(self) -> EncodedRequest<'a> {
        EncodedRequest { has_leases: true, ..self }
    }

    pub(super) fn with_origin(self, origin: Origin) -> EncodedRequest<'a> {
        EncodedRequest { origin, ..self }
    }
}

impl<'a> From<Request<'a>> for EncodedRequest<'a> {
    fn from(request: Request<'a>) -> EncodedRequest<'a> {
        match request {
            Request::Put(body) => EncodedRequest::new(Operation::Put, body),
            Request::DeleteRange(body) => EncodedRequest::new(Operation::DeleteRange, body),
            Request::Txn(body) => EncodedRequest::new(Operation::Txn, body),
            Request::TxnWithoutPuts(body) => EncodedRequest {
                space_effect: SpaceEffect::Frees,
                ..EncodedRequest::new(Operation::Txn, body)
            },
        }
    }
}

/// The result of a write.
#[derive(Clone, Copy, Debug, Default)]
pub struct Response {
    /// The store's revision after the request.
    pub(super) revision: i64,
    pub(super) deleted_keys: u64,
    /// How many of the deleted keys had expired before.
    pub(super) expired_keys: u64,
}

impl Response {
    /// The store's revision after the request.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The keys that a [`Request::DeleteRange`] has deleted, without those that had expired before.
    pub fn live_deleted_keys(&self) -> u64 {
        self.deleted_keys - self.expired_keys
    }
}

impl Report for Response {
    fn deleted(&mut self, _revision: i64, keys: u64) {
        self.deleted_keys = keys;
    }
}

/// The error for a request that the state machine has rejected.
pub(super) fn rejection(shared: &MemberState, why: Rejection) -> Error {
    match why {
        Rejection::Compacted => Error::Compacted { oldest: oldest_revision(&shared.reader.view()) },
        Rejection::FutureRevision => Error::FutureRevision { current: shared.reader.view().revision() },
        Rejection::NoSpace => Error::NoSpace { path: shared.paths.dir.clone() },
        _ => Error::rejected(why),
    }
}
