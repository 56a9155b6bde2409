//! The statistics of a load.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use base::threads::lock;

use super::document::Streamed;
use super::limit::ThreadUsage;
use crate::measure::{Latencies, Timeline};
use crate::runner::CATCH_UP_TIMEOUT;

/// Failures are counted by message. This limits the distinct messages, which the server controls.
const MAX_FAILURE_TEXTS: usize = 50;
const OTHERS: &str = "other failures";
/// The name of the counter of valid reads that found no key.
pub(crate) const EMPTY_READS: &str = "of the reads found no key: --fill puts the key space before it is read";

/// Latencies by kind, and failure counts by message.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stats {
    kinds: Vec<(&'static str, Timeline)>,
    /// The primary samples that have not been published for the progress line.
    recent: Latencies,
    failures: BTreeMap<String, u64>,
    /// The number of failures that were wrong responses.
    pub(crate) wrong: u64,
    pub(crate) lost_connections: u64,
    /// From the start of the measurement to the last response, or to the end of an open loop if that is later.
    pub(crate) duration: Duration,
    /// If set, only this kind counts toward the overall throughput and latency.
    pub(crate) headline: Option<usize>,
    /// The kinds that are parts or effects of others. They are excluded from the overall throughput and latency.
    pub(crate) secondary: &'static [usize],
    /// The duration of each kind that ran during the setup.
    before: BTreeMap<&'static str, Duration>,
    /// The counters specific to this load, by name.
    pub(crate) counts: BTreeMap<&'static str, u64>,
    pub(crate) streamed: Option<Streamed>,
    /// That of the busiest thread.
    pub(crate) usage: ThreadUsage,
    /// The primary successes that have ended in each second.
    pub(super) completed: Vec<u64>,
}

impl Stats {
    pub(crate) fn new(kinds: &[&'static str]) -> Stats {
        Stats { kinds: kinds.iter().map(|name| (*name, Timeline::new())).collect(), ..Stats::default() }
    }

    /// Takes the timelines of the first kinds.
    pub(super) fn of(kinds: &[&'static str], timelines: Vec<Timeline>, duration: Duration) -> Stats {
        Stats { kinds: kinds.iter().copied().zip(timelines).collect(), duration, ..Stats::default() }
    }

    /// Records `count` successes with the same times, which are relative to the start of the measurement.
    pub(super) fn successes_at(
        &mut self,
        kind: usize,
        started: Duration,
        completed_at: Duration,
        count: u64,
    ) {
        let latency = completed_at.saturating_sub(started);
        self.kinds[kind].1.record_many_at(started, latency, count);
        if self.is_primary(kind) {
            self.recent.record_many(latency, count);
            let second = completed_at.as_secs() as usize;
            self.completed.resize(self.completed.len().max(second + 1), 0);
            self.completed[second] += count;
        }
        self.duration = self.duration.max(completed_at);
    }

    /// Publishes the recent samples for the progress line.
    pub(super) fn show(&mut self, live: &LiveLatencies) {
        live.publish(&mut self.recent);
    }

    /// Records a sample from the setup. `since` is its start, relative to the first sample of its kind.
    pub(crate) fn before(&mut self, kind: usize, since: Duration, latency: Duration) {
        let (name, timeline) = &mut self.kinds[kind];
        timeline.record_at(since, latency);
        let duration = self.before.entry(*name).or_default();
        *duration = (*duration).max(since + latency);
    }

    pub(crate) fn setup_duration(&self, kind: &str) -> Option<Duration> {
        self.before.get(kind).copied()
    }

    pub(crate) fn failure(&mut self, text: &str, completed_at: Duration) {
        self.add_failures(text, 1);
        self.duration = self.duration.max(completed_at);
    }

    pub(crate) fn add_failures(&mut self, text: &str, count: u64) {
        if let Some(known) = self.failures.get_mut(text) {
            *known += count;
        } else {
            let text = if self.failures.len() < MAX_FAILURE_TEXTS { text } else { OTHERS };
            *self.failures.entry(text.to_owned()).or_default() += count;
        }
    }

    /// Records the requests of an open loop that were given up, because the target is too far behind.
    pub(super) fn add_unsent(&mut self, count: u64) {
        let text = format!(
            "never sent: no client became free within {CATCH_UP_TIMEOUT:?} after the end of the load"
        );
        if count > 0 {
            self.add_failures(&text, count);
        }
    }

    /// Adds the statistics of another thread with the same start.
    pub(crate) fn merge(&mut self, other: &Stats) {
        for ((_, mine), (_, theirs)) in self.kinds.iter_mut().zip(&other.kinds) {
            mine.merge(theirs);
        }
        for (text, count) in &other.failures {
            self.add_failures(text, *count);
        }
        add_counts(&mut self.completed, &other.completed);
        self.usage = self.usage.busier(other.usage);
        self.wrong += other.wrong;
        self.lost_connections += other.lost_connections;
        self.duration = self.duration.max(other.duration);
        self.headline = self.headline.or(other.headline);
        for (kind, duration) in &other.before {
            let mine = self.before.entry(*kind).or_default();
            *mine = (*mine).max(*duration);
        }
        for (what, count) in &other.counts {
            self.count(what, *count);
        }
        // Only one thread reads snapshots.
        self.streamed = self.streamed.or(other.streamed);
    }

    /// Increments a load-specific counter.
    pub(crate) fn count(&mut self, what: &'static str, more: u64) {
        *self.counts.entry(what).or_default() += more;
    }

    /// Whether a kind counts toward the overall throughput and latency.
    fn is_primary(&self, kind: usize) -> bool {
        self.headline.is_none_or(|headline| headline == kind) && !self.secondary.contains(&kind)
    }

    fn primary(&self) -> impl Iterator<Item = &Timeline> {
        self.kinds
            .iter()
            .enumerate()
            .filter(|(kind, _)| self.is_primary(*kind))
            .map(|(_, (_, timeline))| timeline)
    }

    pub(crate) fn kinds(&self) -> impl Iterator<Item = (&'static str, &Timeline)> {
        self.kinds.iter().map(|(name, timeline)| (*name, timeline))
    }

    pub(crate) fn failures(&self) -> &BTreeMap<String, u64> {
        &self.failures
    }

    pub(crate) fn successes(&self) -> u64 {
        self.primary().map(|timeline| timeline.total().count()).sum()
    }

    pub(crate) fn failed(&self) -> u64 {
        self.failures.values().sum()
    }

    /// The merged latencies of the primary kinds.
    pub(crate) fn latencies(&self) -> Latencies {
        let mut all = Latencies::new();
        self.primary().for_each(|timeline| all.merge(timeline.total()));
        all
    }
}

pub(super) fn add_counts(sums: &mut Vec<u64>, more: &[u64]) {
    sums.resize(sums.len().max(more.len()), 0);
    sums.iter_mut().zip(more).for_each(|(sum, count)| *sum = sum.saturating_add(*count));
}

/// One load thread's latencies for the progress line. It only hands off its samples, and the main thread computes the
/// percentiles.
#[derive(Default)]
pub(super) struct LiveLatencies {
    slot: Mutex<Latencies>,
}

impl LiveLatencies {
    /// Moves `recent` into the slot without blocking. If the slot is full or locked, `recent` is kept for the next
    /// call.
    pub(super) fn publish(&self, recent: &mut Latencies) {
        if let Ok(mut slot) = self.slot.try_lock()
            && slot.count() == 0
        {
            std::mem::swap(&mut *slot, recent);
        }
    }

    /// Moves the slot's samples into `sum`.
    pub(super) fn collect(&self, sum: &mut Latencies) {
        let mut slot = lock(&self.slot);
        if slot.count() > 0 {
            sum.merge(&slot);
            *slot = Latencies::new();
        }
    }
}

/// The kind of a successful request, and the time from when it was due to its response.
type Request = (&'static str, Range<Instant>);

/// The single requests of a load, for a caller that learns only later which period it measures.
#[derive(Default)]
pub(crate) struct Trace {
    requests: Mutex<Vec<Request>>,
}

impl Trace {
    pub(super) fn requests(&self) -> MutexGuard<'_, Vec<Request>> {
        lock(&self.requests)
    }

    /// The requests of this kind that were due in `period`.
    pub(crate) fn timeline(&self, kind: &str, period: &Range<Instant>) -> Timeline {
        let mut timeline = Timeline::new();
        for (_, time) in
            self.requests().iter().filter(|(name, time)| *name == kind && period.contains(&time.start))
        {
            timeline.record_at(time.start - period.start, time.end - time.start);
        }
        timeline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_all_results_and_limits_failure_texts() {
        let mut stats = Stats::new(&["a", "b"]);
        let ms = Duration::from_millis;
        stats.successes_at(0, ms(10), ms(15), 1);
        stats.successes_at(1, ms(10), ms(1500), 1);
        for number in 0..100 {
            stats.failure(&format!("failure {number}"), ms(20));
            stats.failure("failure 0", ms(20));
        }
        let mut whole = Stats::new(&["a", "b"]);
        whole.merge(&stats);
        whole.merge(&stats);
        assert_eq!((whole.successes(), whole.failed(), whole.duration), (4, 400, ms(1500)));
        assert_eq!(whole.failures()["failure 0"], 202);
        assert_eq!(whole.failures().len(), MAX_FAILURE_TEXTS + 1);
        assert_eq!(whole.failures()[OTHERS], 100);
        assert_eq!(whole.latencies().count(), 4);
    }

    #[test]
    fn hands_off_each_sample_once_without_blocking() {
        let live = LiveLatencies::default();
        let (mut recent, mut sum) = (Latencies::new(), Latencies::new());
        recent.record(Duration::from_millis(1));
        live.publish(&mut recent);
        recent.record(Duration::from_millis(2));
        // The slot is first full, and then locked.
        live.publish(&mut recent);
        live.collect(&mut sum);
        assert_eq!((sum.count(), recent.count()), (1, 1));
        let locked = live.slot.lock().unwrap();
        live.publish(&mut recent);
        drop(locked);
        assert_eq!(recent.count(), 1);
        live.publish(&mut recent);
        live.collect(&mut sum);
        live.collect(&mut sum);
        assert_eq!((sum.count(), recent.count()), (2, 0));
    }

    #[test]
    fn a_request_belongs_to_the_period_in_which_it_was_due() {
        let (trace, start) = (Trace::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let requests = [("put", 0, 2), ("get", 1, 2), ("put", 2, 9), ("put", 3, 4)];
        trace.requests().extend(requests.map(|(kind, due, ended)| (kind, at(due)..at(ended))));
        let puts = trace.timeline("put", &(at(1)..at(3)));
        assert_eq!(Vec::from_iter(puts.intervals().map(|second| second.count())), [0, 1]);
    }
}
