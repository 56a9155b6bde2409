//! What must hold at the end of every step, and before a batch is applied.

use entries::{Error, ReplicatedState};

use super::RaftCore;
use crate::queue::Inputs;

impl<S: ReplicatedState> RaftCore<S> {
    /// The rules without which a client could see a write that is lost later. Only early apply passes the commit index.
    pub(super) fn check_apply(&self) -> Result<(), Error> {
        let RaftCore { node, apply, .. } = self;
        let published = apply.publishing.unwrap_or(apply.published).index;
        let last_queued = apply.next_index() - 1;
        require(published <= apply.started.index, "only applied entries are published")?;
        require(published <= node.commit(), "only committed entries are published")?;
        require(last_queued <= node.commit() || node.is_only_member(), "only a sole member applies early")?;
        require(last_queued <= node.last_index(), "the apply stage gets entries of the log")
    }

    /// An error halts the member, in every build.
    pub(super) fn check_safety(&self) -> Result<(), Error> {
        let node = &self.node;
        self.check_apply()?;
        require(node.commit() <= node.last_index(), "the log has the committed entries")?;
        require(node.durable_index() <= node.last_index(), "the log has the durable entries")?;
        require(self.storage.agrees_with_wal(), "the storage and the log count the same writes")?;
        let are_reads_current = !self.local_reads.permitted() || (node.is_leader() && node.is_only_member());
        require(are_reads_current, "only a sole member that leads reads without ReadIndex")
    }

    /// The core's own bookkeeping. A broken `debug_assert!` would only delay requests.
    pub(super) fn assert_invariants(&self, inputs: &Inputs<S::Ticket>) {
        let RaftCore { node, apply, .. } = self;
        let is_applying = self.state.is_borrowed();

        // The step has left nothing half done.
        assert!(!self.shutdown.is_finished, "a member that has finished does not step");
        assert!(inputs.is_empty(), "a step takes all inputs");
        assert!(!node.has_staged(), "a step proposes all that it stages");
        assert!(self.outgoing.messages.is_empty(), "a step sends its messages");
        debug_assert_eq!(self.leader.current, node.leadership(), "a step reports a new leader");

        // The apply stage.
        assert!(is_applying || apply.publishing.is_none(), "only a running batch publishes");
        assert!(is_applying || !apply.is_running_short, "only a running batch holds proposals");
        assert!(apply.len() > 0 || apply.bytes == 0, "an empty apply queue has no bytes");
        debug_assert!(is_applying || !apply.members_changed, "the transport knows the published members");
        debug_assert!(
            is_applying || apply.needs_publish || apply.published == apply.started,
            "applied entries are published, or will be"
        );

        // The log stage.
        let next_output = self.outgoing.after_write.front().map_or(u64::MAX, |(output, _)| *output);
        debug_assert!(next_output > self.storage.durable_output(), "no message waits for a durable write");
    }
}

fn require(holds: bool, rule: &'static str) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(Error::SafetyViolation { rule }) }
}
