//! The v2 store, which snapshots contain as JSON. Up to version 3.6 a member reads the membership from it. Its keys are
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

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use crate::etcd::members::{Member, Members, decode_attributes};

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
pub(crate) fn decode(json: &[u8]) -> Result<V2Store, String> {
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
    let Members { known, removed } = decode(json).ok()?.members;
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
        let found = decode(&store).expect("it was just written");
        assert_eq!((found.cluster_version.as_deref(), found.has_keys), (Some("3.5.0"), false));
        let expected = Some((vec![voter, learner], vec![0xab]));
        assert_eq!(decode_v2_store(&store), expected);
        assert!(decode(b"{}").is_err());

        let text = String::from_utf8(store).expect("JSON");
        let key = format!("{}null{}", r#"{"k":{"Children":"#.repeat(200), "}}".repeat(200));
        let with_key = text.replace(r#""1":{"Children":{}"#, &format!(r#""1":{{"Children":{key}"#));
        assert!(decode(with_key.as_bytes()).expect("keys are no error").has_keys);
        assert_eq!(decode_v2_store(with_key.as_bytes()), expected);
    }
}
