//! A write, from its validation by the server's rules to its entry for the log, and its result.
//!
//! A [`Request`] borrows its keys and values. It is encoded once, as a [`NewEntry`], whose operations the committer can
//! still read.

use std::borrow::Cow;
use std::collections::HashMap;

use api::etcdserverpb::{Compare, LeaseRevokeRequest};
use bytes::Bytes;
use engine::Contents;
use entries::SpaceEffect;
use prost::Message as _;
use prost::encoding::message;
use state::apply::{Caller, Reporter};
use state::feeds::FeedChange;
use state::kv::{self, Header, Proposal, Txn};
use state::library_records::LibraryRecord;
use state::space::write_cost::KeyChange;

use super::Expired;
use crate::key_range::nan_error;
use crate::last_write::keep_last_writes;
use crate::lease::rounded_ttl;
use crate::operation::{COMPARE, Operation, Operations, Span};
use crate::type_record::TableCheck;
use crate::{Batch, Condition, Error, MAX_BATCH_OPERATIONS, MAX_WRITE_BYTES, Result, Revision, reserved};

/// A request that a server would accept, apart from its size.
pub(crate) struct Request<'a> {
    body: Body<'a>,
    pub(crate) space_effect: SpaceEffect,
    pub(crate) origin: Origin,
    conditions: Option<Box<Conditions>>,
    tables: Vec<TableCheck>,
    feeds: Vec<FeedChange>,
    is_lazy: bool,
}

enum Body<'a> {
    Single(Operation<'a>),
    Txn(Cow<'a, Operations>),
    EndLease(i64),
    /// A request that changes no key.
    Encoded(kv::Operation, &'a [u8]),
}

/// They are checked before the request is written, so the log does not need them.
#[derive(Default)]
pub(crate) struct Conditions {
    compares: Vec<Compare>,
    /// The number of keys that each range must have.
    counts: HashMap<engine::KeyRange, u64>,
}

/// Who proposes a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The program. Its request waits while memory is full.
    Caller,
    /// The member itself. Its request never waits for maintenance, which may need the same thread.
    Task,
    /// Like a task, but accepted while the member is closing.
    Close,
}

/// An entry that has no place in the log yet.
pub(crate) struct NewEntry {
    pub(crate) data: Bytes,
    pub(crate) operation: kv::Operation,
    pub(crate) space_effect: SpaceEffect,
    /// The length of its request.
    pub(crate) request_bytes: usize,
    /// Its puts and deletions, in `data`.
    pub(crate) spans: Vec<Span>,
    pub(crate) ended_lease: Option<i64>,
    pub(crate) conditions: Option<Box<Conditions>>,
    pub(crate) tables: Vec<TableCheck>,
    /// The leases that count as expired for the entry of an exclusive transaction. Others use the time of their round.
    pub(crate) expired: Option<Expired>,
    /// For its response. The committer sets it.
    pub(crate) expired_keys: u64,
    /// They are not in `data` until [`NewEntry::append_feeds`].
    pub(crate) feeds: Vec<FeedChange>,
    /// See [`Request::without_sync`].
    pub(crate) is_lazy: bool,
}

/// The result of a write.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Response {
    /// The store's revision after the request.
    pub(crate) revision: Revision,
    /// Only for a single deletion.
    pub(crate) deleted_keys: u64,
    /// How many of the deleted keys had expired before.
    pub(crate) expired_keys: u64,
}

impl<'a> Request<'a> {
    /// One put or delete.
    #[inline]
    pub(crate) fn single(operation: Operation<'a>) -> Result<Request<'a>> {
        check_size(operation.request_len(), 1)?;
        // An `Operation` cannot break the server's other rules.
        if operation.key().is_empty() {
            return Err(Error::EmptyKey);
        }
        if !operation.is_range() {
            reserved::reject(operation.key())?;
        }
        Ok(Request::new(Body::Single(operation), effect_of_keys(operation.is_put())))
    }

    /// A batch with conditions. If it writes a key twice, it is rewritten so that a server accepts it.
    pub(crate) fn batch(conditions: &[Condition], batch: &'a Batch) -> Result<Request<'a>> {
        let condition_bytes = conditions.iter().map(|condition| message::encoded_len(COMPARE, &condition.0));
        let bytes = condition_bytes.fold(batch.size_bytes(), usize::saturating_add);
        check_size(bytes, batch.len().max(conditions.len()))?;
        if batch.has_nan || conditions.iter().any(Condition::has_nan) {
            return Err(nan_error());
        }
        if batch.has_reserved_key {
            return Err(reserved::error());
        }
        if conditions.iter().any(|condition| condition.0.key.is_empty())
            || batch.list.iter().any(|operation| operation.key().is_empty())
        {
            return Err(Error::EmptyKey);
        }
        if !batch.longest_ttl.is_zero() {
            rounded_ttl(batch.longest_ttl)?;
        }

        let body = match batch.list.iter().next() {
            Some(put @ Operation::Put { .. }) if batch.len() == 1 => Body::Single(put),
            _ => Body::Txn(keep_last_writes(&batch.list).map_or(Cow::Borrowed(&batch.list), Cow::Owned)),
        };
        let request = Request::new(body, effect_of_keys(batch.has_put));
        // The operations are limited before a range is split, but the bytes must fit into an entry afterward.
        check_size(request.size_bytes(), batch.len())?;
        Ok(conditions.iter().fold(request, Request::if_true))
    }

    /// For the committer's own deletions of keys that exist.
    pub(crate) fn deletions(keys: &[Vec<u8>]) -> Request<'a> {
        let mut operations = Operations::default();
        keys.iter().for_each(|key| operations.push(Operation::Delete { key, range_end: b"" }));
        Request::new(Body::Txn(Cow::Owned(operations)), SpaceEffect::Frees)
    }

    /// Deletes a lease with its keys.
    pub(crate) fn end_lease(id: i64) -> Request<'a> {
        Request::new(Body::EndLease(id), SpaceEffect::Frees)
    }

    /// A request of etcd's API that changes no key.
    pub(crate) fn encoded(operation: kv::Operation, body: &'a [u8]) -> Request<'a> {
        Request::new(Body::Encoded(operation, body), operation.space_effect())
    }

    #[inline]
    fn new(body: Body<'a>, space_effect: SpaceEffect) -> Request<'a> {
        Request {
            body,
            space_effect,
            origin: Origin::Caller,
            conditions: None,
            tables: Vec::new(),
            feeds: Vec::new(),
            is_lazy: false,
        }
    }

    /// Adds a condition on a key that is not empty.
    pub(crate) fn if_true(mut self, condition: &Condition) -> Request<'a> {
        self.conditions.get_or_insert_default().compares.extend(condition.compares());
        self
    }

    /// Sets the condition that each range has this number of keys.
    pub(crate) fn if_counts(mut self, counts: HashMap<engine::KeyRange, u64>) -> Request<'a> {
        if !counts.is_empty() {
            self.conditions.get_or_insert_default().counts = counts;
        }
        self
    }

    pub(crate) fn in_tables(self, tables: Vec<TableCheck>) -> Request<'a> {
        Request { tables, ..self }
    }

    /// Changes these feeds atomically with the request, if that succeeds.
    pub(crate) fn with_feeds(self, feeds: Vec<FeedChange>) -> Request<'a> {
        Request { feeds, ..self }
    }

    /// For a request whose loss in a crash is harmless. It becomes durable with the next sync.
    pub(crate) fn without_sync(self) -> Request<'a> {
        Request { is_lazy: true, ..self }
    }

    pub(crate) fn with_origin(self, origin: Origin) -> Request<'a> {
        Request { origin, ..self }
    }

    pub(crate) fn with_effect(self, space_effect: SpaceEffect) -> Request<'a> {
        Request { space_effect, ..self }
    }

    /// The length of its encoding, without the header of the entry.
    #[inline]
    pub(crate) fn size_bytes(&self) -> usize {
        match &self.body {
            Body::Single(operation) => operation.request_len(),
            Body::Txn(operations) => operations.txn_len(),
            &Body::EndLease(id) => LeaseRevokeRequest { id }.encoded_len(),
            Body::Encoded(_, body) => body.len(),
        }
    }

    #[inline]
    pub(crate) fn into_entry(self, header: Header<'_>) -> NewEntry {
        let request_bytes = self.size_bytes();
        let mut spans = Vec::new();
        let operation = match &self.body {
            Body::Single(Operation::Put { .. }) => kv::Operation::Put,
            Body::Single(Operation::Delete { .. }) => kv::Operation::DeleteRange,
            Body::Txn(_) => kv::Operation::Txn,
            Body::EndLease(_) => kv::Operation::LeaseRevoke,
            Body::Encoded(operation, _) => *operation,
        };
        let data = Proposal::encode_with(header, operation, request_bytes, |out| match &self.body {
            Body::Single(operation) => spans = vec![operation.encode_request(out)],
            Body::Txn(operations) => {
                spans.extend(operations.iter().map(|operation| operation.encode_in_txn(out)));
                debug_assert_eq!(check_txn(&out[out.len() - request_bytes..]), Ok(()));
            }
            &Body::EndLease(id) => LeaseRevokeRequest { id }.encode_raw(out),
            Body::Encoded(_, body) => out.extend_from_slice(body),
        });
        NewEntry {
            data: data.into(),
            operation,
            space_effect: self.space_effect,
            request_bytes,
            spans,
            ended_lease: if let Body::EndLease(id) = self.body { Some(id) } else { None },
            conditions: self.conditions,
            tables: self.tables,
            expired: None,
            expired_keys: 0,
            feeds: self.feeds,
            is_lazy: self.is_lazy,
        }
    }
}

impl NewEntry {
    /// Its changes of keys, in their order.
    #[inline]
    pub(crate) fn changes(&self) -> impl Iterator<Item = KeyChange<'_>> + Clone {
        let of_keys = self.spans.iter().map(|span| match span.read(&self.data) {
            Operation::Put { key, value, lease } => KeyChange::Put { key, value, lease },
            Operation::Delete { key, range_end } => KeyChange::Delete { key, range_end },
        });
        of_keys.chain(self.ended_lease.map(KeyChange::EndLease))
    }

    /// The number of its changes, if each is the put or the deletion of one key.
    #[inline]
    pub(crate) fn single_keys(&self) -> Option<u64> {
        let are_single = self.ended_lease.is_none() && !self.spans.iter().any(|span| span.is_range());
        are_single.then_some(self.spans.len() as u64)
    }

    /// Completes `data`, once nothing else rewrites it.
    #[inline]
    pub(crate) fn append_feeds(&mut self) {
        if !self.feeds.is_empty() {
            let mut data = Vec::from(std::mem::take(&mut self.data));
            self.feeds.drain(..).for_each(|change| change.append_to(&mut data));
            self.data = data.into();
        }
    }

    /// The state machine reports results only to a caller, and that of a put or a batch needs none.
    pub(crate) fn caller(&self) -> Caller {
        if matches!(self.operation, kv::Operation::Put | kv::Operation::Txn) {
            Caller::None
        } else {
            Caller::Request
        }
    }

    /// Whether it must be durable before it is applied, in every member. Any other entry must be so only before it is
    /// published, if the member syncs its writes. No caller can see its effects until then.
    pub(crate) fn forbids_early_apply(&self) -> bool {
        use kv::Operation::{DeleteRange, LeaseCheckpoint, LeaseGrant, LeaseRevoke, Put, Txn};
        match self.operation {
            LibraryRecord::OPERATION if LibraryRecord::of_entry(&self.data).is_some() => true,
            LeaseGrant | LeaseRevoke | LeaseCheckpoint | Put | DeleteRange | Txn => false,
            _ => !self.is_lazy,
        }
    }
}

impl Conditions {
    /// Ignores the keys of the expired leases.
    pub(crate) fn are_true(&self, contents: Contents<'_>, expired: &Expired) -> Result<bool, engine::Error> {
        for (range, count) in &self.counts {
            if contents.count(range, 0)? - expired.count_keys(contents, range)? != *count {
                return Ok(false);
            }
        }
        for compare in &self.compares {
            if !expired.is_true(contents, compare)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Response {
    /// The keys that a single deletion has deleted, without those that had expired before.
    pub(crate) fn live_deleted_keys(&self) -> u64 {
        self.deleted_keys - self.expired_keys
    }
}

impl Reporter for Response {
    fn deleted(&mut self, _revision: i64, keys: u64) {
        self.deleted_keys = keys;
    }
}

pub(crate) fn check_size(bytes: usize, operations: usize) -> Result<()> {
    if bytes > MAX_WRITE_BYTES {
        return Err(Error::TooLarge { bytes, limit: MAX_WRITE_BYTES });
    }
    if operations > MAX_BATCH_OPERATIONS {
        return Err(Error::TooManyOperations { operations, limit: MAX_BATCH_OPERATIONS });
    }
    Ok(())
}

/// A write without puts is accepted on a full disk.
fn effect_of_keys(has_put: bool) -> SpaceEffect {
    if has_put { SpaceEffect::Needs } else { SpaceEffect::Frees }
}

/// The server's check, without its limit for operations.
fn check_txn(request: &[u8]) -> Result<(), api::Rejection> {
    kv::check_txn(&Txn::decode_request(Bytes::copy_from_slice(request))?, usize::MAX)
}
