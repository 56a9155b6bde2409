//! Sends snapshots to peers, and installs the leader's.
//!
//! Installation takes four durable steps: create a marker with the snapshot's position, replace the state, restart the
//! log at that position, and remove the marker. Only then does the leader get a response. A crash before step two
//! changes nothing. After step two, the marker tells the next start that the state may be ahead of the log, and that
//! start completes the installation.

use mutants::fault;

use super::RaftCore;
use crate::error::Error;
use crate::membership::Membership;
use crate::node::ready::{Output, Persist};
use crate::node::validate::DropReason;
use crate::queue::peer_inbox::ReceivedSnapshot;
use crate::state_machine::{RejectReason, ReplicatedState, Snapshot};
use crate::storage::markers::Marker;

impl<S: ReplicatedState> RaftCore<S> {
    /// Installs a received snapshot if the node needs it.
    pub(super) fn handle_snapshot(&mut self, received: ReceivedSnapshot<S::Received>) -> Result<(), Error> {
        let ReceivedSnapshot { from, term, snapshot } = received;
        self.handle_ready()?;
        let has_space = self.blocked_output.is_none()
            && self.storage.await_space()?
            && self.markers.try_set(Marker::Installing(snapshot.at))?;
        let stepped = match Membership::decode(&snapshot.conf_state) {
            _ if !has_space => Err(DropReason::NoSpace),
            Ok(membership) => self.node.step_snapshot(from, term, snapshot.at, membership),
            Err(_) => Err(DropReason::Membership),
        };
        match stepped.map(|()| self.node.ready()) {
            Ok(Some(output)) if output.install.is_some() => return self.install(snapshot, output),
            Ok(Some(output)) => _ = self.handle_output(output)?,
            Ok(None) => {}
            Err(why) => self.record_dropped(from, why),
        }
        self.markers.end_installing()
    }

    fn install(&mut self, snapshot: Snapshot<S::Received>, mut output: Output) -> Result<(), Error> {
        let at = snapshot.at;
        assert!(output.install == Some(at) && output.persist.entries.is_empty(), "the snapshot came last");
        if let Some(leadership) = output.leadership.take() {
            self.on_leadership_change(leadership);
        }
        // This member cannot know whether the snapshot includes them.
        self.reject_in_flight(RejectReason::LeaderChanged);
        self.publish();
        self.state.install_snapshot(snapshot);
        if self.state.last_applied() != at {
            return Err(Error::NotInstalled { index: at.index });
        }
        self.storage.begin_anew(at, Vec::new(), self.node.hard_state())?;
        self.markers.end_installing()?;
        let applied = at;
        fault!(Mutant::OldIndexAfterSnapshot, let applied = self.applied);
        self.applied = applied;
        (self.dirty, self.members_changed) = (true, true);
        self.handle_output(Output { persist: Persist { can_wait: true, ..Persist::default() }, ..output })?;
        self.node.applied(at.index);
        Ok(())
    }

    /// All applied entries are published, so the snapshot is at least as new as raft assumes.
    pub(super) fn send_snapshots(&mut self) {
        for (to, term) in self.snapshots.drain(..) {
            if self.node.is_leader() && self.node.term() == term {
                self.transport.send_snapshot(to, term, self.state.take_snapshot());
            }
        }
    }
}
