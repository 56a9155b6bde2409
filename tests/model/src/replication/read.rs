//! One linearizable read, at any member and any time.

use super::raft::follow;
use super::{Members, Replication, Role, State, has};
use crate::rules::Rule;

/// `must_see` is the number of entries that some member had applied when the read began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Read {
    #[default]
    NotBegun,
    Requested {
        reader: u8,
        reader_term: u8,
        must_see: u8,
    },
    /// The leader has chosen an index that is too low. The read is stale if a quorum responds to the heartbeats.
    Confirming {
        slot: u8,
        responders: Members,
    },
    Abandoned,
    Stale,
}

impl Read {
    pub(super) fn abandon_at(&mut self, member: usize) {
        if matches!(*self, Read::Requested { reader, .. } if usize::from(reader) == member) {
            *self = Read::Abandoned;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ReadStep {
    Begin,
    ChooseIndex,
    RespondToHeartbeat,
    Confirm,
}

impl Replication {
    pub(super) fn read_steps(&self, state: &State, id: usize, add: &mut impl FnMut(ReadStep)) {
        match (state.read, state.members[id].role) {
            (Read::NotBegun, Role::Leader | Role::Follower) if self.has_read => add(ReadStep::Begin),
            (Read::Requested { .. }, Role::Leader) => add(ReadStep::ChooseIndex),
            (Read::Confirming { slot, .. }, _) if state.led_by(id) == Some(slot.into()) => {
                add(ReadStep::Confirm)
            }
            (Read::Confirming { .. }, _) => add(ReadStep::RespondToHeartbeat),
            _ => {}
        }
    }

    /// A read whose index is high enough changes nothing else, so the model does not follow it further.
    pub(super) fn step_read(&self, state: &mut State, id: usize, step: ReadStep) -> Option<()> {
        let member = state.members[id];
        state.read = match (step, state.read) {
            (ReadStep::Begin, _) => {
                Read::Requested { reader: id as u8, reader_term: member.term, must_see: state.applied.len() }
            }
            (ReadStep::ChooseIndex, Read::Requested { reader, reader_term, must_see }) => {
                let slot = state.led_by(id)?;
                let announced = state.terms[slot].announced.into_iter().max()?;
                let index =
                    member.commit.max(if self.follows(Rule::ReadCoversAnnounced) { announced } else { 0 });
                let must_wait =
                    member.log.term(member.commit) != member.term && self.follows(Rule::ReadAfterOwnCommit);
                if must_wait || index >= must_see {
                    return None;
                }
                let takes_shortcut = usize::from(reader) != id
                    && (reader_term == member.term || !self.follows(Rule::ShortcutInSameTerm))
                    && (self.is_quorum(&member, 1 << id | 1 << reader)
                        || !self.follows(Rule::ShortcutNeedsQuorum));
                if takes_shortcut {
                    Read::Stale
                } else {
                    Read::Confirming { slot: slot as u8, responders: 1 << id }
                }
            }
            (ReadStep::RespondToHeartbeat, Read::Confirming { slot, responders }) => {
                let term = state.terms[usize::from(slot)];
                if has(responders, id) || !self.accepts_leader(state, id, &term) {
                    return None;
                }
                follow(&mut state.members[id], term.number);
                Read::Confirming { slot, responders: responders | 1 << id }
            }
            (ReadStep::Confirm, Read::Confirming { responders, .. })
                if self.is_quorum(&member, responders | self.witness_if(&member, self.is_alone(&member))) =>
            {
                Read::Stale
            }
            _ => return None,
        };
        Some(())
    }
}
