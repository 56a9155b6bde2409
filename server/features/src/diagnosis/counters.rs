//! Recent figures, as the difference between two readings of counters.

use std::time::Duration;

use server_base::admin_api::gravenpb::RecentFacts;

/// A durable write that takes this long is a stall.
const STALL_MICROS: u64 = 1_000_000;

/// One reading of a member's counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The histogram of durable log writes: each bucket's upper bound in microseconds, ascending, and its own count.
    /// The last bound is `u64::MAX`.
    pub syncs: Vec<(u64, u64)>,
    /// The size that is compared with the quota.
    pub quota_used_bytes: u64,
    /// The store's revision.
    pub revision: u64,
    /// Leader changes that the member has seen.
    pub leader_changes: u64,
    /// Writes that were rejected because checkpoints do not keep up.
    pub rejected_for_memory: u64,
    /// Logins that were rejected after too many wrong passwords.
    pub rejected_logins: u64,
    /// Watchers that are behind the store now.
    pub slow_watchers: u64,
}

impl Counters {
    /// What happened in the `window` since the `earlier` reading.
    pub fn since(&self, earlier: &Counters, window: Duration) -> RecentFacts {
        let before = |at: usize| earlier.syncs.get(at).map_or(0, |(_, count)| *count);
        let mut lower = 0;
        let buckets = self.syncs.iter().enumerate().map(|(at, &(upper, count))| Bucket {
            lower: std::mem::replace(&mut lower, upper),
            upper,
            count: count.saturating_sub(before(at)),
        });
        let buckets: Vec<Bucket> = buckets.collect();
        let window_ms = u64::try_from(window.as_millis()).unwrap_or(u64::MAX);
        RecentFacts {
            window_ms,
            syncs: count(buckets.iter()),
            sync_p50_us: quantile(&buckets, 0.5),
            sync_p99_us: quantile(&buckets, 0.99),
            stalled_syncs: count(buckets.iter().filter(|bucket| bucket.lower >= STALL_MICROS)),
            growth_bytes: self.quota_used_bytes.wrapping_sub(earlier.quota_used_bytes).cast_signed(),
            revisions: self.revision.saturating_sub(earlier.revision),
            rejected_for_memory: self.rejected_for_memory.saturating_sub(earlier.rejected_for_memory),
            rejected_logins: self.rejected_logins.saturating_sub(earlier.rejected_logins),
            slow_watchers_ms: if self.slow_watchers.min(earlier.slow_watchers) > 0 { window_ms } else { 0 },
            leader_changes: self.leader_changes.saturating_sub(earlier.leader_changes),
        }
    }
}

struct Bucket {
    lower: u64,
    upper: u64,
    count: u64,
}

fn count<'a>(buckets: impl Iterator<Item = &'a Bucket>) -> u64 {
    buckets.fold(0, |sum, bucket| sum.saturating_add(bucket.count))
}

/// Interpolates within a bucket, as Prometheus does.
fn quantile(buckets: &[Bucket], share: f64) -> u64 {
    let mut rank = share * count(buckets.iter()) as f64;
    for &Bucket { lower, upper, count } in buckets.iter().filter(|bucket| bucket.count > 0) {
        if rank <= count as f64 {
            let width = if upper == u64::MAX { 0 } else { upper.saturating_sub(lower) };
            return lower.saturating_add((width as f64 * rank / count as f64) as u64);
        }
        rank -= count as f64;
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(counts: [u64; 4], quota_used_bytes: u64) -> Counters {
        let syncs = [1000, 20_000, 1_000_000, u64::MAX].into_iter().zip(counts).collect();
        Counters { syncs, quota_used_bytes, ..Counters::default() }
    }

    #[test]
    fn earlier_writes_do_not_count() {
        let window = Duration::from_secs(30);
        let (fast, slow) = (reading([1_000_000, 0, 0, 7], 500), reading([1_000_000, 8, 0, 9], 400));
        let recent = slow.since(&fast, window);
        assert_eq!((recent.syncs, recent.stalled_syncs, recent.growth_bytes), (10, 2, -100));
        assert_eq!((recent.sync_p50_us, recent.sync_p99_us), (12_875, 1_000_000));
        // The member has restarted in between.
        assert_eq!(reading([5, 0, 0, 0], 0).since(&slow, window).syncs, 0);
    }
}
