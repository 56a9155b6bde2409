//! Leader transfer: on request, or because the leader is low on disk space. `node/leader.rs` picks the transferee.

use super::RaftCore;
use crate::state_machine::ReplicatedState;

impl<S: ReplicatedState> RaftCore<S> {
    /// Does nothing if this member has lost the leadership since the request, as it can while its disk hangs. Raft would
    /// forward the request to the new leader.
    pub(super) fn transfer_leader(&mut self, to: u64) {
        if self.node.is_leader() {
            self.node.transfer_leader(to);
        }
    }

    /// A leader that cannot append blocks the whole cluster; a follower blocks only itself.
    pub(super) fn transfer_if_low_on_space(&mut self) {
        if self.queue.is_low_on_space()
            && self.tick >= self.next_transfer_tick
            && let Some(successor) = self.node.successor()
        {
            tracing::warn!(to = format_args!("{successor:x}"), "transferring leadership: the log is full");
            self.next_transfer_tick = self.tick + self.minute_ticks;
            self.node.transfer_leader(successor);
        }
    }
}
