//! Requests and responses, in the encoding of etcd's API.

use bytes::Bytes;
use entries::SpaceEffect;
use state::kv::Operation;
use state::status::{self, Status};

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

/// An encoded response of etcd's API, which starts with its header.
#[derive(Clone, Debug, Default)]
pub struct Response {
    pub(super) encoded: Bytes,
    /// The store's revision after the request.
    pub(super) revision: i64,
    pub(super) expired_keys: u64,
}

/// The error for a request that the state machine has rejected.
pub(super) fn rejection(shared: &MemberState, status: &Status) -> Error {
    match status {
        _ if *status == status::LEASE_NOT_FOUND => Error::LeaseNotFound,
        _ if *status == status::COMPACTED => {
            Error::Compacted { oldest: oldest_revision(&shared.reader.view()) }
        }
        _ if *status == status::FUTURE_REV => {
            Error::FutureRevision { current: shared.reader.view().revision() }
        }
        _ if *status == status::NO_SPACE => Error::NoSpace { path: shared.paths.dir.clone() },
        _ => Error::rejected(&status.message),
    }
}

const SUCCEEDED_FIELD: u32 = 2;

impl Response {
    /// The revision in the header.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// `TxnResponse::succeeded`, without decoding the responses of the operations.
    pub fn succeeded(&self) -> bool {
        // The field follows the header, and is left out if it is false.
        let after_header = api::fields(&self.encoded).nth(1);
        after_header.is_some_and(|(tag, ..)| tag == SUCCEEDED_FIELD)
    }

    /// How many of the keys that a [`Request::DeleteRange`] has deleted had expired before.
    pub fn expired_keys(&self) -> u64 {
        self.expired_keys
    }

    /// The whole message.
    pub fn into_bytes(self) -> Bytes {
        self.encoded
    }
}
