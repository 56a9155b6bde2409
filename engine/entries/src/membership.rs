//! The cluster's membership, and changes to it, one member at a time.

use bytes::{Buf, BufMut, Bytes};
use prost::Message;

use crate::error::Error;
use crate::witness::FORCED_REMOVAL;

/// The kind of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MembershipKind {
    /// Adds a voter or promotes a learner.
    AddVoter,
    /// Adds a learner, which receives the log but does not vote.
    AddLearner,
    /// Removes the member.
    Remove,
    /// Changes only the member's attributes, which are in the context.
    Update,
}

/// A membership change (etcd: `ConfChange`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipChange {
    /// Cluster-wide request ID; 0 if no caller waits.
    pub id: u64,
    /// The kind of change.
    pub kind: MembershipKind,
    /// The affected member. etcd commits changes of member 0, which have no effect.
    pub member_id: u64,
    /// Opaque to this crate (etcd: the member's attributes).
    pub context: Bytes,
}

/// The protobuf message `raftpb.ConfChange` as etcd encodes it, including fields that are zero.
#[derive(Message)]
pub struct ConfChange {
    #[prost(uint64, optional, tag = "1")]
    pub(crate) id: Option<u64>,
    /// 0 adds a voter or promotes a learner, 1 removes, 2 updates, 3 adds a learner.
    #[prost(int32, optional, tag = "2")]
    pub(crate) change_type: Option<i32>,
    #[prost(uint64, optional, tag = "3")]
    pub(crate) node_id: Option<u64>,
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub(crate) context: Option<Bytes>,
}

impl ConfChange {
    /// A change that has no other field.
    pub fn with_context(context: Bytes) -> ConfChange {
        ConfChange { context: Some(context), ..ConfChange::default() }
    }

    /// The context, which is empty if the field is missing.
    pub fn into_context(self) -> Bytes {
        self.context.unwrap_or_default()
    }

    pub(crate) fn read(data: &[u8]) -> Result<ConfChange, Error> {
        ConfChange::decode(data).map_err(|error| malformed_change(error.to_string()))
    }
}

fn malformed_change(why: impl Into<String>) -> Error {
    Error::Malformed { what: "membership entry", why: why.into() }
}

impl MembershipChange {
    /// Whether the data of a membership entry says that a forced member may lack committed entries.
    pub fn is_forced_removal(data: &[u8]) -> bool {
        Self::decode(data).is_ok_and(|change| change.context == FORCED_REMOVAL)
    }

    /// Encodes an entry's data, byte for byte as etcd does.
    pub fn encode(&self) -> Bytes {
        let number = match self.kind {
            MembershipKind::AddVoter => 0,
            MembershipKind::Remove => 1,
            MembershipKind::Update => 2,
            MembershipKind::AddLearner => 3,
        };
        let change = ConfChange {
            id: Some(self.id),
            change_type: Some(number),
            node_id: Some(self.member_id),
            context: (!self.context.is_empty()).then(|| self.context.clone()),
        };
        change.encode_to_vec().into()
    }

    /// Decodes an entry's data, written by Graven or etcd.
    pub fn decode(data: &[u8]) -> Result<MembershipChange, Error> {
        let ConfChange { id, change_type, node_id, context } = ConfChange::read(data)?;
        let kind = match change_type.unwrap_or_default() {
            0 => MembershipKind::AddVoter,
            1 => MembershipKind::Remove,
            2 => MembershipKind::Update,
            3 => MembershipKind::AddLearner,
            other => return Err(malformed_change(format!("type {other}"))),
        };
        let member_id = node_id.unwrap_or_default();
        let id = id.unwrap_or_default();
        let context = context.unwrap_or_default();
        Ok(MembershipChange { id, kind, member_id, context })
    }
}

/// The membership at one log position (etcd: `ConfState`). The state machine stores it as `version u8 = 1 | count u32 |
/// voters u64.. | count u32 | learners u64..`, little-endian, with IDs ascending.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// IDs of the voters.
    pub voters: Vec<u64>,
    /// IDs of the learners.
    pub learners: Vec<u64>,
}

const VERSION: u8 = 1;

impl Membership {
    /// Decodes the stored form. Empty input is the membership before the first change.
    pub fn decode(encoded: &[u8]) -> Result<Membership, Error> {
        let malformed = |why: &str| Error::Malformed { what: "stored membership", why: why.to_owned() };
        let mut rest = encoded;
        if rest.is_empty() {
            return Ok(Membership::default());
        }
        if rest.get_u8() != VERSION {
            return Err(malformed("unknown version"));
        }
        let voters = take_ids(&mut rest).ok_or_else(|| malformed("bad list of voters"))?;
        let learners = take_ids(&mut rest).ok_or_else(|| malformed("bad list of learners"))?;
        if !rest.is_empty() {
            return Err(malformed("bytes after the end"));
        }
        if learners.iter().any(|id| voters.contains(id)) {
            return Err(malformed("a learner that is a voter"));
        }
        Ok(Membership { voters, learners })
    }

    /// Encodes the stored form.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(9 + 8 * (self.voters.len() + self.learners.len()));
        out.put_u8(VERSION);
        for ids in [&self.voters, &self.learners] {
            out.put_u32_le(u32::try_from(ids.len()).expect("fewer than 2^32 members"));
            for id in ids {
                out.put_u64_le(*id);
            }
        }
        out
    }

    /// Voters and learners.
    pub fn members(&self) -> Vec<u64> {
        let mut ids: Vec<u64> = self.voters.iter().chain(&self.learners).copied().collect();
        ids.sort_unstable();
        ids
    }
}

/// Reads a count and that many IDs. `None` unless they are complete, ascending and not 0.
fn take_ids(rest: &mut &[u8]) -> Option<Vec<u64>> {
    let count = rest.try_get_u32_le().ok()? as usize;
    let bytes = count.checked_mul(size_of::<u64>())?;
    let mut list = rest.split_off(..bytes)?;
    let ids: Vec<u64> = (0..count).map(|_| list.get_u64_le()).collect();
    let is_valid = ids.is_sorted_by(|a, b| a < b) && !ids.contains(&0);
    is_valid.then_some(ids)
}

/// The membership after a change, as raft would compute it. A change of member 0, or one that leaves no voter, has no
/// effect.
pub fn after_change(before: Membership, change: &MembershipChange) -> Membership {
    let mut after = before.clone();
    let id = change.member_id;
    after.voters.retain(|voter| *voter != id);
    after.learners.retain(|learner| *learner != id);
    match change.kind {
        MembershipKind::AddVoter => after.voters.push(id),
        MembershipKind::AddLearner => after.learners.push(id),
        MembershipKind::Remove => {}
        MembershipKind::Update => return before,
    }
    after.voters.sort_unstable();
    after.learners.sort_unstable();
    if id == 0 || after.voters.is_empty() { before } else { after }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn membership_round_trips_and_is_validated() {
        let membership = Membership { voters: vec![3, 9], learners: vec![4] };
        let encoded = membership.encode();
        assert_eq!(Membership::decode(&encoded).unwrap(), membership);
        assert_eq!(membership.members(), [3, 4, 9]);
        assert_eq!(Membership::decode(&[]).unwrap(), Membership::default());
        for length in 1..encoded.len() {
            assert!(Membership::decode(&encoded[..length]).is_err(), "truncated to {length}");
        }
        for wrong in [
            Membership { voters: vec![3, 3], learners: vec![] },
            Membership { voters: vec![0], learners: vec![] },
            Membership { voters: vec![3], learners: vec![3] },
        ] {
            assert!(Membership::decode(&wrong.encode()).is_err(), "{wrong:?}");
        }
    }

    /// `member add --learner`, from the log of an etcd 3.5.1.
    #[test]
    fn a_change_is_written_as_etcd_writes_it() {
        let context = br#"{"id":15961258624516546780,"peerURLs":["http://127.0.0.1:1"],"isLearner":true}"#;
        let change = MembershipChange {
            id: 0x69f6a28bcf893f09,
            kind: MembershipKind::AddLearner,
            member_id: 15961258624516546780,
            context: Bytes::from_static(context),
        };
        let head =
            b"\x08\x89\xfe\xa4\xfc\xbc\xd1\xa8\xfbi\x10\x03\x18\xdc\xc1\xcb\x93\xf1\x84\xf2\xc0\xdd\x01\x22N";
        let data = change.encode();
        assert_eq!(data, [&head[..], context].concat());
        assert_eq!(MembershipChange::decode(&data).unwrap(), change);
        for wrong in [&b"\x10\x04\x18\x01"[..], b"\x10", b"nonsense"] {
            assert!(MembershipChange::decode(wrong).is_err(), "{wrong:?}");
        }
    }
}
