//! Latency histograms per time interval. A single histogram would hide when a latency occurred.

use std::collections::VecDeque;
use std::time::Duration;

use prost::encoding::{decode_varint, encode_varint};
use serde::{Deserialize, Serialize};

use crate::measure::latencies::Latencies;

/// The number of recent intervals kept as dense histograms. Recording into an older interval is slow.
const MAX_DENSE_INTERVALS: usize = 4;

/// One histogram for each interval since the start, and one for the total.
///
/// A dense histogram takes 250 KB, so only the newest intervals have one. Older intervals store only their non-empty
/// buckets, in two or three bytes each.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(into = "Serialized", try_from = "Serialized")]
pub struct Timeline {
    interval: Duration,
    total: Latencies,
    /// The older intervals, from the start.
    closed: Vec<Buckets>,
    /// The newest intervals, which follow `closed`.
    open: VecDeque<Latencies>,
}

impl Timeline {
    /// An empty timeline with one-second intervals.
    pub fn new() -> Timeline {
        Timeline::by(Duration::from_secs(1))
    }

    /// An empty timeline with the given interval.
    ///
    /// # Panics
    ///
    /// If the interval is zero.
    pub fn by(interval: Duration) -> Timeline {
        assert!(!interval.is_zero(), "the interval must not be zero");
        Timeline { interval, total: Latencies::new(), closed: Vec::new(), open: VecDeque::new() }
    }

    /// Records one sample. In an open loop, both arguments refer to the intended start of the request.
    pub fn record_at(&mut self, since_start: Duration, latency: Duration) {
        self.record_many_at(since_start, latency, 1);
    }

    /// Records `count` equal samples.
    pub(crate) fn record_many_at(&mut self, since_start: Duration, latency: Duration, count: u64) {
        self.total.record_many(latency, count);
        let index = (since_start.as_nanos() as u64 / (self.interval.as_nanos() as u64).max(1)) as usize;
        while self.closed.len() + self.open.len() <= index {
            self.extend();
        }
        match index.checked_sub(self.closed.len()) {
            Some(open) => self.open[open].record_many(latency, count),
            None => {
                let nanos = self.total.histogram().highest_equivalent(Latencies::nanos(latency));
                self.closed[index].merge([(nanos, count)]);
            }
        }
    }

    /// Adds the samples of a timeline with the same start.
    ///
    /// # Panics
    ///
    /// If the intervals differ.
    pub fn merge(&mut self, other: &Timeline) {
        assert_eq!(self.interval, other.interval, "merged timelines must have the same interval");
        self.total.merge(&other.total);
        while self.len() < other.len() {
            self.extend();
        }
        for index in 0..other.len() {
            let counts = other.counts(index);
            match index.checked_sub(self.closed.len()) {
                Some(open) => self.open[open].record_counts(counts),
                None => self.closed[index].merge(counts),
            }
        }
    }

    /// The length of an interval.
    pub fn interval(&self) -> Duration {
        self.interval
    }

    /// The number of intervals, up to the last one with a sample.
    pub fn len(&self) -> usize {
        self.closed.len() + self.open.len()
    }

    /// Whether there are no samples.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The histogram of all samples.
    pub fn total(&self) -> &Latencies {
        &self.total
    }

    /// The histogram of each interval from the start, including empty ones.
    pub fn intervals(&self) -> impl Iterator<Item = Latencies> + '_ {
        (0..self.len()).map(|index| Buckets::of(self.counts(index)).into())
    }

    /// The (nanoseconds, count) pairs of one interval, in ascending order. Empty if the interval does not exist.
    pub fn counts(&self, index: usize) -> Vec<(u64, u64)> {
        match index.checked_sub(self.closed.len()) {
            None => self.closed[index].iter().collect(),
            Some(open) => self.open.get(open).map_or_else(Vec::new, |open| counts_of(open).collect()),
        }
    }

    /// Appends an interval, and compacts the oldest dense one.
    fn extend(&mut self) {
        if self.open.len() < MAX_DENSE_INTERVALS {
            return self.open.push_back(Latencies::new());
        }
        let mut oldest = self.open.pop_front().expect("there is a dense interval");
        self.closed.push(Buckets::of(counts_of(&oldest)));
        oldest.clear();
        self.open.push_back(oldest);
    }
}

/// The (nanoseconds, count) pairs, in ascending order.
fn counts_of(latencies: &Latencies) -> impl Iterator<Item = (u64, u64)> + '_ {
    let recorded = latencies.histogram().iter_recorded();
    recorded.map(|bucket| (bucket.value_iterated_to(), bucket.count_since_last_iteration()))
}

impl Default for Timeline {
    fn default() -> Timeline {
        Timeline::new()
    }
}

impl PartialEq for Timeline {
    fn eq(&self, other: &Timeline) -> bool {
        self.interval == other.interval
            && self.len() == other.len()
            && (0..self.len()).all(|index| self.counts(index) == other.counts(index))
    }
}

/// The JSON form. Only one interval at a time becomes a dense histogram, because those of a day would take gigabytes.
#[derive(Serialize, Deserialize)]
struct Serialized {
    interval_seconds: f64,
    intervals: Vec<Buckets>,
}

impl From<Timeline> for Serialized {
    fn from(Timeline { interval, mut closed, open, .. }: Timeline) -> Serialized {
        closed.extend(open.into_iter().map(Buckets::from));
        Serialized { interval_seconds: interval.as_secs_f64(), intervals: closed }
    }
}

impl TryFrom<Serialized> for Timeline {
    type Error = &'static str;

    fn try_from(Serialized { interval_seconds, intervals }: Serialized) -> Result<Timeline, &'static str> {
        let interval = Duration::try_from_secs_f64(interval_seconds).ok().filter(|time| !time.is_zero());
        let mut timeline = Timeline::by(interval.ok_or("interval_seconds is not a valid duration")?);
        timeline.total.record_counts(intervals.iter().flat_map(Buckets::iter));
        Ok(Timeline { closed: intervals, ..timeline })
    }
}

/// A compact histogram for closed intervals: (value delta, count) pairs in ascending order of value, encoded as LEB128.
/// Size matters, because one second on a busy disk has about 1,000 distinct values and a run may last a day.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(into = "Latencies", from = "Latencies")]
struct Buckets(Box<[u8]>);

impl From<Latencies> for Buckets {
    fn from(latencies: Latencies) -> Buckets {
        Buckets::of(counts_of(&latencies))
    }
}

impl From<Buckets> for Latencies {
    fn from(buckets: Buckets) -> Latencies {
        let mut latencies = Latencies::new();
        latencies.record_counts(buckets.iter());
        latencies
    }
}

impl Buckets {
    /// The values must be strictly ascending.
    fn of(pairs: impl IntoIterator<Item = (u64, u64)>) -> Buckets {
        let (mut bytes, mut last) = (Vec::new(), 0);
        for (value, count) in pairs {
            debug_assert!(value > last || bytes.is_empty(), "{value} after {last}");
            encode_varint(value - last, &mut bytes);
            encode_varint(count, &mut bytes);
            last = value;
        }
        Buckets(bytes.into())
    }

    /// Yields (value, count).
    fn iter(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let (mut rest, mut last) = (&*self.0, 0);
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let mut take = || decode_varint(&mut rest).expect("the encoding is complete");
            last += take();
            Some((last, take()))
        })
    }

    /// Adds pairs, which must also be in ascending order.
    fn merge(&mut self, more: impl IntoIterator<Item = (u64, u64)>) {
        let (own, mut more) = (self.iter().collect::<Vec<_>>(), more.into_iter().peekable());
        let mut merged = Vec::with_capacity(own.len());
        for (value, count) in own {
            while let Some(pair) = more.next_if(|(other, _)| *other < value) {
                merged.push(pair);
            }
            let same = more.next_if(|(other, _)| *other == value).map_or(0, |(_, count)| count);
            merged.push((value, count + same));
        }
        merged.extend(more);
        *self = Buckets::of(merged);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    fn at(seconds: f64) -> Duration {
        Duration::from_secs_f64(seconds)
    }

    #[test]
    fn records_each_latency_in_its_interval() {
        let mut timeline = Timeline::new();
        timeline.record_at(at(0.2), MILLI);
        timeline.record_at(at(0.9), 2 * MILLI);
        timeline.record_at(at(3.0), 5 * MILLI);
        let counts: Vec<u64> = timeline.intervals().map(|second| second.count()).collect();
        assert_eq!(counts, [2, 0, 0, 1]);
        assert_eq!(timeline.total().count(), 3);
    }

    #[test]
    fn records_a_late_sample_in_a_closed_interval() {
        let mut timeline = Timeline::new();
        timeline.record_at(at(0.0), MILLI);
        timeline.record_at(at(20.0), MILLI);
        timeline.record_at(at(0.5), MILLI);
        timeline.record_at(at(0.6), 7 * MILLI);
        let first = timeline.intervals().next().expect("a first second");
        assert_eq!(first.count(), 3);
        assert_eq!(timeline.counts(0).len(), 2, "equal latencies share a bucket, sparse or dense");
        let sum: u64 = timeline.intervals().map(|second| second.count()).sum();
        assert_eq!(sum, timeline.total().count());
    }

    #[test]
    fn merges_timelines() {
        let (mut whole, mut one, mut two) = (Timeline::new(), Timeline::new(), Timeline::new());
        for number in 0..1000_u32 {
            let (when, latency) = (at(f64::from(number) / 50.0), MILLI * (number % 13 + 1));
            whole.record_at(when, latency);
            if number % 3 == 0 { &mut one } else { &mut two }.record_at(when, latency);
        }
        one.merge(&two);
        assert_eq!(one, whole);
        assert_eq!(one.total(), whole.total());
    }

    #[test]
    fn round_trips_through_json() {
        let mut timeline = Timeline::by(Duration::from_millis(500));
        for number in 0..20 {
            timeline.record_at(at(f64::from(number)), MILLI * (number as u32 + 1));
        }
        let text = serde_json::to_string(&timeline).unwrap();
        let back: Timeline = serde_json::from_str(&text).unwrap();
        assert_eq!(back, timeline);
        assert_eq!(back.total(), timeline.total());
        let broken = text.replace("\"interval_seconds\":0.5", "\"interval_seconds\":-1");
        assert!(serde_json::from_str::<Timeline>(&broken).is_err());
    }

    fn peak_memory() -> u64 {
        base::host::read::<base::host::Status>("/proc/self/status").unwrap().vmhwm.unwrap() << 10
    }

    #[test]
    fn json_of_a_long_run_takes_the_memory_of_an_interval() {
        let mut timeline = Timeline::new();
        (0..500).for_each(|second| timeline.record_at(at(f64::from(second)), MILLI));
        let before = peak_memory();
        let text = serde_json::to_string(&timeline).unwrap();
        let back: Timeline = serde_json::from_str(&text).unwrap();
        // 500 dense histograms would take more than 100 MB.
        let grown = peak_memory() - before;
        assert!(grown < 40 << 20, "{} MiB", grown >> 20);
        assert_eq!(back, timeline);
    }

    #[test]
    fn round_trips_in_a_compact_encoding() {
        let pairs = [(1, 1), (127, u64::MAX), (128, 3), (3_600_000_000_000, 128), (u64::MAX, 1)];
        assert_eq!(Buckets::of(pairs).iter().collect::<Vec<_>>(), pairs);
        assert_eq!(Buckets::default().iter().count(), 0);
        // At 100 us, three significant digits mean steps of 64 ns.
        let usual = Buckets::of((0..1_000).map(|step| (100_000 + step * 64, step % 40 + 1)));
        assert!(usual.0.len() < 2_100, "{}", usual.0.len());
    }

    #[test]
    fn merge_matches_a_map_model() {
        const SEED: u64 = 3;
        let mut random = ChaCha8Rng::seed_from_u64(SEED);
        let (mut buckets, mut model) = (Buckets::default(), BTreeMap::new());
        for _ in 0..200 {
            let count = random.random_range(0..20);
            let more: BTreeMap<u64, u64> =
                (0..count).map(|_| (random.random_range(1..300), random.random_range(1..9))).collect();
            for (value, count) in &more {
                *model.entry(*value).or_insert(0) += count;
            }
            buckets.merge(more);
            assert!(buckets.iter().eq(model.iter().map(|(value, count)| (*value, *count))), "seed {SEED}");
        }
    }
}
