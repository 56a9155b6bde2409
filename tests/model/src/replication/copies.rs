//! Other clusters that come from this one, and share only its record: clones, and a member that was forced.
//!
//! A clone has no state here. It makes any request in the name of either member, in any term and with any log. That
//! covers clones of one member or of both, taken from their disks at any time. The
//! properties are those of the original.

use super::raft::require;
use super::record::{Decision, Operation, Request, Site};
use super::{Replication, State};

/// The bounds of a clone's requests.
const MAX_TERM: u8 = 3;
const MAX_INDEX: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum CopyStep {
    CloneWrites { operation: Operation, term: u8, index: u8 },
    Force,
}

/// A member that has left with its log. It takes no further step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Forced {
    id: u8,
    /// The witness would have voted for it.
    was_accepted: bool,
}

impl State {
    pub(super) fn is_forced(&self, id: usize) -> bool {
        self.forced.is_some_and(|forced| usize::from(forced.id) == id)
    }

    pub(super) fn record_shows_loss_by_force(&self) -> bool {
        self.forced.is_none_or(|Forced { id, was_accepted }| {
            !was_accepted || self.members[usize::from(id)].disk.starts_with(self.applied)
        })
    }
}

impl Replication {
    pub(super) fn copy_steps(&self, state: &State, add: &mut impl FnMut(CopyStep)) {
        if self.has_forcing && state.forced.is_none() {
            add(CopyStep::Force);
        }
        for term in (1..=MAX_TERM).filter(|_| self.has_clones) {
            for operation in [Operation::Vote, Operation::GoAlone, Operation::Return] {
                (1..=MAX_INDEX).for_each(|index| add(CopyStep::CloneWrites { operation, term, index }));
            }
        }
    }

    pub(super) fn step_copy(&self, state: &mut State, id: usize, step: CopyStep) -> Option<()> {
        let record = state.stores[0].record;
        match step {
            CopyStep::CloneWrites { operation, term, index } => {
                let request = Request { operation, term, position: (term, index), site: Site::Clone };
                let Decision::Write(record) = self.decide(record, id, request) else { return None };
                state.stores[0].record = record;
            }
            CopyStep::Force => {
                require(state.led_by(id).is_none())?;
                let member = self.restarted(state.members[id], true);
                let was_accepted = self.accepts_log(record, id, member.disk.rank());
                state.restart(id, member);
                state.forced = Some(Forced { id: id as u8, was_accepted });
                if !self.forces_without_witness {
                    state.backups.retire_record();
                }
            }
        }
        Some(())
    }
}
