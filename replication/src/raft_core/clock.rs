//! The time as the core knows it. Only the argument of a step moves it.

use std::time::Duration;

use entries::Config;

/// etcd's request timeout is this plus two election timeouts.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Clock {
    /// The time since the start.
    pub(super) now: Duration,
    pub(super) tick: u64,
    /// Ticks until a proposal without a leader, or a forwarded one, is rejected.
    pub(super) request_timeout: u64,
    pub(super) election_ticks: u64,
    pub(super) minute_ticks: u64,
}

impl Clock {
    pub(super) fn new(config: &Config) -> Clock {
        let election_ticks = config.election_ticks as u64;
        let request_timeout = config.ticks_in(REQUEST_TIMEOUT) + 2 * election_ticks;
        let minute_ticks = config.ticks_in(Duration::from_secs(60));
        Clock { now: Duration::ZERO, tick: 0, request_timeout, election_ticks, minute_ticks }
    }
}
