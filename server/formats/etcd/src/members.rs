//! The cluster's membership.
//!
//! The database records it too, but in old versions of etcd that copy can be stale. The snapshot and the log are
//! authoritative.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize};

use crate::wire::ConfChange;

/// A member as etcd describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    /// Its id.
    pub id: u64,
    /// Its peer URLs.
    #[serde(rename = "peerURLs", deserialize_with = "maybe_null")]
    pub peer_urls: Vec<String>,
    /// Whether it is a learner.
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    pub is_learner: bool,
    /// Empty before it has started for the first time.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Its client URLs.
    #[serde(rename = "clientURLs", skip_serializing_if = "Vec::is_empty", deserialize_with = "maybe_null")]
    pub client_urls: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    pub(crate) known: BTreeMap<u64, Member>,
    pub(crate) removed: BTreeSet<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// A new member, or the promotion of a learner.
    Add(Member),
    Remove(u64),
    /// New peer URLs.
    Update(Member),
    Attributes {
        id: u64,
        name: String,
        client_urls: Vec<String>,
    },
}

impl Change {
    pub(crate) fn of(change: &ConfChange) -> Result<Change, String> {
        let id = change.node_id.unwrap_or_default();
        let kind = change.kind.unwrap_or_default();
        if kind == 1 {
            return Ok(Change::Remove(id));
        }
        let context = change.context.as_deref().unwrap_or_default();
        let member: Member = serde_json::from_slice(context)
            .map_err(|error| format!("describes member {id:x} in an unknown format: {error}"))?;
        match kind {
            0 | 3 => Ok(Change::Add(Member { id, is_learner: kind == 3, ..member })),
            2 => Ok(Change::Update(Member { id, ..member })),
            other => Err(format!("changes the members by type {other}, which etcd does not write")),
        }
    }
}

impl Members {
    /// Ignores changes that etcd would reject.
    pub(crate) fn apply(&mut self, change: &Change) {
        match change {
            Change::Add(member) if self.removed.contains(&member.id) => {}
            Change::Add(member) => match self.known.get_mut(&member.id) {
                Some(known) => known.is_learner &= member.is_learner,
                None => _ = self.known.insert(member.id, member.clone()),
            },
            Change::Remove(id) => {
                self.known.remove(id);
                self.removed.insert(*id);
            }
            Change::Update(member) => {
                if let Some(known) = self.known.get_mut(&member.id) {
                    known.peer_urls.clone_from(&member.peer_urls);
                }
            }
            Change::Attributes { id, name, client_urls } => {
                if let Some(known) = self.known.get_mut(id) {
                    known.name.clone_from(name);
                    known.client_urls.clone_from(client_urls);
                }
            }
        }
    }

    pub(crate) fn is_only_voter(&self, id: u64) -> bool {
        self.known.len() == 1 && self.known.get(&id).is_some_and(|member| !member.is_learner)
    }
}

/// Go encodes a nil slice as `null`.
fn maybe_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Decodes the name and client URLs from etcd's JSON.
pub(crate) fn decode_attributes(json: &str) -> Option<(String, Vec<String>)> {
    let Member { name, client_urls, .. } = serde_json::from_str(json).ok()?;
    Some((name, client_urls))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(kind: i32, id: u64, context: &str) -> Change {
        let context = Some(context.to_owned().into());
        Change::of(&ConfChange { kind: Some(kind), node_id: Some(id), context }).expect("as etcd has it")
    }

    #[test]
    fn applies_membership_changes() {
        let mut members = Members::default();
        members.apply(&change(0, 1, r#"{"id":1,"peerURLs":["http://a:1"],"name":"a"}"#));
        assert!(members.is_only_voter(1));
        members.apply(&change(3, 2, r#"{"id":2,"peerURLs":["http://b:1"],"isLearner":true}"#));
        assert!(members.known[&2].is_learner && !members.is_only_voter(1));
        members.apply(&change(0, 2, r#"{"id":2,"peerURLs":null,"isPromote":true}"#));
        assert!(!members.known[&2].is_learner);
        assert_eq!(members.known[&2].peer_urls, ["http://b:1"]);
        members.apply(&change(2, 2, r#"{"id":2,"peerURLs":["http://c:1"]}"#));
        assert_eq!(members.known[&2].peer_urls, ["http://c:1"]);
        members.apply(&change(1, 2, ""));
        members.apply(&change(0, 2, r#"{"id":2,"peerURLs":["http://b:1"]}"#));
        assert!(members.is_only_voter(1), "a removed member cannot be added again");
    }
}
