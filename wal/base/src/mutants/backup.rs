//! Bugs that the simulation of the continuous backup must find.

/// A bug in the continuous backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupFault {
    /// Continues a history whose numbers fit the member's state, without comparing the changes.
    AssumesDescent,
    /// Restores to a time as the writer's wall clock showed it, although that clock was wrong.
    TrustsWrongClock,
}
