//! The requests and responses of one run: plain data, recorded by `traffic` and verified by `check`.

use std::time::{Duration, SystemTime};

use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use bytes::Bytes;

/// Time since the start of the run, on one clock that all clients share.
pub(crate) type Timestamp = Duration;

pub(crate) const EMPTY: i64 = 1;

/// The name of the lock. Keys with this prefix are written by the lock service, not by recorded calls.
pub(crate) const LOCK: &str = "/lock";

#[derive(Debug, Default)]
pub(crate) struct History {
    /// The start of the run on the system's clock.
    pub(crate) began: Option<SystemTime>,
    /// The changes of each revision after [`EMPTY`], as one watcher received them. The checkers verify this log too.
    pub(crate) log: Vec<Vec<Change>>,
    pub(crate) calls: Vec<Call>,
    pub(crate) watches: Vec<Watch>,
    pub(crate) leases: Vec<Lease>,
    pub(crate) lease_calls: Vec<LeaseCall>,
    /// The key and the revision of each successful Lock call.
    pub(crate) lock_grants: Vec<(Bytes, i64)>,
    /// When each compaction was requested, and its revision.
    pub(crate) compactions: Vec<(Timestamp, i64)>,
    pub(crate) hashes: Vec<Hash>,
    /// The keys of each member at the end, after the last lease expired.
    pub(crate) contents: Vec<(usize, Vec<KeyValue>)>,
}

impl History {
    pub(crate) fn may_be_compacted(&self, revision: i64, by: Timestamp) -> bool {
        self.compactions.iter().any(|(requested, up_to)| *requested <= by && revision < *up_to)
    }
}

/// The state of a key after a revision. A deleted key has only its name and `mod_revision`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Change {
    pub(crate) kv: KeyValue,
    pub(crate) deletes: bool,
    pub(crate) previous: Option<KeyValue>,
}

impl Change {
    pub(crate) fn put(kv: KeyValue) -> Self {
        Self { kv, deletes: false, previous: None }
    }

    pub(crate) fn delete(key: Bytes, mod_revision: i64) -> Self {
        Self { kv: KeyValue { key, mod_revision, ..KeyValue::default() }, deletes: true, previous: None }
    }
}

impl From<Event> for Change {
    fn from(event: Event) -> Self {
        let deletes = event.r#type() == EventType::Delete;
        Self { kv: event.kv.unwrap_or_default(), deletes, previous: event.prev_kv }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum KeyRange {
    Key(Bytes),
    Prefix(&'static str),
}

impl KeyRange {
    pub(crate) const ALL: Self = Self::Prefix("/");

    pub(crate) fn start(&self) -> Bytes {
        match self {
            Self::Key(key) => key.clone(),
            Self::Prefix(prefix) => Bytes::from(*prefix),
        }
    }

    /// The `range_end`. All keys are ASCII.
    pub(crate) fn end(&self) -> Bytes {
        match self {
            Self::Key(_) => Bytes::new(),
            Self::Prefix(prefix) => [prefix.as_bytes(), b"\xff"].concat().into(),
        }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(own) => own == key,
            Self::Prefix(prefix) => key.starts_with(prefix.as_bytes()),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Op {
    /// `revision` 0 means the newest revision, and `limit` 0 means no limit.
    Get {
        keys: KeyRange,
        revision: i64,
        limit: usize,
    },
    Put {
        key: Bytes,
        value: Bytes,
        lease: i64,
    },
    Delete(KeyRange),
}

impl Op {
    pub(crate) fn get(keys: KeyRange) -> Self {
        Self::Get { keys, revision: 0, limit: 0 }
    }
}

/// A txn or a single operation. No operation touches a key that an earlier one in its branch has written.
#[derive(Clone, Debug, Default)]
pub(crate) struct Request {
    /// A key, and the `mod_revision` that it must have for the `then` branch to run.
    pub(crate) guard: Option<(Bytes, i64)>,
    pub(crate) then: Vec<Op>,
    pub(crate) otherwise: Vec<Op>,
    /// A read that may be stale.
    pub(crate) serializable: bool,
}

impl Request {
    pub(crate) fn branch(&self, succeeded: bool) -> &[Op] {
        if succeeded { &self.then } else { &self.otherwise }
    }
}

impl From<Op> for Request {
    fn from(op: Op) -> Self {
        Self { then: vec![op], ..Self::default() }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Response {
    pub(crate) revision: i64,
    pub(crate) succeeded: bool,
    /// For each operation, the keys that it read, replaced or deleted.
    pub(crate) found: Vec<Vec<KeyValue>>,
}

#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    Succeeded(Response),
    /// An error that guarantees that the request had no effect.
    Rejected,
    Compacted,
    /// The request may have been applied, or may be applied later.
    Unknown,
}

#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) member: usize,
    pub(crate) began: Timestamp,
    pub(crate) ended: Timestamp,
    pub(crate) request: Request,
    pub(crate) outcome: Outcome,
}

impl Call {
    /// The response, if it shows that this call created its revision.
    pub(crate) fn written(&self) -> Option<&Response> {
        let Outcome::Succeeded(response) = &self.outcome else { return None };
        let mut ops = self.request.branch(response.succeeded).iter().zip(&response.found);
        let wrote = ops.any(|(op, found)| match op {
            Op::Get { .. } => false,
            Op::Put { .. } => true,
            Op::Delete(_) => !found.is_empty(),
        });
        wrote.then_some(response)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct WatchOptions {
    pub(crate) keys: KeyRange,
    pub(crate) with_previous: bool,
    pub(crate) without_deletes: bool,
}

impl WatchOptions {
    pub(crate) fn covers(&self, change: &Change) -> bool {
        self.keys.contains(&change.kv.key) && !(self.without_deletes && change.deletes)
    }
}

/// One watcher on one stream.
#[derive(Debug)]
pub(crate) struct Watch {
    /// `None` behind a proxy.
    pub(crate) member: Option<usize>,
    pub(crate) options: WatchOptions,
    pub(crate) start: i64,
    pub(crate) notifications: Vec<(Timestamp, Notification)>,
}

#[derive(Clone, Debug)]
pub(crate) enum Notification {
    Changes(Vec<Change>),
    /// Everything up to this revision has been sent.
    Progress(i64),
    /// The watcher is canceled because history now begins at this revision.
    Compacted(i64),
}

impl Notification {
    /// The revision to resume at.
    pub(crate) fn next(&self) -> i64 {
        match self {
            Self::Changes(changes) => changes.last().map_or(0, |change| change.kv.mod_revision + 1),
            Self::Progress(revision) => revision + 1,
            Self::Compacted(revision) => *revision,
        }
    }
}

/// A granted lease. Each of its keys is written once and is deleted with the lease.
#[derive(Debug, Default)]
pub(crate) struct Lease {
    pub(crate) id: i64,
    pub(crate) ttl: Duration,
    /// When the last successful grant or keep-alive was sent.
    pub(crate) renewed: Timestamp,
    /// When its owner first sent a revoke or an unlock.
    pub(crate) released: Option<Timestamp>,
    /// When its owner first learned that it no longer exists.
    pub(crate) missed: Option<Timestamp>,
}

/// An acknowledged call that grants or revokes a lease, or takes or releases the lock.
#[derive(Debug)]
pub(crate) struct LeaseCall {
    pub(crate) member: usize,
    pub(crate) method: &'static str,
    pub(crate) began: Timestamp,
    pub(crate) ended: Timestamp,
    /// That of the response.
    pub(crate) revision: i64,
}

/// A HashKV response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hash {
    pub(crate) member: usize,
    pub(crate) compacted: i64,
    pub(crate) revision: i64,
    pub(crate) hash: u32,
}
