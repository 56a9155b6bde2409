//! Passes the node's requests to the witness on to the transport, and publishes its view of the witness.

use super::RaftCore;
use crate::node::witness::WitnessInputs;
use crate::state_machine::ReplicatedState;
use crate::witness::is_witness;

impl<S: ReplicatedState> RaftCore<S> {
    /// Runs after the outputs of each step.
    pub(super) fn ask_witness(&mut self) {
        if !self.node.has_witness() {
            return;
        }
        let inputs = WitnessInputs {
            is_stopping: self.is_stopping || self.will_stop || self.is_removed,
            is_disk_stalled: self.storage.is_blocked() || self.storage.stalled_ticks() > self.election_ticks,
            is_peer_disk_full: self.quorum_space.has_full_followers(),
        };
        if let Some(request) = self.node.next_witness_request(inputs) {
            self.transport.ask_witness(request);
        }
    }

    pub(super) fn publish_witness_status(&mut self) {
        if !self.node.has_witness() && self.witness_status.witness == 0 {
            return;
        }
        let status = self.node.witness_status();
        if status != self.witness_status {
            self.witness_status = status;
            *self.status.witness_cell() = status;
        }
    }

    pub(super) fn report_members(&mut self) {
        let mut members = self.node.membership().members();
        members.retain(|id| !is_witness(*id));
        self.transport.members(&members);
    }
}
