//! Checks what must be durable, even if no crash happens.

use std::path::Path;
use std::sync::Arc;

use replication::{Membership, Message, MessageKind, Position};

use super::host::Host;
use super::process::{Process, log_options};
use super::world::World;

/// What a member must still have after a restart, unless its disk has lost data.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DurableState {
    /// The highest term in which it has voted or acknowledged entries.
    term: u64,
    stored_index: u64,
}

impl DurableState {
    pub(super) fn sent(&mut self, message: &Message) {
        if matches!(message.kind, MessageKind::Vote | MessageKind::VoteResponse | MessageKind::AppendResponse)
        {
            self.term = self.term.max(message.term);
        }
    }

    pub(super) fn check(&mut self, process: &mut Process) {
        let (member, term) = (process.stepper.status.member_id(), process.stepper.status.term());
        let stored_index = process.stepper.state().machine.store().durable_applied().index;
        assert!(
            term >= self.term && stored_index >= self.stored_index,
            "member {member} is back at term {term} and index {stored_index} after {self:?}"
        );
        self.stored_index = stored_index;
    }
}

impl World {
    /// Checks that an acknowledged entry would survive a power cut of all members right now.
    pub(super) fn audit(&mut self, at: Position) {
        let holds = |id: &&u64| {
            self.hosts.get(id).is_none_or(|host| host.has_lost_data() || self.has_durably(host, at))
        };
        let has_quorum =
            |members: &Membership| 2 * members.voters.iter().filter(holds).count() > members.voters.len();
        // An entry may be committed before the preceding membership change is applied.
        assert!(
            self.oracle.changed_at > at.index
                || has_quorum(&self.oracle.membership)
                || has_quorum(&self.oracle.former_membership),
            "{at:?} is acknowledged, and not on the disks of a quorum"
        );
        self.count("audits");
    }

    fn has_durably(&self, host: &Host, at: Position) -> bool {
        let disk = Arc::new(host.disk.durable_copy().fake);
        wal::Wal::open(Path::new("/"), disk, log_options(&self.settings)).is_ok_and(|(_, log)| {
            log.start.index >= at.index
                || log.entries.iter().any(|entry| (entry.index, entry.term) == (at.index, at.term))
        })
    }
}
