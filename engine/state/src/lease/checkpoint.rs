//! Lease checkpoints record the remaining TTL in the log, so that a new leader continues from it.
//!
//! A checkpoint may overstate the remaining TTL, but never understates what a client was promised: a renewal is
//! acknowledged only after the checkpoint is cleared. Clearing costs a log entry, so a lease that is kept alive gets no
//! checkpoint until its client is overdue.

use std::time::Duration;

use base::mutants::fault;

/// A checkpoint is updated when it is off by this fraction of the TTL, clamped to the two bounds.
const DRIFT_DIVISOR: i64 = 50;
const MIN_DRIFT_SECONDS: i64 = 5;
const MAX_DRIFT_SECONDS: i64 = 300;

/// The passes over all leases are spaced to check about this many in a second.
const CHECKED_LEASES_PER_SECOND: u64 = 100;

/// The time between two checkpoint passes, for about 100 leases a second.
pub fn checkpoint_interval(leases: usize) -> Duration {
    let seconds = leases as u64 / CHECKED_LEASES_PER_SECOND;
    Duration::from_secs(seconds.clamp(1, MAX_DRIFT_SECONDS.unsigned_abs()))
}

/// By how much the stored time of a lease with this TTL may be off.
fn max_drift_seconds(ttl: i64) -> i64 {
    (ttl / DRIFT_DIVISOR).clamp(MIN_DRIFT_SECONDS, MAX_DRIFT_SECONDS)
}

/// Whether remaining TTLs are written to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointMode {
    /// Keep them up to date.
    Kept,
    /// Clear them: an etcd leader honors a checkpoint, but by default does not clear it on renewal.
    Cleared,
}

#[derive(Debug, Default)]
pub(super) struct Checkpoint {
    /// The applied remaining TTL; 0 if there is no checkpoint.
    pub(super) seconds: i64,
    /// A new checkpoint is proposed and not applied yet.
    pub(super) proposed: bool,
    /// This member has seen the lease renewed.
    pub(super) renewed: bool,
}

impl Checkpoint {
    /// Whether the next leader may find a checkpoint.
    pub(super) fn may_exist(&self) -> bool {
        self.seconds > 0 || self.proposed
    }

    /// The TTL that a new leader gives the lease.
    pub(super) fn remaining_ttl(&self, ttl: i64) -> i64 {
        fault!(Mutant::TimeToLiveReset, return ttl);
        if self.seconds > 0 { self.seconds.min(ttl) } else { ttl }
    }

    /// The remaining TTL to record, if a checkpoint is due. The value 0 clears the checkpoint.
    pub(super) fn due(&self, mode: CheckpointMode, ttl: i64, left: Duration) -> Option<i64> {
        if mode == CheckpointMode::Cleared {
            return self.may_exist().then_some(0);
        }

        // The time is rounded up, because a checkpoint must not understate it.
        let left = left.as_secs().cast_signed() + 1;
        // Clients renew after a third or half of the TTL, so one is overdue when only two fifths are left.
        let is_kept_alive = self.renewed && left > ttl / 5 * 2;
        if left >= ttl || is_kept_alive {
            return (self.seconds > 0).then_some(0);
        }

        let drift = (self.remaining_ttl(ttl) - left).abs();
        (drift >= max_drift_seconds(ttl)).then_some(left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn when_a_checkpoint_is_due() {
        for (ttl, left, seconds, renewed, due) in [
            (60, 55.5, 0, false, None),
            (60, 54.5, 0, false, Some(55)),
            (60, 50.5, 55, false, None),
            (60, 0.0, 55, false, Some(1)),
            (60, 29.0, 0, true, None),
            (60, 19.5, 0, true, Some(20)),
            (60, 58.0, 20, true, Some(0)),
            (3600, 3540.0, 0, false, None),
            (3600, 3499.5, 0, false, Some(3500)),
        ] {
            let checkpoint = Checkpoint { seconds, proposed: false, renewed };
            let left = Duration::from_secs_f64(left);
            assert_eq!(checkpoint.due(CheckpointMode::Kept, ttl, left), due, "{ttl} {left:?} {checkpoint:?}");
            assert_eq!(checkpoint.due(CheckpointMode::Cleared, ttl, left), (seconds > 0).then_some(0));
        }
    }

    #[test]
    fn a_checkpoint_that_is_not_applied_yet_is_cleared() {
        let checkpoint = Checkpoint { proposed: true, ..Checkpoint::default() };
        assert_eq!(checkpoint.due(CheckpointMode::Cleared, 60, Duration::from_secs(50)), Some(0));
    }
}
