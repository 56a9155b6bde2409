//! The time of raft's next step.

use std::time::Duration;

/// When raft needs a step. Times count from the start of the driver. The earlier value is the smaller one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Due {
    Now,
    At(Duration),
    #[default]
    Never,
}
