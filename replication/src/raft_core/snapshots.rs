//! Sends snapshots to peers, and installs the leader's.
//!
//! Installation takes four durable steps: create a marker with the snapshot's position, replace the state, restart the
//! log at that position, and remove the marker. Only then does the leader get a response. A crash before step two
//! changes nothing. After step two, the marker tells the next start that the state may be ahead of the log, and that
//! start completes the installation.
//!
//! If the log does not have the leader's term yet, a second marker has the snapshot's index with that term. With only
//! the term of its last entry, the member would take a deposed leader for the current one, and that leader's
//! uncommitted entries for another history.
//!
//! These steps run under raft's lock. The member is silent meanwhile, but it is too far behind to be part of a quorum.

use base::mutants::fault;
use entries::{Error, MarkerFile, Membership, Position, RejectReason, ReplicatedState, Snapshot};

use super::RaftCore;
use crate::node::ready::{Output, Persist};
use crate::node::validate::DropReason;
use crate::queue::peer_inbox::ReceivedSnapshot;
use crate::storage::job::NewLog;

impl<S: ReplicatedState> RaftCore<S> {
    /// Whether a snapshot waits, and the log and the apply stage have finished everything before it.
    pub(crate) fn can_install(&self) -> bool {
        self.incoming.snapshot_to_install.is_some()
            && !self.storage.has_job()
            && !self.storage.has_jobs_in_flight()
            && !self.state.is_borrowed()
            && !self.has_apply_work()
            && !self.node.has_ready()
    }

    /// Installs the received snapshot if the node needs it.
    pub(crate) fn install_snapshot(&mut self) -> Result<(), Error> {
        let Some(ReceivedSnapshot { from, term, snapshot }) = self.incoming.snapshot_to_install.take() else {
            return Ok(());
        };
        self.outgoing.flush_now();
        self.history().compare_snapshot(from, term, snapshot.at)?;

        match self.step_snapshot(from, term, &snapshot)? {
            Ok(()) => match self.node.ready() {
                Some(output) if output.install.is_some() => return self.install(snapshot, output),
                Some(output) => self.handle_output(output),
                None => {}
            },
            Err(why) => self.incoming.record_dropped(from, why),
        }
        self.markers.end_installing()
    }

    /// Raft cannot take back a snapshot that it has accepted, so the markers and the log's next segment come first.
    fn step_snapshot(
        &mut self,
        from: u64,
        term: u64,
        snapshot: &Snapshot<S::Received>,
    ) -> Result<Result<(), DropReason>, Error> {
        // Raft only responds to a snapshot of committed entries, so that one needs no disk.
        let needs_disk = snapshot.at.index >= self.node.commit();
        if needs_disk && !self.reserve_installation(term, snapshot.at)? {
            return Ok(Err(DropReason::NoSpace));
        }
        let Ok(membership) = Membership::decode(&snapshot.conf_state) else {
            return Ok(Err(DropReason::Membership));
        };
        Ok(self.node.step_snapshot(from, term, snapshot.at, membership))
    }

    /// Waits for a segment and creates the markers. Returns false if the disk is full.
    fn reserve_installation(&mut self, leader_term: u64, at: Position) -> Result<bool, Error> {
        if !self.storage.is_idle() || !self.storage.wait_for_segment()? {
            return Ok(false);
        }
        // The log is idle, so it has this member's term.
        let is_term_known = leader_term <= self.node.term().max(at.term);
        let term_marker = MarkerFile::Installing(Position { term: leader_term, ..at });
        if !is_term_known && !self.markers.try_set(term_marker)? {
            return Ok(false);
        }
        self.markers.try_set(MarkerFile::Installing(at))
    }

    fn install(&mut self, snapshot: Snapshot<S::Received>, mut output: Output) -> Result<(), Error> {
        let at = snapshot.at;
        assert!(output.install == Some(at) && output.persist.entries.is_empty(), "the snapshot came last");
        if let Some(leadership) = output.leadership.take() {
            self.on_leadership_change(leadership);
        }
        // Rule no-resend-after-snapshot: this member cannot know whether the snapshot includes them.
        self.proposals.reject_in_flight(RejectReason::LeaderChanged);
        self.apply_no_entries()?;

        let state = self.state.machine();
        state.install_snapshot(snapshot);
        if state.last_applied() != at {
            return Err(Error::NotInstalled { index: at.index });
        }
        let hard_state = self.node.hard_state();
        self.log_rules.restart(hard_state, at)?;
        self.storage.replace(NewLog { after: at, entries: Vec::new(), hard_state })?;
        self.markers.end_installing()?;

        let applied = at;
        fault!(Mutant::OldIndexAfterSnapshot, let applied = self.apply.published);
        self.apply.started = applied;
        self.apply.needs_publish = true;
        self.apply.members_changed = true;
        // The new log has the output's hard state already, so the response to the leader needs no further write.
        output.persist = Persist { can_wait: true, ..Persist::default() };
        self.handle_output(output);
        self.apply_no_entries()?;
        self.node.applied(at.index);
        Ok(())
    }

    /// Runs a batch that only delivers notices and rejections, and publishes.
    fn apply_no_entries(&mut self) -> Result<(), Error> {
        self.apply_now(Some(0))
    }

    /// Raft knows only of published entries, so the snapshot is at least as new as it assumes.
    pub(super) fn send_snapshots(&mut self) {
        if self.state.is_borrowed() {
            return;
        }
        for (to, term) in self.outgoing.snapshots.drain(..) {
            if self.node.is_leader() && self.node.term() == term {
                self.outgoing.transport.send_snapshot(to, term, self.state.machine().take_snapshot());
            }
        }
    }
}
