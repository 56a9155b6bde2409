//! When the next round is due. Rounds and heads become rare while the cluster is idle.

use std::time::Duration;

use crate::backup::clock::micros;
use crate::backup::location::Location;
use crate::backup::point::Time;

/// Maximum time between rounds after a failure, or until the member has found its history.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// An idle member checks a bucket at least this often.
pub(crate) const MAX_ROUND_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// An idle writer records at least this often that nothing has changed.
pub(crate) const MAX_HEAD_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// A member that waits for its last entries to be stored keeps its pace for this many rounds.
const ROUNDS_BEFORE_BACKOFF: u32 = 8;

/// The result of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// All of this member's entries can be restored.
    Stored,
    /// Some cannot be restored yet.
    Pending,
    /// The member has no history yet, or waits before it takes over.
    Searching,
    Failed,
}

/// All times are uptimes.
pub(crate) struct Schedule {
    max_lag: Duration,
    /// Requests to a directory are free, so its rounds never slow down.
    max_round_interval: Duration,
    last_round: Time,
    next_round: Time,
    /// The member's last index when the last round started.
    index: u64,
    rounds_without_entries: u32,
    next_head: Time,
    heads_without_entries: u32,
}

impl Schedule {
    pub(crate) fn new(max_lag: Duration, location: &Location) -> Schedule {
        let idle = if location.directory().is_some() { Duration::ZERO } else { MAX_ROUND_INTERVAL };
        Schedule {
            max_lag,
            max_round_interval: idle.max(max_lag / 2),
            last_round: Time(0),
            next_round: Time(0),
            index: 0,
            rounds_without_entries: 0,
            next_head: Time(0),
            heads_without_entries: 0,
        }
    }

    pub(crate) fn is_round_due(&self, now: Time, index: u64) -> bool {
        now >= self.next_round
            || index != self.index && now.minus(self.last_round) >= micros(self.max_lag / 2)
    }

    pub(crate) fn is_head_due(&self, now: Time) -> bool {
        now >= self.next_head
    }

    pub(crate) fn round_ended(&mut self, started: Time, index: u64, progress: Progress) {
        let is_idle = std::mem::replace(&mut self.index, index) == index && progress != Progress::Failed;
        self.rounds_without_entries = if is_idle { self.rounds_without_entries.saturating_add(1) } else { 0 };
        let (regular, idle_rounds) = (self.max_lag / 2, self.rounds_without_entries);
        let (interval, backoffs) = match progress {
            Progress::Stored => (regular, idle_rounds),
            Progress::Pending => (regular, idle_rounds.saturating_sub(ROUNDS_BEFORE_BACKOFF)),
            Progress::Searching | Progress::Failed => {
                (regular.min(RETRY_INTERVAL), idle_rounds.saturating_sub(ROUNDS_BEFORE_BACKOFF))
            }
        };
        let interval = interval.saturating_mul(4_u32.saturating_pow(backoffs)).min(self.max_round_interval);
        (self.last_round, self.next_round) = (started, started.plus(micros(interval)));
    }

    /// The head after new entries is followed by heads after 1, 8, 64, ... times the maximum lag.
    pub(crate) fn head_written(&mut self, now: Time, new_entries: u64) {
        self.heads_without_entries =
            if new_entries == 0 { self.heads_without_entries.saturating_add(1) } else { 0 };
        let interval = self.max_lag.saturating_mul(8_u32.saturating_pow(self.heads_without_entries));
        self.next_head = now.plus(micros(interval.min(MAX_HEAD_INTERVAL)));
    }
}
