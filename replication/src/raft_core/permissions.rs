//! A member never forgets a change of users or permissions that it has enforced.
//!
//! The commit index is usually written late, so a member that restarts without a leader lacks the last entries that it
//! had applied. A replica serves clients in that state, and so does a member that waits for its peer. Therefore such a
//! change is applied only when a commit index that includes it is durable. That costs one more write for each change.

use std::collections::VecDeque;

use entries::{Entry, Inspect, ReplicatedState};
use mutants::fault;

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
pub(super) fn is_held(node: &Node, inspect: &dyn Inspect, entry: &Entry) -> bool {
    fault!(AdmissionFault::ForgetsPermissions, return false);
    fault!(
        AdmissionFault::VoterForgetsPermissions,
        if node.membership().learners.is_empty() {
            return false;
        }
    );
    entry.is_request() && inspect.changes_permissions(&entry.data) && !node.is_sole_voter()
}

impl<S: ReplicatedState> RaftCore<S> {
    /// If the output commits such a change, makes it write the commit index, and holds the change until then.
    pub(super) fn hold_permission_changes(&mut self, output: &mut Output) {
        let inspect = self.state.inspect();
        let Some(first) = output.committed.iter().find(|entry| is_held(&self.node, inspect, entry)) else {
            return;
        };
        self.apply.held.0.push_back(HeldChange { index: first.index, output: output.number });
        output.persist.hard_state.get_or_insert(self.node.hard_state());
        output.persist.can_wait = false;
    }
}
