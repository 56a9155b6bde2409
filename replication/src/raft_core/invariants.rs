//! What must hold at the end of every step.

use super::RaftCore;
use crate::queue::Inputs;
use crate::state_machine::ReplicatedState;

impl<S: ReplicatedState> RaftCore<S> {
    /// An `assert!` here checks only the core's own bookkeeping, which no message and no file can contradict. A relation
    /// that involves raft's state depends on both, so it is a `debug_assert!`.
    pub(super) fn assert_invariants(&self, inputs: &Inputs<S::Ticket>) {
        let RaftCore { node, apply, .. } = self;
        let is_applying = self.state.is_borrowed();

        // The step has left nothing half done.
        assert!(!self.is_finished, "a member that has finished does not step");
        assert!(inputs.is_empty(), "a step takes all inputs");
        assert!(self.staged.is_empty() && !node.has_staged(), "a step proposes all that it stages");
        assert!(self.outgoing.is_empty(), "a step sends its messages");
        debug_assert_eq!(self.leadership, node.leadership(), "a step reports a new leader");

        // The apply stage.
        assert!(is_applying || apply.publishing.is_none(), "only a running batch publishes");
        assert!(is_applying || !apply.is_running_short, "only a running batch holds proposals");
        assert!(apply.len() > 0 || apply.bytes == 0, "an empty apply queue has no bytes");
        debug_assert!(is_applying || !self.members_changed, "the transport knows the published members");
        debug_assert!(
            is_applying || apply.needs_publish || self.applied == apply.started,
            "applied entries are published, or will be"
        );

        // The log stage.
        debug_assert!(self.storage.agrees_with_wal(), "the storage and the log count the same writes");
        debug_assert!(
            self.after_write.front().is_none_or(|(output, _)| *output > self.storage.durable_output()),
            "a message waits only for a write that is not durable"
        );

        // The indexes. Only early apply passes the commit index.
        let last_queued = apply.next_index() - 1;
        debug_assert!(self.applied.index <= apply.started.index, "only applied entries are published");
        debug_assert!(self.applied.index <= node.commit(), "only committed entries are published");
        debug_assert!(last_queued <= node.commit() || node.is_only_member(), "only one member applies early");
        debug_assert!(last_queued <= node.last_index(), "the apply stage gets entries of the log");
        debug_assert!(node.commit() <= node.last_index(), "the log has the committed entries");
        debug_assert!(node.durable_index() <= node.last_index(), "the log has the durable entries");

        debug_assert!(
            !self.local_reads.permitted() || (node.is_leader() && node.is_only_member()),
            "only the leader of a single-member cluster reads without ReadIndex"
        );
    }
}
