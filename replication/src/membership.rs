//! Converts the membership and its changes to and from the types of raft-rs.

use entries::{Membership, MembershipChange, MembershipKind};
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};

pub(crate) fn from_conf_state(conf_state: &ConfState) -> Membership {
    assert!(
        conf_state.voters_outgoing.is_empty() && conf_state.learners_next.is_empty(),
        "only single changes are ever proposed"
    );
    let mut membership =
        Membership { voters: conf_state.voters.clone(), learners: conf_state.learners.clone() };
    membership.voters.sort_unstable();
    membership.learners.sort_unstable();
    membership
}

pub(crate) fn to_conf_state(membership: &Membership) -> ConfState {
    ConfState {
        voters: membership.voters.clone(),
        learners: membership.learners.clone(),
        ..ConfState::default()
    }
}

/// Converts a change for raft. An update does not concern raft, and no member has the ID 0.
pub(crate) fn to_raft_change(change: &MembershipChange) -> Option<ConfChangeV2> {
    if change.member_id == 0 {
        return None;
    }
    let change_type = match change.kind {
        MembershipKind::AddVoter => ConfChangeType::AddNode,
        MembershipKind::AddLearner => ConfChangeType::AddLearnerNode,
        MembershipKind::Remove => ConfChangeType::RemoveNode,
        MembershipKind::Update => return None,
    };
    let single = ConfChangeSingle { change_type, node_id: change.member_id, ..ConfChangeSingle::default() };
    Some(ConfChangeV2 { changes: vec![single].into(), ..ConfChangeV2::default() })
}

#[cfg(test)]
mod tests {
    use entries::after_change;

    use super::*;
    use crate::node::{InitialState, Node, NodeConfig};

    #[test]
    fn changes_have_the_same_effect_as_in_raft() {
        use MembershipKind::{AddLearner, AddVoter, Remove, Update};
        let config = NodeConfig {
            id: 1,
            election_ticks: 10,
            seed: 1,
            uncommitted_bytes: 1 << 20,
            committed_bytes: 1 << 20,
        };
        let memberships = [(vec![], vec![]), (vec![1], vec![]), (vec![2], vec![1]), (vec![1, 3], vec![2])];
        for (voters, learners) in memberships {
            let membership = Membership { voters, learners };
            for (kind, member_id) in [AddVoter, AddLearner, Remove, Update]
                .into_iter()
                .flat_map(|kind| (0..5).map(move |id| (kind, id)))
            {
                let change = MembershipChange { id: 0, kind, member_id, context: Default::default() };
                let state = InitialState { membership: membership.clone(), ..InitialState::default() };
                let expected = Node::new(&config, state).unwrap().apply_membership(&change).clone();
                assert_eq!(after_change(membership.clone(), &change), expected, "{membership:?} {change:?}");
            }
        }
    }

    /// `member remove 0` and `member update 0`. A missing ID is 0 too.
    #[test]
    fn a_change_of_member_0_is_read_and_does_not_reach_raft() {
        for data in [&b"\x08\x07\x10\x01\x18\x00"[..], b"\x08\x07\x10\x02\x18\x00\x22\x02{}", b"\x10\x01"] {
            let change = MembershipChange::decode(data).unwrap();
            assert_eq!((change.member_id, to_raft_change(&change)), (0, None));
        }
    }
}
