//! Consistency checks between a log and a state. They run at every start, and in tools that inspect a stopped member.

use base::mutants::fault;

use crate::entry::{EntryKind, Position, from_wal};
use crate::error::Error;
use crate::format_v1::{self, BatchV1};
use crate::membership::MembershipChange;

/// The index range of a log, and its commit index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRange {
    /// The position before the first entry.
    pub before: Position,
    /// Index of the last entry.
    pub last: u64,
    /// The commit index in the newest hard state; 0 if there is none.
    pub commit: u64,
}

impl LogRange {
    /// Rejects a log that ends before the state, starts after it, or has another term at the applied index. Calls
    /// `term_at` only for indexes in this range.
    pub fn check_state(&self, applied: Position, term_at: impl FnOnce(u64) -> u64) -> Result<(), Error> {
        let LogRange { before, last, commit } = *self;
        if applied.index > last {
            return Err(Error::LogBehindState { applied: applied.index, last });
        }
        if applied.index < before.index {
            return Err(Error::StateBehindLog { applied: applied.index, first: before.index + 1 });
        }
        if commit > last {
            return Err(Error::LogBehindCommit { commit, last });
        }

        let log_term = term_at(applied.index);
        fault!(ReplayFault::IgnoresTermMismatch, let log_term = applied.term);
        if applied.index > 0 && log_term != applied.term {
            return Err(Error::TermMismatch { index: applied.index, state_term: applied.term, log_term });
        }
        Ok(())
    }
}

/// Checks that a log entry can be decoded. The content of a proposal is left to the state machine.
pub fn check_entry(entry: wal::Entry) -> Result<(), Error> {
    let entry = from_wal(entry)?;
    match entry.kind {
        EntryKind::Proposal => Ok(()),
        EntryKind::Membership => MembershipChange::decode(&entry.data).map(drop),
        EntryKind::FormerProposals => BatchV1::decode(entry.data).map(drop),
        EntryKind::FormerMembership => format_v1::decode_change(&entry.data).map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    const RANGE: LogRange = LogRange { before: Position { index: 10, term: 1 }, last: 20, commit: 18 };

    #[test]
    fn each_inconsistency_has_its_own_error() {
        let at = |index, term| RANGE.check_state(Position { index, term }, |_| 2);
        assert!(at(10, 2).is_ok() && at(20, 2).is_ok());
        assert!(matches!(at(21, 2), Err(Error::LogBehindState { applied: 21, last: 20 })));
        assert!(matches!(at(9, 2), Err(Error::StateBehindLog { applied: 9, first: 11 })));
        assert!(matches!(at(15, 3), Err(Error::TermMismatch { index: 15, state_term: 3, log_term: 2 })));
        let overcommitted = LogRange { commit: 21, ..RANGE };
        let found = overcommitted.check_state(Position { index: 15, term: 2 }, |_| 2);
        assert!(matches!(found, Err(Error::LogBehindCommit { commit: 21, last: 20 })));
        for error in [at(21, 2), at(9, 2), at(15, 3), found] {
            let message = error.unwrap_err().to_string();
            assert!(
                message.contains("from the same moment") && message.contains("restore a backup"),
                "{message}"
            );
        }
    }

    #[test]
    fn rejects_undecodable_entries() {
        let entry =
            |kind, data: &'static [u8]| wal::Entry { index: 1, term: 1, kind, data: Bytes::from(data) };
        assert!(check_entry(entry(EntryKind::Proposal as u8, b"")).is_ok());
        assert!(check_entry(entry(EntryKind::FormerProposals as u8, b"")).is_ok());
        assert!(check_entry(entry(EntryKind::FormerProposals as u8, b"?")).is_err());
        assert!(check_entry(entry(EntryKind::Membership as u8, b"\x10")).is_err());
        assert!(check_entry(entry(EntryKind::FormerMembership as u8, b"")).is_err());
        assert!(check_entry(entry(99, b"")).is_err());
    }
}
