//! When compacted values are erased without a request.
//!
//! An erasure may write the whole store again, and begins a new log. So it is rare under load, and an idle member
//! spends a budget on it:
//!
//! - It begins at the latest [`MAX_WAIT`] after the first compaction that no erasure has covered. The engine paces it so
//!   that it ends within the day.
//! - It begins after [`IDLE_AFTER`] without a write, if the budget has the size of the store.
//!
//! The database records what is erased, and since when the rest waits ([`engine::Erased`]). So a restart repeats an
//! unfinished erasure, and does not postpone the next one. All times are durations since the Unix epoch.

use std::time::{Duration, Instant};

use engine::{Erased, Store};
use entries::Followers;

use super::Maintainer;

const HOUR: Duration = Duration::from_secs(3600);
const MAX_WAIT: Duration = HOUR.saturating_mul(18);
/// From this age of a compaction on, the log is no longer kept for followers that are down.
const MAX_WAIT_FOR_FOLLOWERS: Duration = HOUR.saturating_mul(23);
/// It is also the least time after a start, so that a program that opens a store briefly writes nothing for an erasure.
const IDLE_AFTER: Duration = Duration::from_secs(10);

/// The budget grows by 11 GB a day, up to [`MAX_BUDGET_BYTES`].
const BUDGET_BYTES_A_SECOND: u64 = 128 << 10;
const MAX_BUDGET_BYTES: u64 = 1 << 30;
/// What the new segments of the log count.
const LOG_BYTES: u64 = 128 << 20;

/// The longest pause after an erasure that a full disk has left incomplete.
const MAX_RETRY_INTERVAL: Duration = HOUR.saturating_mul(6);

pub(super) struct AutoErasure {
    /// The same moment on both clocks.
    opened: Instant,
    pub(super) opened_at: Duration,
    /// Since when a compaction waits, and when this process has noticed that.
    waiting: Option<(Duration, Duration)>,
    /// The revision at the last step, and when it has last changed.
    revision: i64,
    written_at: Duration,
    /// The budget is full from this time on.
    paid_until: Duration,
    not_before: Duration,
    running: Option<Running>,
    /// As of the last step.
    next_step_at: Option<Duration>,
}

/// An erasure, also a requested one.
struct Running {
    compact_revision: i64,
    begun: Duration,
}

impl AutoErasure {
    pub(super) fn new(now: Instant) -> AutoErasure {
        AutoErasure {
            opened: now,
            opened_at: base::text::since_epoch(),
            waiting: None,
            revision: 0,
            written_at: Duration::ZERO,
            paid_until: Duration::ZERO,
            not_before: Duration::ZERO,
            running: None,
            next_step_at: None,
        }
    }

    fn time(&self, now: Instant) -> Duration {
        self.opened_at + now.saturating_duration_since(self.opened)
    }

    /// The running erasure will not end, or a request takes it over.
    pub(super) fn abandon(&mut self) {
        self.running = None;
    }

    fn observe(&mut self, store: &mut Store, now: Duration) {
        if std::mem::replace(&mut self.revision, store.revision()) != store.revision() {
            self.written_at = now;
        }
        let erased = store.erased();
        if store.compact_revision() <= erased.compact_revision {
            self.waiting = None;
            return;
        }
        let stored = Duration::from_secs(erased.waiting_since.into());
        // The clock may have been set back.
        let since = if stored.is_zero() { now } else { stored.min(now) };
        let (since, noticed) = *self.waiting.get_or_insert((since, now));
        if now >= noticed + IDLE_AFTER && erased.waiting_since != seconds(since) {
            store.set_erased(Erased { waiting_since: seconds(since), ..erased });
        }
    }

    fn due_at(&self, store: &Store) -> Option<Duration> {
        let (since, noticed) = self.waiting?;
        // A store that exceeds the budget saves up since its last erasure.
        let saving_since = self.paid_until.max(since.min(self.opened_at));
        let affordable_at = (saving_since + cost(store)).saturating_sub(time_to_earn(MAX_BUDGET_BYTES));
        // On a full disk, the room is better used for the deletions that free space.
        let when_idle = match store.room_on_full_disk() {
            None => affordable_at.max(self.written_at + IDLE_AFTER),
            Some(_) => Duration::MAX,
        };
        Some(when_idle.min(since + MAX_WAIT).max(noticed + IDLE_AFTER).max(self.not_before))
    }

    /// Returns whether an erasure must begin now.
    fn poll(&mut self, store: &Store, now: Duration) -> bool {
        let Some(((since, noticed), due_at)) = self.waiting.zip(self.due_at(store)) else { return false };
        if now < due_at {
            self.next_step_at = Some(if now < noticed + IDLE_AFTER { noticed + IDLE_AFTER } else { due_at });
            return false;
        }
        let paid_until = self.paid_until.max(since) + cost(store);
        self.paid_until = paid_until.min(now + time_to_earn(MAX_BUDGET_BYTES));
        true
    }

    fn end(&mut self, running: &Running, store: &mut Store, now: Duration) {
        // A caller of the library is served in a step without any defragmentation.
        self.not_before = now + IDLE_AFTER;
        // A snapshot may have replaced the store, and its sender may not have erased it.
        if store.has_begun_erasure() {
            let has_more = store.compact_revision() > running.compact_revision;
            let waiting_since = if has_more { seconds(running.begun) } else { 0 };
            store.set_erased(Erased { compact_revision: running.compact_revision, waiting_since });
            self.waiting = None;
        }
    }
}

/// The time in which the budget earns an erasure.
fn cost(store: &Store) -> Duration {
    time_to_earn(store.sizes().in_use_bytes + LOG_BYTES)
}

fn time_to_earn(bytes: u64) -> Duration {
    Duration::from_secs(bytes / BUDGET_BYTES_A_SECOND)
}

/// Never 0, which means that nothing waits.
fn seconds(time: Duration) -> u32 {
    u32::try_from(time.as_secs()).unwrap_or(u32::MAX).max(1)
}

impl Maintainer {
    /// Replaces the wall clock by the time since the Unix epoch at this moment, for a simulation. `None` turns automatic
    /// erasures off.
    pub fn simulate_erasures(&mut self, unix_time: Option<Duration>) {
        let now = (self.clock)();
        self.auto_erasure = unix_time.map(|opened_at| AutoErasure { opened_at, ..AutoErasure::new(now) });
    }

    /// Records an erasure that has ended, and begins one that is due.
    pub(super) fn schedule_erasure(&mut self, store: &mut Store, now: Instant) {
        let is_busy = self.has_unfinished_erasure();
        let failure = self.erasure_failure();
        let Some(auto) = &mut self.auto_erasure else { return };
        let now = auto.time(now);
        auto.next_step_at = None;
        if !is_busy && let Some(running) = auto.running.take() {
            if let Some(failure) = failure {
                let retry_in = cost(store).min(MAX_RETRY_INTERVAL);
                tracing::warn!(error = %failure, ?retry_in, "compacted values are not erased yet");
                auto.not_before = now + retry_in;
            } else {
                tracing::info!(compact_revision = running.compact_revision, "erased compacted values");
                auto.end(&running, store, now);
            }
        }
        auto.observe(store, now);

        if !is_busy && !self.schedules.defragmenter.is_running() && auto.poll(store, now) {
            self.erasure.begin_automatic();
            self.schedules.defragmenter.erase_automatically();
        }
        if self.erasure.awaits_database {
            auto.running.get_or_insert(Running { compact_revision: store.compact_revision(), begun: now });
        }
    }

    pub(super) fn has_unfinished_erasure(&self) -> bool {
        self.erasure.is_running() || self.schedules.is_erasing()
    }

    /// When [`Maintainer::schedule_erasure`] needs a step, if nothing else causes one.
    pub(super) fn time_to_erasure_step(&self) -> Option<Duration> {
        let auto = self.auto_erasure.as_ref()?;
        if self.has_unfinished_erasure() || self.schedules.defragmenter.is_running() {
            return None;
        }
        match auto.next_step_at {
            Some(at) => Some(at.saturating_sub(auto.time((self.clock)()))),
            // Other work has ended in the last step.
            None => (auto.running.is_some() || auto.waiting.is_some()).then_some(Duration::ZERO),
        }
    }

    /// A follower that loses its entries needs a snapshot of the whole store.
    pub(super) fn followers_to_spare(&self, now: Instant) -> Followers {
        let Some(auto) = self.auto_erasure.as_ref().filter(|_| !self.erasure.is_requested) else {
            return Followers::None;
        };
        match auto.waiting {
            Some((since, _)) if auto.time(now) >= since + MAX_WAIT_FOR_FOLLOWERS => Followers::Live,
            _ => Followers::All,
        }
    }
}

#[cfg(test)]
mod tests;
