//! Changes that are applied only when a commit index that includes them is durable, which costs one more write.
//!
//! The commit index is usually synced late. A member remembers it after a kill (`known_commit.rs`), but after a power
//! cut it may not know that its last entries are committed. That is not acceptable for two kinds of changes:
//!
//! - A change of users or permissions. A replica serves clients without a leader, and so does a member that waits for
//!   its peer. Neither may forget a change that it has enforced.
//! - A write that a leader has committed alone. A restored witness can elect the peer, and only the commit index then
//!   protects the only copy (`divergence.rs`). It is not enough that the member remembers being alone: it may have
//!   sent its return just before the crash, and then its last entries are uncommitted and may be replaced.

use std::collections::VecDeque;

use base::mutants::fault;
use entries::{Entry, Inspect, ReplicatedState};

use super::RaftCore;
use crate::node::Node;
use crate::node::ready::Output;

/// The committed changes whose commit index is not durable yet, in order.
#[derive(Default)]
pub(super) struct HeldChanges(VecDeque<HeldChange>);

struct HeldChange {
    index: u64,
    /// The output that writes the commit index.
    output: u64,
}

impl HeldChanges {
    /// The index before the first held change.
    pub(super) fn last_applicable(&self) -> u64 {
        self.0.front().map_or(u64::MAX, |change| change.index - 1)
    }

    pub(super) fn release(&mut self, durable_output: u64) {
        while self.0.pop_front_if(|change| change.output <= durable_output).is_some() {}
    }
}

/// Whether the entry must wait for its commit index. The only voter commits its whole log before it serves clients.
/// An entry that was committed before the start needs no write, for which a full disk may have no space.
pub(super) fn is_held(node: &Node, inspect: &dyn Inspect, entry: &Entry) -> bool {
    fault!(AdmissionFault::ForgetsPermissions, return false);
    fault!(
        AdmissionFault::VoterForgetsPermissions,
        if node.membership().learners.is_empty() {
            return false;
        }
    );
    let may_be_forgotten = entry.index > node.initial_commit() && !node.is_sole_voter();
    may_be_forgotten
        && entry.is_request()
        && (node.may_have_only_copy(entry.index) || inspect.changes_permissions(&entry.data))
}

impl<S: ReplicatedState> RaftCore<S> {
    /// If the output commits such a change, makes it write the commit index, and holds the change until then.
    pub(super) fn hold_changes(&mut self, output: &mut Output) {
        let inspect = self.state.inspect();
        let Some(first) = output.committed.iter().find(|entry| is_held(&self.node, inspect, entry)) else {
            return;
        };
        self.apply.held.0.push_back(HeldChange { index: first.index, output: output.number });
        output.persist.hard_state.get_or_insert(self.node.hard_state());
        output.persist.can_wait = false;
    }
}

#[cfg(test)]
mod tests {
    use entries::{EntryKind, HardState, Membership, Position};

    use super::*;
    use crate::node::{InitialState, NodeConfig};

    struct OnlyPermissions;

    impl Inspect for OnlyPermissions {
        fn request_id(&self, _proposal: &[u8]) -> Option<u64> {
            Some(1)
        }

        fn changes_permissions(&self, _proposal: &[u8]) -> bool {
            true
        }
    }

    #[test]
    fn a_change_that_was_committed_before_the_start_needs_no_write() {
        let config = NodeConfig {
            id: 1,
            election_ticks: 10,
            seed: 1,
            uncommitted_bytes: u64::MAX,
            committed_bytes: u64::MAX,
        };
        let start = Position { index: 3, term: 1 };
        let changes =
            [4, 5].map(|index| Entry { index, term: 1, kind: EntryKind::Proposal, data: "x".into() });
        let state = InitialState {
            before: start,
            entries: changes.to_vec(),
            hard_state: HardState { term: 1, vote: 0, commit: 4 },
            applied: start,
            membership: Membership { voters: vec![1, 2, 3], ..Membership::default() },
        };
        let node = Node::new(&config, state).unwrap();
        assert_eq!(changes.map(|change| is_held(&node, &OnlyPermissions, &change)), [false, true]);
    }
}
