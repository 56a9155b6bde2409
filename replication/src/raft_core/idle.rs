//! Lets an idle member sleep. Its ticks run no maintenance until the state machine needs it, and the only member of a
//! cluster, which has no heartbeats or elections, needs no ticks until then.

use std::time::Duration;

use entries::{Error, ReplicatedState};

use super::RaftCore;
use crate::storage::space::UNLIMITED;

/// A minute by default.
const MAX_IDLE_TICKS: u32 = 600;
/// From this length on, a delay lasts one more tick; see `on_maintenance`.
const LONG_DELAY_TICKS: u128 = 20;

pub(super) struct IdleTimer {
    interval: Duration,
    /// The coming ticks that need no maintenance.
    ticks: u32,
    /// The last index passed to `Maintain::log_durable`.
    durable: u64,
}

impl IdleTimer {
    pub(super) fn new(interval: Duration) -> IdleTimer {
        IdleTimer { interval, ticks: 0, durable: 0 }
    }

    /// A batch publishes or maintains. `durable` is set if it maintains.
    pub(super) fn on_batch(&mut self, durable: Option<u64>) {
        self.ticks = 0;
        self.durable = durable.unwrap_or(self.durable);
    }

    pub(super) fn on_maintenance(&mut self, delay: Duration) {
        let mut ticks = delay.as_nanos() / self.interval.as_nanos().max(1);
        // A long delay ends a little late, because a tick just before its end would run maintenance twice.
        if ticks >= LONG_DELAY_TICKS {
            ticks += 1;
        }
        self.ticks = ticks.min(MAX_IDLE_TICKS.into()) as u32;
    }
}

impl<S: ReplicatedState> RaftCore<S> {
    fn can_skip_maintenance(&self) -> bool {
        let is_apply_idle =
            || !self.state.is_borrowed() && !self.apply.needs_maintenance && !self.has_apply_work();
        let is_healthy = || !self.log_corrupt && !self.state.is_memory_full && self.own_room() == UNLIMITED;
        self.idle.ticks > 0
            && is_apply_idle()
            && is_healthy()
            && !self.storage.is_erasing()
            && self.idle.durable == self.durable_commit()
    }

    /// Runs every tick.
    pub(super) fn maintain_unless_idle(&mut self) -> Result<(), Error> {
        if !self.can_skip_maintenance() {
            self.apply.count_stalled_tick(self.state.apply_steps());
            self.apply.needs_maintenance = true;
            return Ok(());
        }
        self.idle.ticks -= 1;
        // The followers may no longer need the log.
        self.release_unneeded_log()
    }

    /// The coming ticks that would have no effect.
    pub(super) fn idle_ticks(&self) -> u32 {
        // Only the leader of a single-member cluster permits local reads.
        let is_idle = self.local_reads.permitted()
            && !self.storage.needs_tick()
            && self.can_skip_maintenance()
            && self.proposals.is_empty()
            && self.relay.bytes() == 0
            && self.reads.len() == 0
            && !self.quorum_space.is_exhausted
            && !self.lag.is_lagging
            && !self.shutdown.is_stopping;
        if is_idle { self.idle.ticks } else { 0 }
    }

    /// The timer has left out this many ticks.
    pub(crate) fn skip_ticks(&mut self, count: u32) {
        self.idle.ticks = self.idle.ticks.saturating_sub(count);
    }
}
