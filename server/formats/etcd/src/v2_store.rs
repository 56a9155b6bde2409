//! The v2 store, which snapshots contain as JSON. Current clusters have no v2 keys, but up to version 3.6 a member
//! reads the membership from it.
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
use serde_json::{Value, json};

use crate::members::{Member, Members, decode_attributes};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Store {
    root: Node,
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

    fn children(&self, path: [&str; 2]) -> impl Iterator<Item = (&str, &Node)> {
        let found = path.iter().try_fold(self, |node, name| node.child(name));
        let children = found.and_then(|node| node.children.as_ref());
        children.into_iter().flatten().map(|(name, node)| (name.as_str(), node))
    }
}

/// The membership in a snapshot's v2 store. The error describes an invalid store.
pub(crate) fn decode_members(json: &[u8]) -> Result<Members, String> {
    let Store { root } = serde_json::from_slice(json)
        .map_err(|error| format!("its data is no store of the v2 API: {error}"))?;
    if root.child("1").and_then(|keys| keys.children.as_ref()).is_some_and(|keys| !keys.is_empty()) {
        return Err("it has keys of the v2 API, which can't be taken over".into());
    }
    let id = |name: &str| u64::from_str_radix(name, 16).map_err(|_| format!("it names a member \"{name}\""));
    let mut members = Members::default();
    for (name, node) in root.children(["0", "members"]) {
        let id = id(name)?;
        let value = |name| node.child(name).map(|node| node.value.as_str());
        let raft = value("raftAttributes").unwrap_or_default();
        let member: Member =
            serde_json::from_str(raft).map_err(|error| format!("its member {id:x} is garbled: {error}"))?;
        let attributes = value("attributes").and_then(decode_attributes).unwrap_or_default();
        let (name, client_urls) = attributes;
        members.known.insert(id, Member { id, name, client_urls, ..member });
    }
    for (name, _) in root.children(["0", "removed_members"]) {
        members.removed.insert(id(name)?);
    }
    Ok(members)
}

/// The members in a v2 store, and the ids of removed ones. `None` if the store is invalid.
pub fn decode_v2_store(json: &[u8]) -> Option<(Vec<Member>, Vec<u64>)> {
    let Members { known, removed } = decode_members(json).ok()?;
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
        let members = decode_members(&store).expect("it was just written");
        assert_eq!(members.known.into_values().collect::<Vec<_>>(), [voter, learner]);
        assert_eq!(members.removed, [0xab].into());
        let text = String::from_utf8(store).expect("JSON");
        let with_key = text.replace(r#""1":{"Children":{}"#, r#""1":{"Children":{"k":{}}"#);
        assert_ne!(with_key, text);
        assert!(decode_members(with_key.as_bytes()).unwrap_err().contains("keys of the v2 API"));
        assert!(decode_members(b"{}").is_err());
    }
}
