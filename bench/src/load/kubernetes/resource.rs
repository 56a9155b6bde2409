//! The Kubernetes resources, with their keys and values, and the storage layer: its requests for them,
//! its leases and its compactor.

use std::time::{Duration, Instant};

use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use bytes::Bytes;
use prost::Message;

use crate::load::manifests::{self, Manifests};
use crate::load::wire::{self, MALFORMED, Violation};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    Pod,
    Node,
    Lease,
    Event,
    ConfigMap,
}

const NAMESPACES: usize = manifests::NAMESPACES as usize;

impl Resource {
    pub(super) const ALL: [Resource; 5] =
        [Resource::Pod, Resource::Node, Resource::Lease, Resource::Event, Resource::ConfigMap];

    /// The resource's name in keys. Nodes are still stored under their old name, "minions".
    fn key_segment(self) -> &'static str {
        match self {
            Resource::Pod => "pods",
            Resource::Node => "minions",
            Resource::Lease => "leases",
            Resource::Event => "events",
            Resource::ConfigMap => "configmaps",
        }
    }

    /// An object after `version` updates. Events and ConfigMaps are never updated.
    pub(super) fn value(self, manifests: &Manifests, number: usize, version: u64) -> Bytes {
        let (number, mut out) = (number as u64, Vec::new());
        match self {
            Resource::Pod => manifests.pod(number, version, &mut out),
            Resource::Node => manifests.node(number, version, &mut out),
            Resource::Lease => manifests.lease(number, version, &mut out),
            Resource::Event => manifests.event(number, &mut out),
            Resource::ConfigMap => manifests.config_map(number, &mut out),
        }
        out.into()
    }

    pub(super) fn prefix(self, root: &str) -> String {
        format!("{root}/{}/", self.key_segment())
    }

    pub(super) fn key(self, root: &str, number: usize) -> Bytes {
        let prefix = self.prefix(root);
        let namespace = number % NAMESPACES;
        match self {
            Resource::Pod => format!("{prefix}namespace-{namespace:02}/pod-{number:010}"),
            Resource::Node => format!("{prefix}node-{number:06}"),
            Resource::Lease => format!("{prefix}kube-node-lease/node-{number:06}"),
            Resource::Event => format!("{prefix}namespace-{namespace:02}/pod-{number:010}"),
            Resource::ConfigMap => format!("{prefix}namespace-{namespace:02}/config-{number:010}"),
        }
        .into()
    }

    /// Prefixes that cover all objects, each small enough to delete in one request.
    pub(super) fn parts(self, root: &str) -> Vec<String> {
        let prefix = self.prefix(root);
        match self {
            Resource::Pod | Resource::Event | Resource::ConfigMap => {
                (0..NAMESPACES).map(|namespace| format!("{prefix}namespace-{namespace:02}/")).collect()
            }
            Resource::Node | Resource::Lease => vec![prefix],
        }
    }

    pub(super) fn number(key: &[u8]) -> Option<usize> {
        let dash = key.iter().rposition(|byte| *byte == b'-')?;
        std::str::from_utf8(&key[dash + 1..]).ok()?.parse().ok()
    }
}

/// The range end of a prefix that ends with an ASCII character.
pub(super) fn end_of(prefix: &str) -> Bytes {
    server_base::prefix::end_of(prefix.as_bytes()).into()
}

/// Puts an object if its `mod_revision` is unchanged. 0 creates it.
pub(super) fn put(key: &Bytes, mod_revision: i64, value: Bytes, lease: i64) -> Vec<u8> {
    let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
    txn(key, TargetUnion::ModRevision(mod_revision), Request::RequestPut(put), mod_revision != 0)
}

/// Deletes an object if its `mod_revision` is unchanged.
pub(super) fn delete(key: &Bytes, mod_revision: i64) -> Vec<u8> {
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    txn(key, TargetUnion::ModRevision(mod_revision), Request::RequestDeleteRange(delete), true)
}

/// A transaction that compares the version or the `mod_revision`, and optionally reads the object on failure.
fn txn(key: &Bytes, expected: TargetUnion, then: Request, reads_on_failure: bool) -> Vec<u8> {
    let target =
        if matches!(expected, TargetUnion::Version(_)) { CompareTarget::Version } else { CompareTarget::Mod };
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.clone(),
        target_union: Some(expected),
        ..Compare::default()
    };
    let operation = |request| RequestOp { request: Some(request) };
    let read = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let failure = if reads_on_failure { vec![operation(Request::RequestRange(read))] } else { Vec::new() };
    TxnRequest { compare: vec![compare], success: vec![operation(then)], failure }.encode_to_vec()
}

/// Puts the compactor's marker key if its version is unchanged.
pub(super) fn mark(key: &Bytes, version: i64, value: Bytes) -> Vec<u8> {
    let put = PutRequest { key: key.clone(), value, ..PutRequest::default() };
    txn(key, TargetUnion::Version(version), Request::RequestPut(put), true)
}

/// One page of a list at `revision`. 0 means the latest.
pub(super) fn page(from: Bytes, end: Bytes, limit: i64, revision: i64) -> Vec<u8> {
    RangeRequest { key: from, range_end: end, limit, revision, ..RangeRequest::default() }.encode_to_vec()
}

pub(super) fn count(from: Bytes, end: Bytes) -> Vec<u8> {
    RangeRequest { key: from, range_end: end, count_only: true, ..RangeRequest::default() }.encode_to_vec()
}

// Leases for Events. As in the API server's lease manager, Events share one lease for a minute or up to 1,000 objects.

/// The lease manager's defaults: `LeaseReuseDurationSeconds` and `MaxObjectCount`.
const REUSE_DURATION: Duration = Duration::from_secs(60);
const MAX_OBJECTS: u32 = 1000;

const NO_LEASE: Violation = "wrong response: a lease has no ID, or a shorter TTL than requested";

/// All granted leases, and the current one.
#[derive(Debug)]
pub(super) struct Leases {
    ttl: Duration,
    granted: Vec<i64>,
    current: Option<Current>,
    pub(super) is_grant_in_flight: bool,
}

#[derive(Debug)]
struct Current {
    id: i64,
    since: Instant,
    objects: u32,
}

impl Leases {
    pub(super) fn new(ttl: Duration) -> Leases {
        Leases { ttl, granted: Vec::new(), current: None, is_grant_in_flight: false }
    }

    /// The lease for the next Event. `None` if a new one must be granted first.
    pub(super) fn take(&mut self, now: Instant) -> Option<i64> {
        // Reuse a lease for at most half the TTL, so that no Event expires while its write is still tracked.
        let reused = REUSE_DURATION.min(self.ttl / 2);
        let usable = |current: &&mut Current| {
            current.objects < MAX_OBJECTS && now.saturating_duration_since(current.since) < reused
        };
        let current = self.current.as_mut().filter(usable)?;
        current.objects += 1;
        Some(current.id)
    }

    /// The grant request for a new lease. Its TTL is extended by the reuse time.
    pub(super) fn request(&mut self) -> Vec<u8> {
        self.is_grant_in_flight = true;
        LeaseGrantRequest { ttl: self.seconds(), id: 0 }.encode_to_vec()
    }

    fn seconds(&self) -> i64 {
        (self.ttl + REUSE_DURATION.min(self.ttl / 2)).as_secs_f64().ceil() as i64
    }

    pub(super) fn granted(&mut self, response: &[u8], at: Instant) -> Result<(), Violation> {
        self.is_grant_in_flight = false;
        let LeaseGrantResponse { id, ttl, .. } =
            LeaseGrantResponse::decode(response).map_err(|_| MALFORMED)?;
        if id == 0 || ttl < self.seconds() {
            return Err(NO_LEASE);
        }
        self.granted.push(id);
        self.current = Some(Current { id, since: at, objects: 0 });
        Ok(())
    }

    /// All leases ever granted.
    pub(super) fn all(&self) -> &[i64] {
        &self.granted
    }
}

// The API server's compactor: it periodically marks the current revision and compacts to the previously marked one.

const NOT_MARKED: Violation = "wrong response: a transaction found an unexpected version of its key";

/// Decides when to compact, and to which revision.
#[derive(Debug)]
pub(super) struct Compactor {
    key: Bytes,
    every: Duration,
    next: Instant,
    /// The version of the marker key. It is unknown after a failed write.
    version: i64,
    is_unknown: bool,
    is_in_flight: bool,
    /// The previously marked revision.
    revision: i64,
}

impl Compactor {
    /// The first compaction is due one interval after `begin`, and compacts to `revision`.
    pub(super) fn new(root: &str, every: Duration, begin: Instant, revision: i64) -> Compactor {
        let key = format!("{root}/compact_rev_key").into();
        Compactor {
            key,
            every,
            next: begin + every,
            version: 0,
            is_unknown: false,
            is_in_flight: false,
            revision,
        }
    }

    /// Whether a compaction is due and none is in flight. If so, marks it as in flight and schedules the next.
    pub(super) fn is_due(&mut self, now: Instant) -> bool {
        let is_due = now >= self.next && !self.is_in_flight;
        if is_due {
            self.next = now + self.every;
            self.is_in_flight = true;
        }
        is_due
    }

    /// Records that the compaction has finished or failed.
    pub(super) fn ended(&mut self, result: Ended) {
        self.is_in_flight = false;
        self.is_unknown |= result == Ended::NotMarked;
    }

    pub(super) fn mark(&self) -> Vec<u8> {
        mark(&self.key, self.version, self.revision.to_string().into())
    }

    /// Handles the response to the marker write. Returns the compaction request, if one should be sent.
    pub(super) fn marked(&mut self, response: &[u8]) -> Result<Option<Vec<u8>>, Violation> {
        let (txn, found) = wire::txn_of_one(response)?;
        if !txn.succeeded && std::mem::take(&mut self.is_unknown) {
            self.version = found.ok_or(MALFORMED)?.version;
            return Ok(None);
        }
        self.is_unknown = false;
        if !txn.succeeded || txn.revision <= self.revision {
            return Err(NOT_MARKED);
        }
        self.version += 1;
        let revision = std::mem::replace(&mut self.revision, txn.revision);
        Ok(Some(CompactionRequest { revision, physical: false }.encode_to_vec()))
    }

    pub(super) fn key(&self) -> &Bytes {
        &self.key
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    Marked,
    /// The outcome of the marker write is unknown.
    NotMarked,
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::response_op::Response;
    use api::etcdserverpb::{RangeResponse, ResponseHeader, ResponseOp, TxnResponse};
    use api::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn keys_have_their_prefix_and_number() {
        for resource in Resource::ALL {
            let prefix = resource.prefix("/registry");
            for number in [0, 7, 96, 97, 12_345] {
                let key = resource.key("/registry", number);
                assert!(key.starts_with(prefix.as_bytes()) && key < end_of(&prefix));
                assert_eq!(Resource::number(&key), Some(number));
                let within = |part: &&String| key.starts_with(part.as_bytes());
                assert_eq!(resource.parts("/registry").iter().filter(within).count(), 1);
            }
        }
        assert_eq!(Resource::number(b"/registry/pods/x"), None);
    }

    #[test]
    fn reuses_a_lease_up_to_a_time_and_object_limit() {
        let now = Instant::now();
        let mut leases = Leases::new(Duration::from_secs(3600));
        assert_eq!(leases.take(now), None);
        let request = LeaseGrantRequest::decode(&leases.request()[..]).unwrap();
        assert!(request.ttl == 3660 && leases.is_grant_in_flight);
        let grant = |id, ttl| LeaseGrantResponse { id, ttl, ..LeaseGrantResponse::default() }.encode_to_vec();
        assert_eq!(leases.granted(&grant(0, 3660), now), Err(NO_LEASE));
        assert_eq!(leases.granted(&grant(7, 60), now), Err(NO_LEASE));
        assert_eq!(leases.granted(&grant(7, 3660), now), Ok(()));
        assert_eq!(leases.take(now + REUSE_DURATION), None);
        assert!((0..MAX_OBJECTS).all(|_| leases.take(now) == Some(7)));
        assert_eq!(leases.take(now), None);
        assert_eq!((leases.all(), leases.is_grant_in_flight), (&[7][..], false));
    }

    #[test]
    fn compacts_to_the_previously_marked_revision() {
        let begin = Instant::now();
        let every = Duration::from_secs(300);
        let mut compactor = Compactor::new("/registry", every, begin, 40);
        let marked = |revision, succeeded| {
            let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
            TxnResponse { header, succeeded, responses: Vec::new() }.encode_to_vec()
        };
        assert!(!compactor.is_due(begin) && compactor.is_due(begin + every));
        assert!(!compactor.is_due(begin + 3 * every), "a compaction is in flight");
        let compacted = compactor.marked(&marked(90, true)).unwrap().unwrap();
        assert_eq!(CompactionRequest::decode(&compacted[..]).unwrap().revision, 40);
        compactor.ended(Ended::Marked);
        assert!(!compactor.is_due(begin + every + every / 2) && compactor.is_due(begin + 2 * every));
        assert_eq!((compactor.version, compactor.revision), (1, 90));
        assert_eq!(compactor.marked(&marked(120, false)), Err(NOT_MARKED));
        assert_eq!(compactor.marked(&marked(90, true)), Err(NOT_MARKED));
        // A marker write that failed was applied anyway.
        compactor.ended(Ended::NotMarked);
        let range = RangeResponse {
            kvs: vec![KeyValue { version: 2, ..KeyValue::default() }],
            ..RangeResponse::default()
        };
        let read = ResponseOp { response: Some(Response::ResponseRange(range)) };
        let response = TxnResponse { responses: vec![read], ..TxnResponse::default() }.encode_to_vec();
        assert_eq!((compactor.marked(&response), compactor.version), (Ok(None), 2));
        assert_eq!(compactor.marked(&response), Err(NOT_MARKED));
    }
}
