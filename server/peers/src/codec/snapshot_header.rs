//! `MsgSnap`: what stands before the database in the body of a snapshot.

use std::ops::Range;

use bytes::Bytes;
use prost::Message;
use replication::{Membership, Position};

use super::Malformed;

const KIND: u64 = 7;

/// Who sends which state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotHead {
    /// The leader.
    pub from: u64,
    /// The receiver.
    pub to: u64,
    /// The leader's term.
    pub term: u64,
    /// The last entry whose effect the state has.
    pub at: Position,
    /// Who votes there, and who learns.
    pub membership: Membership,
    /// etcd's v2 store as JSON, from which versions before 3.7 take the members.
    pub data: Bytes,
    /// The bytes of the database that have its history, in order; empty if that is not known. Travels in a header.
    pub history: Range<u64>,
}

impl SnapshotHead {
    /// As `raftpb.Message`.
    pub fn encode(&self) -> Vec<u8> {
        let Membership { voters, learners } = self.membership.clone();
        let members = Some(ConfState { voters, learners, auto_leave: Some(false), ..ConfState::default() });
        let metadata = Metadata { members, index: self.at.index, term: self.at.term }.encode_to_vec().into();
        let snapshot = Some(Snapshot { data: self.data.clone(), metadata });
        Envelope { kind: KIND, to: self.to, from: self.from, term: self.term, snapshot }.encode_to_vec()
    }

    /// Refuses what no leader sends.
    pub fn decode(bytes: Bytes) -> Result<SnapshotHead, Malformed> {
        let Envelope { kind, to, from, term, snapshot } =
            Envelope::decode(bytes).map_err(|_| Malformed::Garbled)?;
        if kind != KIND {
            return Err(Malformed::MessageKind(kind));
        }
        let Snapshot { data, metadata } = snapshot.unwrap_or_default();
        super::within(metadata.len() as u64, METADATA_BYTES_MAX)?;
        let metadata = Metadata::decode(metadata).map_err(|_| Malformed::Garbled)?;
        let at = Position { index: metadata.index, term: metadata.term };
        if at.index == 0 || at.term == 0 || at.term > term {
            return Err(Malformed::Contradiction("a snapshot at a place that its sender's log can't have"));
        }
        let membership = metadata.members.and_then(ConfState::membership);
        let membership =
            membership.ok_or(Malformed::Contradiction("a snapshot with an impossible membership"))?;
        Ok(SnapshotHead { from, to, term, at, membership, data, history: 0..0 })
    }
}

#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(uint64, tag = "1")]
    kind: u64,
    #[prost(uint64, tag = "2")]
    to: u64,
    #[prost(uint64, tag = "3")]
    from: u64,
    #[prost(uint64, tag = "4")]
    term: u64,
    #[prost(message, optional, tag = "9")]
    snapshot: Option<Snapshot>,
}

/// Room for thousands of members.
const METADATA_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, PartialEq, Message)]
struct Snapshot {
    #[prost(bytes = "bytes", tag = "1")]
    data: Bytes,
    /// Measured before it is decoded.
    #[prost(bytes = "bytes", tag = "2")]
    metadata: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(message, optional, tag = "1")]
    members: Option<ConfState>,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ConfState {
    #[prost(uint64, repeated, packed = "false", tag = "1")]
    voters: Vec<u64>,
    #[prost(uint64, repeated, packed = "false", tag = "2")]
    learners: Vec<u64>,
    #[prost(uint64, repeated, packed = "false", tag = "3")]
    voters_outgoing: Vec<u64>,
    #[prost(bool, optional, tag = "5")]
    auto_leave: Option<bool>,
}

impl ConfState {
    fn membership(self) -> Option<Membership> {
        let mut membership = Membership { voters: self.voters, learners: self.learners };
        membership.voters.sort_unstable();
        membership.learners.sort_unstable();
        let all = membership.members();
        let distinct = all.is_sorted_by(|a, b| a < b) && !all.contains(&0);
        (distinct && !membership.voters.is_empty() && self.voters_outgoing.is_empty()).then_some(membership)
    }
}
