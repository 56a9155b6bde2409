//! The log of a stopped member in the hands of a tool, which applies what is known to be committed, and erases it.

use super::Log;
use super::replay::Replay;
use crate::config::Config;
use crate::entry::{Entry, to_wal};
use crate::error::Error;
use crate::membership::Membership;
use crate::state_machine::ReplayedState;

impl Log {
    /// Whether the member has run. Before that, the log has only what its creation has written.
    pub fn has_later_term(&self) -> bool {
        self.hard_state.term > 1
    }

    /// Applies the rest of the entries that are known to be committed.
    pub fn apply_committed<S: ReplayedState>(&self, config: &Config, state: &mut S) -> Result<(), Error> {
        self.check_state(state.last_applied())?;
        self.apply_up_to(self.hard_state.commit, config, state)?;

        // The commit index is written late. But the only voter has committed every entry, until it adds a member.
        let membership = Membership::decode(&state.stored_conf_state())?;
        if membership.voters != [self.identity.member_id] {
            return Ok(());
        }
        let later = self.entries_after(state.last_applied().index);
        if let Some(last) = later.take_while(|entry| !entry.is_membership_change()).last() {
            self.apply_up_to(last.index, config, state)?;
        }
        Ok(())
    }

    /// Erases the entries up to the index `stored`, which the state has stored. Also returns how many entries remain.
    pub fn erase(mut self, stored: u64) -> Result<(wal::Erasure, usize), Error> {
        let later: Vec<wal::Entry> = self.entries_after(stored).cloned().map(to_wal).collect();
        let erasure = self.wal.erase(stored, &later)?;
        self.wal.close()?;
        Ok((erasure, later.len()))
    }

    fn apply_up_to<S: ReplayedState>(&self, last: u64, config: &Config, state: &mut S) -> Result<(), Error> {
        let applied = state.last_applied();
        let entries = self.entries_after(applied.index).take_while(|entry| entry.index <= last);
        let commit = last.max(applied.index);
        Replay::new(state, config, commit).apply_all(entries.cloned().map(Ok))?;
        Ok(())
    }

    fn entries_after(&self, index: u64) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(move |entry| entry.index > index)
    }
}
