//! The thresholds for slow-request warnings.

use std::time::Duration;

use super::command_line::Flags;

/// etcd's default, which also applies to a value of 0.
const REQUEST: Duration = Duration::from_millis(300);

/// Work that takes longer than these is logged as slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowThresholds {
    /// For applying a request.
    pub apply: Duration,
    /// For a whole request, from arrival to response.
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
