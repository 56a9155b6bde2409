//! Snapshots: files `<term>-<index>.snap`, numbers in 16 hexadecimal digits. They contain the membership at that index;
//! the keys are in the database.
//!
//! A file is a `snappb.Snapshot { crc, data }`: a `raftpb.Snapshot` with its CRC-32C.
//!
//! A snapshot contains the v2 store as JSON. Up to version 3.6 a member reads the membership from it. Its keys are
//! ignored, as by etcd 3.7.
//!
//! ```text
//! /0/members/<id>/raftAttributes   {"peerURLs":["http://localhost:2380"]}
//! /0/members/<id>/attributes       {"name":"default","clientURLs":["http://localhost:2379"]}
//! /0/removed_members/<id>          removed
//! /0/version                       3.5.0
//! /1                               the keys of clients
//! ```

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message as _;
use replication::Position;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use crate::etcd::Error;
use crate::etcd::members::{Member, Members, decode_attributes};
use crate::etcd::record::MAX_RECORD_BYTES;
use crate::etcd::wire::{ConfState, Snapshot, SnapshotFile, SnapshotMetadata};

pub(crate) struct LoadedSnapshot {
    pub(crate) path: PathBuf,
    pub(crate) at: Position,
    data: Bytes,
    conf_state: ConfState,
}

/// The newest snapshot that the log knows. Like etcd, this skips a corrupt one.
pub(crate) fn newest(
    dir: &Path,
    is_known: impl Fn(Position) -> bool,
) -> Result<Option<LoadedSnapshot>, Error> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).map_err(Error::io("list", dir))? {
        let path = entry.map_err(Error::io("list", dir))?.path();
        if path.extension().is_some_and(|extension| extension == "snap") {
            paths.push(path);
        }
    }
    paths.sort_unstable();
    for path in paths.into_iter().rev() {
        if let Some(found) = read(path)?.filter(|found| is_known(found.at)) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

fn read(path: PathBuf) -> Result<Option<LoadedSnapshot>, Error> {
    let file = File::open(&path).map_err(Error::io("open", &path))?;
    let mut bytes = Vec::new();
    file.take(MAX_RECORD_BYTES + 1).read_to_end(&mut bytes).map_err(Error::io("read", &path))?;
    if bytes.len() as u64 > MAX_RECORD_BYTES {
        return Err(Error::foreign(&path, format!("it has more than {MAX_RECORD_BYTES} bytes")));
    }
    let decoded = SnapshotFile::decode(Bytes::from(bytes)).ok().and_then(|file| {
        let data = file.data?;
        let valid = !data.is_empty() && file.crc == Some(crc32c::crc32c(&data));
        valid.then(|| Snapshot::decode(data).ok())?
    });
    Ok(decoded.map(|Snapshot { data, metadata: SnapshotMetadata { conf_state, index, term } }| {
        LoadedSnapshot { path, at: Position { index, term }, data, conf_state }
    }))
}

impl LoadedSnapshot {
    pub(crate) fn v2_store(&self) -> Result<V2Store, Error> {
        let mut store = decode_store(&self.data).map_err(|reason| Error::foreign(&self.path, reason))?;
        // Raft's `ConfState` decides who votes, because old versions did not record promotions in the v2 store.
        for member in store.members.known.values_mut() {
            member.is_learner = self.conf_state.learners.contains(&member.id);
        }
        Ok(store)
    }
}

/// The `ConfState` for the snapshot file and for its record in the log.
pub(crate) fn conf_state_of(members: &[Member]) -> ConfState {
    let ids = |learners: bool| {
        members.iter().filter(|member| member.is_learner == learners).map(|member| member.id).collect()
    };
    ConfState { voters: ids(false), learners: ids(true), auto_leave: Some(false) }
}

pub(crate) fn write(
    dir: &Path,
    at: Position,
    members: &[Member],
    removed: &[u64],
    version: &str,
) -> Result<(), Error> {
    let metadata = SnapshotMetadata { conf_state: conf_state_of(members), index: at.index, term: at.term };
    let snapshot = Snapshot { data: encode_v2_store(members, removed, version).into(), metadata };
    let data: Bytes = snapshot.encode_to_vec().into();
    let file = SnapshotFile { crc: Some(crc32c::crc32c(&data)), data: Some(data) };
    let path = dir.join(format!("{:016x}-{:016x}.snap", at.term, at.index));
    base::files::create_synced(&path, &file.encode_to_vec()).map_err(Error::io("write", &path))
}

/// What a snapshot's v2 store records.
#[derive(Debug, Default)]
pub(crate) struct V2Store {
    pub(crate) members: Members,
    pub(crate) cluster_version: Option<String>,
    /// Whether clients have keys in it.
    pub(crate) has_keys: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Store {
    root: Parent<TopLevel>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Parent<C> {
    children: Option<C>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TopLevel {
    #[serde(rename = "0")]
    cluster: Node,
    /// The keys may be nested more deeply than the parser allows, so they are skipped.
    #[serde(rename = "1")]
    keys: Parent<BTreeMap<String, IgnoredAny>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Node {
    value: String,
    children: Option<BTreeMap<String, Node>>,
}

impl Node {
    fn child(&self, name: &str) -> Option<&Node> {
        self.children.as_ref()?.get(name)
    }

    fn children_of(&self, name: &str) -> impl Iterator<Item = (&str, &Node)> {
        let children = self.child(name).and_then(|node| node.children.as_ref());
        children.into_iter().flatten().map(|(name, node)| (name.as_str(), node))
    }
}

/// The error describes an invalid store.
fn decode_store(json: &[u8]) -> Result<V2Store, String> {
    let Store { root } = serde_json::from_slice(json)
        .map_err(|error| format!("its data is no store of the v2 API: {error}"))?;
    let TopLevel { cluster, keys } = root.children.unwrap_or_default();
    Ok(V2Store {
        members: decode_members(&cluster)?,
        cluster_version: cluster.child("version").map(|node| node.value.clone()),
        has_keys: keys.children.is_some_and(|keys| !keys.is_empty()),
    })
}

fn decode_members(cluster: &Node) -> Result<Members, String> {
    let id = |name: &str| u64::from_str_radix(name, 16).map_err(|_| format!("it names a member \"{name}\""));
    let mut members = Members::default();
    for (name, node) in cluster.children_of("members") {
        let id = id(name)?;
        let value = |name| node.child(name).map(|node| node.value.as_str());
        let raft = value("raftAttributes").unwrap_or_default();
        let member: Member =
            serde_json::from_str(raft).map_err(|error| format!("its member {id:x} is garbled: {error}"))?;
        let attributes = value("attributes").and_then(decode_attributes).unwrap_or_default();
        let (name, client_urls) = attributes;
        members.known.insert(id, Member { id, name, client_urls, ..member });
    }
    for (name, _) in cluster.children_of("removed_members") {
        members.removed.insert(id(name)?);
    }
    Ok(members)
}

/// The members in a v2 store, and the ids of removed ones. `None` if the store is invalid.
pub fn decode_v2_store(json: &[u8]) -> Option<(Vec<Member>, Vec<u64>)> {
    let Members { known, removed } = decode_store(json).ok()?.members;
    Some((known.into_values().collect(), removed.into_iter().collect()))
}

/// Encodes a v2 store with only this membership, as etcd does. The version may be empty.
pub fn encode_v2_store(members: &[Member], removed: &[u64], version: &str) -> Vec<u8> {
    let member = |member: &Member| {
        let path = format!("/0/members/{:x}", member.id);
        let raft = match member.is_learner {
            true => json!({ "peerURLs": member.peer_urls, "isLearner": true }),
            false => json!({ "peerURLs": member.peer_urls }),
        };
        let attributes = json!({ "name": member.name, "clientURLs": member.client_urls });
        let children = json!({
            "attributes": file(&format!("{path}/attributes"), &attributes.to_string()),
            "raftAttributes": file(&format!("{path}/raftAttributes"), &raft.to_string()),
        });
        (format!("{:x}", member.id), directory(&path, children))
    };
    let members: serde_json::Map<String, Value> = members.iter().map(member).collect();
    let mut own = json!({ "members": directory("/0/members", members.into()) });
    if !version.is_empty() {
        own["version"] = file("/0/version", version);
    }
    if !removed.is_empty() {
        let files =
            removed.iter().map(|id| (format!("{id:x}"), file(&format!("/0/removed_members/{id:x}"), "")));
        own["removed_members"] = directory("/0/removed_members", files.collect());
    }
    let root = json!({ "0": directory("/0", own), "1": directory("/1", json!({})) });
    // etcd indexes the event list without checking its length.
    let events =
        json!({ "Events": vec![Value::Null; EVENTS], "Size": 0, "Front": 0, "Back": 0, "Capacity": EVENTS });
    let store = json!({
        "Root": directory("/", root),
        "WatcherHub": { "EventHistory": { "Queue": events, "StartIndex": 0, "LastIndex": 0 } },
        "CurrentIndex": 0,
        "Stats": {},
        "CurrentVersion": 2,
    });
    store.to_string().into_bytes()
}

const EVENTS: usize = 1000;

fn node(path: &str, value: &str, children: Value) -> Value {
    json!({
        "Path": path,
        "CreatedIndex": 0,
        "ModifiedIndex": 0,
        "ExpireTime": "0001-01-01T00:00:00Z",
        "Value": value,
        "Children": children,
    })
}

fn file(path: &str, value: &str) -> Value {
    node(path, value, Value::Null)
}

fn directory(path: &str, children: Value) -> Value {
    node(path, "", children)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn membership_round_trips() {
        let learner = Member {
            id: 0x8e9e,
            peer_urls: vec!["http://a:1".into()],
            is_learner: true,
            name: "a".into(),
            client_urls: vec!["http://a:2".into()],
        };
        let voter = Member {
            id: 1,
            is_learner: false,
            name: String::new(),
            client_urls: Vec::new(),
            ..learner.clone()
        };
        let store = encode_v2_store(&[learner.clone(), voter.clone()], &[0xab], "3.5.0");
        let found = decode_store(&store).expect("it was just written");
        assert_eq!((found.cluster_version.as_deref(), found.has_keys), (Some("3.5.0"), false));
        let expected = Some((vec![voter, learner], vec![0xab]));
        assert_eq!(decode_v2_store(&store), expected);
        assert!(decode_store(b"{}").is_err());

        let text = String::from_utf8(store).expect("JSON");
        let key = format!("{}null{}", r#"{"k":{"Children":"#.repeat(200), "}}".repeat(200));
        let with_key = text.replace(r#""1":{"Children":{}"#, &format!(r#""1":{{"Children":{key}"#));
        assert!(decode_store(with_key.as_bytes()).expect("keys are no error").has_keys);
        assert_eq!(decode_v2_store(with_key.as_bytes()), expected);
    }
}
