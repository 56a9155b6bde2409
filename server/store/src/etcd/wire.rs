//! The messages in the log and in snapshots. etcd encodes their numbers even if they are 0, as prost does for a
//! `required` field. A missing one is read as 0.

use bytes::Bytes;
use prost::Message;

/// `walpb.Record`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Record {
    #[prost(int64, optional, tag = "1")]
    pub(crate) kind: Option<i64>,
    #[prost(uint32, optional, tag = "2")]
    pub(crate) crc: Option<u32>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub(crate) data: Option<Bytes>,
}

/// `etcdserverpb.Metadata`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Metadata {
    #[prost(uint64, required, tag = "1")]
    pub(crate) node_id: u64,
    #[prost(uint64, required, tag = "2")]
    pub(crate) cluster_id: u64,
}

/// `raftpb.Entry`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Entry {
    #[prost(int32, required, tag = "1")]
    pub(crate) kind: i32,
    #[prost(uint64, required, tag = "2")]
    pub(crate) term: u64,
    #[prost(uint64, required, tag = "3")]
    pub(crate) index: u64,
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub(crate) data: Option<Bytes>,
}

/// `raftpb.HardState`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct HardState {
    #[prost(uint64, required, tag = "1")]
    pub(crate) term: u64,
    #[prost(uint64, required, tag = "2")]
    pub(crate) vote: u64,
    #[prost(uint64, required, tag = "3")]
    pub(crate) commit: u64,
}

/// `raftpb.ConfState`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ConfState {
    #[prost(uint64, repeated, packed = "false", tag = "1")]
    pub(crate) voters: Vec<u64>,
    #[prost(uint64, repeated, packed = "false", tag = "2")]
    pub(crate) learners: Vec<u64>,
    #[prost(bool, optional, tag = "5")]
    pub(crate) auto_leave: Option<bool>,
}

/// `walpb.Snapshot`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotRecord {
    #[prost(uint64, required, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, required, tag = "2")]
    pub(crate) term: u64,
    #[prost(message, optional, tag = "3")]
    pub(crate) conf_state: Option<ConfState>,
}

/// `snappb.Snapshot`: the contents of a snapshot file.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotFile {
    #[prost(uint32, optional, tag = "1")]
    pub(crate) crc: Option<u32>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(crate) data: Option<Bytes>,
}

/// `raftpb.Snapshot`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Snapshot {
    #[prost(bytes = "bytes", required, tag = "1")]
    pub(crate) data: Bytes,
    #[prost(message, required, tag = "2")]
    pub(crate) metadata: SnapshotMetadata,
}

/// `raftpb.SnapshotMetadata`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotMetadata {
    #[prost(message, required, tag = "1")]
    pub(crate) conf_state: ConfState,
    #[prost(uint64, required, tag = "2")]
    pub(crate) index: u64,
    #[prost(uint64, required, tag = "3")]
    pub(crate) term: u64,
}

/// `raftpb.ConfChange`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ConfChange {
    #[prost(int32, required, tag = "2")]
    pub(crate) kind: i32,
    #[prost(uint64, required, tag = "3")]
    pub(crate) node_id: u64,
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub(crate) context: Option<Bytes>,
}

/// `membershippb.ClusterMemberAttrSetRequest`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AttributesSet {
    #[prost(uint64, tag = "1")]
    pub(crate) member_id: u64,
    #[prost(message, required, tag = "2")]
    pub(crate) attributes: Attributes,
}

/// `membershippb.ClusterVersionSetRequest`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct VersionSet {
    #[prost(string, tag = "1")]
    pub(crate) version: String,
}

/// `membershippb.Attributes`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Attributes {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, repeated, tag = "2")]
    pub(crate) client_urls: Vec<String>,
}

/// `etcdserverpb.Request`, of the v2 API.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct V2Request {
    #[prost(string, tag = "2")]
    pub(crate) method: String,
    /// etcd declares the path and the value as strings, but clients may write any bytes.
    #[prost(bytes, tag = "3")]
    pub(crate) path: Vec<u8>,
    #[prost(bytes, tag = "4")]
    pub(crate) value: Vec<u8>,
}
