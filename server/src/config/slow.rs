//! From when on something counts as slow, and is logged.

use std::time::Duration;

use super::command_line::Flags;

/// etcd's, also where 0 is given.
const REQUEST: Duration = Duration::from_millis(300);

/// What takes longer is slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowThresholds {
    /// An apply.
    pub apply: Duration,
    /// A request, from its arrival to its answer.
    pub request: Duration,
}

impl SlowThresholds {
    pub(super) fn from_flags(flags: &Flags) -> SlowThresholds {
        let request = match flags.duration("warning-unary-request-duration") {
            Duration::ZERO => REQUEST,
            limit => limit,
        };
        SlowThresholds { apply: flags.duration("warning-apply-duration"), request }
    }
}
