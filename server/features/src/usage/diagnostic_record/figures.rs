//! The series of the record, and the readings that they are computed from.

use std::collections::{BTreeMap, BTreeSet};

use server_base::admin_api::gravenpb::recorded_series::Kind;

/// The upper bound of the first bucket of latencies. Each further bound is twice the previous one.
const FIRST_BOUND_US: u64 = 125;
const BUCKETS: usize = 20;
const OTHER: &str = "other";

macro_rules! figures {
    ($($figure:ident $name:literal $kind:ident $unit:literal;)+) => {
        /// A series of the record.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Figure {
            $(#[doc = $name] $figure,)+
        }

        impl Figure {
            pub(super) const ALL: &[Figure] = &[$(Figure::$figure,)+];

            /// The name, the kind and the unit.
            pub(super) fn describe(self) -> (&'static str, Kind, &'static str) {
                match self {
                    $(Figure::$figure => ($name, Kind::$kind, $unit),)+
                }
            }
        }
    };
}

// The file stores the position in this list, so add a figure only at the end.
//
// `deletes` counts operations, not keys. `disk_free_bytes` is from the previous save, and 0 only if it is unknown.
figures! {
    Requests "requests" Count "";
    Errors "errors" Count "";
    ReceivedBytes "received_bytes" Count "bytes";
    SentBytes "sent_bytes" Count "bytes";
    Puts "puts" Count "";
    Deletes "deletes" Count "";
    Revisions "revisions" Count "";
    CompactedRevisions "compacted_revisions" Count "";
    WatchEvents "watch_events" Count "";
    LeasesGranted "leases_granted" Count "";
    LeasesExpired "leases_expired" Count "";
    ProposalsFailed "proposals_failed" Count "";
    LeaderChanges "leader_changes" Count "";
    FailedHandshakes "failed_handshakes" Count "";
    RejectedLogins "rejected_logins" Count "";
    LimitRejections "limit_rejections" Count "";
    BackupFailures "backup_failures" Count "";
    PeerSentBytes "peer_sent_bytes" Count "bytes";
    LogBytes "log_bytes" Count "bytes";
    DeviceReadBytes "device_read_bytes" Count "bytes";
    Cpu "cpu" Count "us";
    Paused "paused" Count "us";
    Warnings "warnings" Count "";
    RequestLatency "request_latency" Latency "us";
    ReadLatency "read_latency" Latency "us";
    WriteLatency "write_latency" Latency "us";
    SyncLatency "sync_latency" Latency "us";
    PeerRoundTrip "peer_round_trip" Latency "us";
    Keys "keys" Level "";
    DataBytes "data_bytes" Level "bytes";
    FileBytes "file_bytes" Level "bytes";
    QuotaBytes "quota_bytes" Level "bytes";
    DiskFreeBytes "disk_free_bytes" Level "bytes";
    Leases "leases" Level "";
    Watchers "watchers" Level "";
    Connections "connections" Level "";
    OpenFiles "open_files" Level "";
    IsLeader "is_leader" Level "";
    MemoryBytes "memory_bytes" Peak "bytes";
    SlowWatchers "slow_watchers" Peak "";
    ApplyLag "apply_lag" Peak "";
    ProposalsPending "proposals_pending" Peak "";
    UnsentBytes "unsent_bytes" Peak "bytes";
    DiskStall "disk_stall" Peak "us";
    NoLeader "no_leader" Peak "";
    PeerUnreachable "peer_unreachable" Peak "";
    CpuWait "cpu_wait" Count "us";
    AuditDropped "audit_dropped" Count "";
    Unsuccessful "unsuccessful" Count "";
    LockWaiters "lock_waiters" Peak "";
    PeerDisconnects "peer_disconnects" Count "";
    CpuThrottled "cpu_throttled" Count "us";
    IoThrottled "io_throttled" Count "us";
}

impl Figure {
    fn kind(self) -> Kind {
        self.describe().1
    }

    fn is_gauge(self) -> bool {
        matches!(self.kind(), Kind::Level | Kind::Peak)
    }
}

/// A figure with its label.
pub(super) type Series = (Figure, String);

/// One number for each series; for a latency, the sum in microseconds and the count of each bucket. Zeros are omitted.
///
/// In a reading, counts and latencies are totals since the start. In a frame, they are those of its interval.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Figures(pub(super) BTreeMap<Series, Vec<u64>>);

impl Figures {
    /// Adds to a count, or sets a gauge.
    pub fn add(&mut self, figure: Figure, label: &str, value: u64) {
        self.combine((figure, label.to_owned()), &[value]);
    }

    /// Adds a histogram: its sum, and the upper bound and the count of each bucket. Times are microseconds.
    pub fn add_latencies(
        &mut self,
        figure: Figure,
        label: &str,
        sum_us: u64,
        buckets: impl IntoIterator<Item = (u64, u64)>,
    ) {
        let mut numbers = [0; 1 + BUCKETS];
        numbers[0] = sum_us;
        for (bound_us, count) in buckets.into_iter().filter(|(_, count)| *count > 0) {
            let bucket = (0..BUCKETS).find(|bucket| FIRST_BOUND_US << bucket >= bound_us);
            numbers[1 + bucket.unwrap_or(BUCKETS - 1)] += count;
        }
        self.combine((figure, label.to_owned()), &numbers);
    }

    pub(super) fn combine(&mut self, series: Series, numbers: &[u64]) {
        let kind = series.0.kind();
        let Some(last) = numbers.iter().take(1 + BUCKETS).rposition(|number| *number > 0) else { return };
        let known = self.0.entry(series).or_default();
        known.resize(known.len().max(last + 1), 0);
        for (known, number) in known.iter_mut().zip(numbers) {
            *known = if kind == Kind::Peak { (*known).max(*number) } else { known.saturating_add(*number) };
        }
    }

    /// The interval between the reading `earlier` and this one. A count that has fallen gives 0.
    pub(super) fn since(&self, earlier: &Figures) -> Figures {
        let mut interval = Figures::default();
        for (series, numbers) in &self.0 {
            let before = earlier.0.get(series).filter(|_| !series.0.is_gauge());
            let before = before.into_iter().flatten().copied().chain(std::iter::repeat(0));
            let rises: Vec<_> =
                numbers.iter().zip(before).map(|(now, was)| now.saturating_sub(was)).collect();
            interval.combine(series.clone(), &rises);
        }
        interval
    }

    /// Extends this interval by the next one.
    pub(super) fn append(&mut self, next: &Figures) {
        self.0.retain(|(figure, _), _| figure.kind() != Kind::Level);
        next.0.iter().for_each(|(series, numbers)| self.combine(series.clone(), numbers));
    }

    pub(super) fn gauges(&self) -> Figures {
        let gauges = self.0.iter().filter(|((figure, _), _)| figure.is_gauge());
        Figures(gauges.map(|(series, numbers)| (series.clone(), numbers.clone())).collect())
    }

    /// The `max` series of each figure with the largest count, or the largest sum of latencies.
    pub(super) fn largest(&self, max: usize) -> BTreeSet<Series> {
        let mut all: Vec<_> = self.0.iter().collect();
        all.sort_by_key(|((figure, _), numbers)| (*figure, std::cmp::Reverse(numbers[0])));
        let figures = all.chunk_by(|(one, _), (other, _)| one.0 == other.0);
        figures.flat_map(|own| own.iter().take(max)).map(|(series, _)| Series::clone(series)).collect()
    }

    /// Sums up the series that are not `kept` under the label "other".
    pub(super) fn keep(&mut self, kept: &BTreeSet<Series>) {
        for (series, numbers) in std::mem::take(&mut self.0) {
            let series = if kept.contains(&series) { series } else { (series.0, OTHER.to_owned()) };
            self.combine(series, &numbers);
        }
    }
}

/// The mean, the count and the 99th percentile of the numbers of a latency.
pub(super) fn summarize_latencies(numbers: &[u64]) -> [u64; 3] {
    let Some((sum_us, buckets)) = numbers.split_first() else { return [0; 3] };
    let count = buckets.iter().copied().fold(0, u64::saturating_add);
    let mut below = 0_u64;
    let reaches_p99 = |own: &u64| {
        below = below.saturating_add(*own);
        below >= count - count / 100
    };
    match buckets.iter().position(reaches_p99) {
        Some(bucket) if count > 0 => [sum_us / count, count, FIRST_BOUND_US << bucket],
        _ => [0; 3],
    }
}
