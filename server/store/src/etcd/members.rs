//! The cluster's membership.
//!
//! Up to etcd 3.5 the database's copy can be stale, and the snapshot file and the log are authoritative. etcd 3.7 reads
//! only the database.

use std::collections::{BTreeMap, BTreeSet};

use api::graven::MemberRecord;
use bytes::Bytes;
use prost::Message as _;
use serde::{Deserialize, Deserializer, Serialize};

use crate::etcd::wire::ConfChange;

/// The default of etcd's `--max-learners`, and the fixed limit of etcd 3.5.
pub(crate) const DEFAULT_MAX_LEARNERS: usize = 1;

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

/// Converts Graven's record of a member to etcd's.
pub fn member_of(record: &MemberRecord) -> Member {
    let MemberRecord { id, name, peer_urls, client_urls, is_learner } = record.clone();
    Member { id, peer_urls, is_learner, name, client_urls }
}

/// The inverse of [`member_of`].
pub fn record_of(member: &Member) -> MemberRecord {
    let Member { id, peer_urls, is_learner, name, client_urls } = member.clone();
    MemberRecord { id, name, peer_urls, client_urls, is_learner }
}

/// A cluster's members, and the ids of removed ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    pub(crate) known: BTreeMap<u64, Member>,
    pub(crate) removed: BTreeSet<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Add {
        member: Member,
        /// The proposer's `--max-learners`, which only Graven writes into the entry.
        max_learners: Option<usize>,
    },
    Promote(u64),
    Remove(u64),
    /// New peer URLs.
    Update(Member),
    Attributes {
        id: u64,
        name: String,
        client_urls: Vec<String>,
    },
}

/// The JSON in a membership entry.
#[derive(Deserialize)]
struct Context {
    #[serde(flatten)]
    member: Member,
    #[serde(rename = "isPromote", default)]
    is_promote: bool,
    #[serde(rename = "maxLearners")]
    max_learners: Option<usize>,
}

impl Change {
    /// Decodes an entry's `raftpb.ConfChange`. The error describes an invalid one.
    pub(crate) fn decode(data: &Bytes) -> Result<Change, String> {
        let ConfChange { kind, node_id: id, context } =
            ConfChange::decode(data.clone()).map_err(|error| format!("is garbled: {error}"))?;
        if kind == 1 {
            return Ok(Change::Remove(id));
        }
        let Context { member, is_promote, max_learners } =
            serde_json::from_slice(&context.unwrap_or_default())
                .map_err(|error| format!("describes member {id:x} in an unknown format: {error}"))?;
        match kind {
            0 | 3 if is_promote => Ok(Change::Promote(id)),
            0 | 3 => Ok(Change::Add { member: Member { id, is_learner: kind == 3, ..member }, max_learners }),
            2 => Ok(Change::Update(Member { id, ..member })),
            other => Err(format!("changes the members by type {other}, which etcd does not write")),
        }
    }
}

impl Members {
    /// Starts from a stored membership.
    pub(crate) fn new(members: impl IntoIterator<Item = Member>, removed: &[u64]) -> Members {
        let known = members.into_iter().map(|member| (member.id, member)).collect();
        Members { known, removed: removed.iter().copied().collect() }
    }

    /// Applies an entry's `raftpb.ConfChange`. The error describes an invalid one.
    pub(crate) fn apply_entry(&mut self, data: &Bytes) -> Result<(), String> {
        Change::decode(data).map(|change| self.apply(&change, None))
    }

    /// The current members, sorted by id.
    pub(crate) fn current(&self) -> impl Iterator<Item = &Member> {
        self.known.values()
    }

    /// Whether the member was removed.
    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// Ignores changes that etcd rejects when it applies them.
    ///
    /// The log does not contain etcd's `--max-learners`. `ever_added` has the current and removed members of a database
    /// that has applied the change, which shows whether a learner was accepted. Without it the limit is etcd's default.
    pub(crate) fn apply(&mut self, change: &Change, ever_added: Option<&BTreeSet<u64>>) {
        match change {
            Change::Add { member, max_learners } => {
                let learners = self.known.values().filter(|known| known.is_learner).count();
                let is_within_limit = match (max_learners, ever_added) {
                    (Some(limit), _) => learners < *limit,
                    (None, Some(ids)) => ids.contains(&member.id),
                    (None, None) => learners < DEFAULT_MAX_LEARNERS,
                };
                let is_new = !self.known.contains_key(&member.id) && !self.removed.contains(&member.id);
                if is_new && !self.has_url_of(member) && (!member.is_learner || is_within_limit) {
                    self.known.insert(member.id, member.clone());
                }
            }
            Change::Promote(id) => _ = self.known.entry(*id).and_modify(|known| known.is_learner = false),
            // Graven rejects the removal of the last voter, and etcd does not survive it.
            Change::Remove(id) => {
                if !self.is_only_voter(*id) && self.known.remove(id).is_some() {
                    self.removed.insert(*id);
                }
            }
            Change::Update(member) => {
                if !self.has_url_of(member)
                    && let Some(known) = self.known.get_mut(&member.id)
                {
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

    /// Whether another member has one of the peer URLs of `member`.
    fn has_url_of(&self, member: &Member) -> bool {
        let others = self.known.values().filter(|other| other.id != member.id);
        others.flat_map(|other| &other.peer_urls).any(|url| member.peer_urls.contains(url))
    }

    /// There may be learners too.
    pub(crate) fn is_only_voter(&self, id: u64) -> bool {
        self.known.values().filter(|member| !member.is_learner).map(|member| member.id).eq([id])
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
        Change::decode(&ConfChange { kind, node_id: id, context }.encode_to_vec().into())
            .expect("as etcd has it")
    }

    #[test]
    fn applies_membership_changes() {
        let mut members = Members::default();
        members.apply(&change(0, 1, r#"{"id":1,"peerURLs":["http://a:1"],"name":"a"}"#), None);
        assert!(members.is_only_voter(1));
        members.apply(&change(3, 2, r#"{"id":2,"peerURLs":["http://b:1"],"isLearner":true}"#), None);
        assert!(members.known[&2].is_learner && members.is_only_voter(1));
        members.apply(&change(0, 2, r#"{"id":2,"peerURLs":null,"isPromote":true}"#), None);
        assert!(!members.known[&2].is_learner);
        assert_eq!(members.known[&2].peer_urls, ["http://b:1"]);
        members.apply(&change(2, 2, r#"{"id":2,"peerURLs":["http://c:1"]}"#), None);
        assert_eq!(members.known[&2].peer_urls, ["http://c:1"]);
        members.apply(&change(1, 2, ""), None);
        members.apply(&change(0, 2, r#"{"id":2,"peerURLs":["http://b:1"]}"#), None);
        assert!(!members.known.contains_key(&2), "a removed member cannot be added again");
    }

    fn at(host: &str, more: &str) -> String {
        format!(r#"{{"peerURLs":["http://{host}:1"]{more}}}"#)
    }

    /// Voter 1 and learner 2.
    fn two() -> Members {
        let mut members = Members::default();
        members.apply(&change(0, 1, &at("a", "")), None);
        members.apply(&change(3, 2, &at("b", "")), None);
        assert_eq!(members.known.len(), 2);
        members
    }

    #[test]
    fn a_rejected_change_has_no_effect() {
        for rejected in [
            change(0, 3, &at("a", "")),
            change(0, 2, &at("c", "")),
            change(3, 3, &at("c", "")),
            change(0, 3, r#"{"id":3,"peerURLs":null,"isPromote":true}"#),
            change(2, 2, &at("a", "")),
            change(2, 0, &at("c", "")),
            change(1, 0, ""),
            change(1, 3, ""),
            change(1, 1, ""),
        ] {
            let mut members = two();
            members.apply(&rejected, None);
            assert_eq!(members, two(), "{rejected:?}");
        }
    }

    #[test]
    fn the_entry_or_the_database_decides_on_a_learner() {
        let is_added = |more: &str, ever_added: Option<&BTreeSet<u64>>| {
            let mut members = two();
            members.apply(&change(3, 3, &at("c", more)), ever_added);
            members.known.contains_key(&3)
        };
        assert!(is_added("", Some(&[1, 2, 3].into())) && !is_added("", Some(&[1, 2].into())));
        assert!(is_added(r#","maxLearners":2"#, None) && !is_added(r#","maxLearners":1"#, None));
    }
}
