//! The time in raft's core, and the time of its next step.

use std::time::Duration;

use entries::Config;

/// etcd's request timeout is this plus two election timeouts.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// When raft needs a step. Times count from the start of the driver. The earlier value is the smaller one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Due {
    Now,
    At(Duration),
    #[default]
    Never,
}

/// The time as the core knows it. Only the argument of a step moves it.
pub(crate) struct Clock {
    /// The time since the start.
    pub(crate) now: Duration,
    pub(crate) tick: u64,
    /// Ticks until a proposal without a leader, or a forwarded one, is rejected.
    pub(crate) request_timeout: u64,
    pub(crate) election_ticks: u64,
    pub(crate) minute_ticks: u64,
}

impl Clock {
    pub(crate) fn new(config: &Config) -> Clock {
        let election_ticks = config.election_ticks as u64;
        let request_timeout = config.ticks_in(REQUEST_TIMEOUT) + 2 * election_ticks;
        let minute_ticks = config.ticks_in(Duration::from_secs(60));
        Clock { now: Duration::ZERO, tick: 0, request_timeout, election_ticks, minute_ticks }
    }
}
