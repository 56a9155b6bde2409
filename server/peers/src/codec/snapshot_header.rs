//! `MsgSnap`: the header before the database in a snapshot's body.

use std::ops::Range;

use bytes::Bytes;
use prost::Message;
use replication::{Membership, Position};

use super::DecodeError;

const KIND: u64 = 7;

/// A snapshot's sender, receiver and metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotHeader {
    /// The leader.
    pub from: u64,
    /// The receiver.
    pub to: u64,
    /// The leader's term.
    pub term: u64,
    /// The last entry that the snapshot includes.
    pub at: Position,
    /// The voters and learners at that entry.
    pub membership: Membership,
    /// etcd's v2 store as JSON. Versions before 3.7 read the members from it.
    pub data: Bytes,
    /// The byte range of the database that holds its history in order; empty if unknown. Sent in an HTTP header.
    pub history: Range<u64>,
}

impl SnapshotHeader {
    /// Encodes a `raftpb.Message`.
    pub fn encode(&self) -> Vec<u8> {
        let Membership { voters, learners } = self.membership.clone();
        let members = Some(ConfState { voters, learners, auto_leave: Some(false), ..ConfState::default() });
        let metadata = Metadata { members, index: self.at.index, term: self.at.term }.encode_to_vec().into();
        let snapshot = Some(Snapshot { data: self.data.clone(), metadata });
        Envelope { kind: KIND, to: self.to, from: self.from, term: self.term, snapshot }.encode_to_vec()
    }

    /// Decodes a header, and rejects one that no leader would send.
    pub fn decode(bytes: Bytes) -> Result<SnapshotHeader, DecodeError> {
        let Envelope { kind, to, from, term, snapshot } =
            Envelope::decode(bytes).map_err(|_| DecodeError::Garbled)?;
        if kind != KIND {
            return Err(DecodeError::MessageKind(kind));
        }
        let Snapshot { data, metadata } = snapshot.unwrap_or_default();
        super::check_size(metadata.len() as u64, MAX_METADATA_BYTES)?;
        let metadata = Metadata::decode(metadata).map_err(|_| DecodeError::Garbled)?;
        let at = Position { index: metadata.index, term: metadata.term };
        if at.index == 0 || at.term == 0 || at.term > term {
            return Err(DecodeError::Contradiction("a snapshot with an impossible index or term"));
        }
        let membership = metadata.members.and_then(ConfState::membership);
        let membership =
            membership.ok_or(DecodeError::Contradiction("a snapshot with an impossible membership"))?;
        Ok(SnapshotHeader { from, to, term, at, membership, data, history: 0..0 })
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

/// Enough for thousands of members.
const MAX_METADATA_BYTES: usize = 64 << 10;

#[derive(Clone, PartialEq, Message)]
struct Snapshot {
    #[prost(bytes = "bytes", tag = "1")]
    data: Bytes,
    /// Its size is checked before it is decoded.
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
