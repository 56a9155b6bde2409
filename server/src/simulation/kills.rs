//! The end of a process on a machine that keeps running, and the check that it undoes nothing that clients have seen.

use std::mem;

use replication::{Apply as _, Membership, Position};

use super::plan::{Kind, Millis};
use super::world::{Event, World};

impl World {
    /// Like `crash`, but the file with the commit index stays. The log and the database keep only what a power cut
    /// would leave, which is the least that a kill leaves.
    pub(super) fn kill_process(&mut self, id: u64, down: Millis) {
        let shown = self.shown_by(id);
        let disk = self.host(id).disk.fake.clone();
        let unsynced_files = disk.unsynced_files();
        self.crash(id, down);
        disk.set_unsynced_files(unsynced_files);

        let host = &self.hosts[&id];
        if let Some(Shown { at, is_learner }) = shown
            && (is_learner || self.has_durably(host, at))
        {
            self.host(id).shown_before_kill = at.index;
        }
    }

    /// `None` if the member need not remember it. The only voter commits its whole log before it accepts clients.
    fn shown_by(&mut self, id: u64) -> Option<Shown> {
        let host = self.host(id);
        if host.has_lost_data() || host.has_disk_fault() {
            return None;
        }
        let stepper = &mut host.process.as_mut()?.stepper;
        let voters = Membership::decode(&stepper.state().stored_conf_state()).unwrap().voters;
        let status = &stepper.status;
        let at = Position { index: status.applied(), term: status.applied_term() };
        (voters != [id]).then_some(Shown { at, is_learner: status.is_learner() })
    }

    /// For a member that has just started, and has heard from no peer yet.
    pub(super) fn check_start_after_kill(&mut self, id: u64) {
        let shown = mem::take(&mut self.host(id).shown_before_kill);
        if shown > 0 {
            let commit = self.process(id).stepper.status.commit();
            assert!(
                commit >= shown,
                "member {id} has shown entry {shown}, and is back at {commit} after a kill"
            );
            self.count("starts checked after a kill");
        }
    }

    /// Carries out a [`Kind::KillAfterResponse`] that waits for this response, before any time passes.
    pub(super) fn kill_if_due(&mut self, id: u64) {
        if self.host(id).next_crash.is_some_and(|fault| fault.kind == Kind::KillAfterResponse) {
            self.after(0, Event::Crash(id));
            self.count("responses before a kill");
        }
    }
}

struct Shown {
    /// The last entry that the member has published.
    at: Position,
    /// After a restart it may serve its data without a leader, so it must have that entry.
    is_learner: bool,
}
