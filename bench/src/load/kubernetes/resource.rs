//! The Kubernetes resources, with their keys and values, and the storage layer's requests for them.

use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use bytes::Bytes;
use prost::Message;

use crate::load::manifests::{self, Manifests};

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

#[cfg(test)]
mod tests {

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
}
