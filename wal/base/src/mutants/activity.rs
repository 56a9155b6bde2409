//! Faults of waking an idle member.

/// A wake-up that is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActivityFault {
    /// The first activity after an idle period does not notify the tasks.
    SkipsNotification,
}
