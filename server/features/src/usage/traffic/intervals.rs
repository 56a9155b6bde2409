//! A bounded number of samples for each interval of time.

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use base::threads::lock;
use bytes::Bytes;
use server_base::admin_api::gravenpb as pb;

use super::{SHORT_STEP_MS, Sample, Traffic};

pub(super) struct Intervals {
    pub(super) step_ms: u64,
    /// The number of samples in a completed interval.
    capacity: usize,
    /// The number of samples in all completed intervals.
    total_capacity: usize,
    /// Oldest first, each with its start in steps. Intervals without samples are absent.
    intervals: VecDeque<(u64, Vec<Sample>)>,
    random: Cell<u64>,
}

impl Intervals {
    /// The number of completed intervals.
    pub(super) const KEPT: u64 = 60;

    pub(super) fn new(step_ms: u64, capacity: usize, total_capacity: usize) -> Intervals {
        Intervals {
            step_ms,
            capacity,
            total_capacity,
            intervals: VecDeque::new(),
            random: Cell::new(step_ms),
        }
    }

    pub(super) fn add(&mut self, samples: &[Sample], now_ms: u64) {
        let step = now_ms / self.step_ms;
        while self.intervals.pop_front_if(|(start, _)| *start + Intervals::KEPT < step).is_some() {}
        if samples.is_empty() {
            return;
        }
        if self.intervals.back().is_none_or(|(start, _)| *start < step) {
            if let Some((_, completed)) = self.intervals.back_mut() {
                reduce(completed, self.capacity, &self.random);
                completed.shrink_to_fit();
            }
            self.limit_total();
            self.intervals.push_back((step, Vec::new()));
        }
        let (_, open) = self.intervals.back_mut().expect("one was just added");
        open.extend_from_slice(samples);
        if open.len() > 4 * self.capacity {
            reduce(open, self.capacity, &self.random);
        }
    }

    /// Halves the largest intervals, oldest first. Each reduction adds an error, so few large ones beat many small ones.
    fn limit_total(&mut self) {
        while self.intervals.iter().map(|(_, samples)| samples.len()).sum::<usize>() > self.total_capacity {
            let intervals = self.intervals.iter_mut().rev().map(|(_, samples)| samples);
            let largest = intervals.max_by_key(|samples| samples.len()).expect("there are samples");
            let half = largest.len() / 2;
            reduce(largest, half, &self.random);
            largest.shrink_to_fit();
        }
    }

    /// The samples from step `first` on, each with its number of steps after that.
    pub(super) fn since(&self, first: u64) -> impl Iterator<Item = (usize, &Sample)> {
        let intervals = self.intervals.iter().filter(move |(start, _)| *start >= first);
        intervals
            .flat_map(move |(start, all)| all.iter().map(move |sample| ((start - first) as usize, sample)))
    }
}

/// Leaves at most `capacity` samples, without a bias for any subset.
///
/// Samples above a threshold of load stay as they are. Of the others, in the order of their keys, one stays each time
/// their sum passes a multiple of the threshold, and is scaled up to it. So the load of every prefix changes by less than
/// the threshold, which is at most the whole load divided by `capacity`.
pub(super) fn reduce(samples: &mut Vec<Sample>, capacity: usize, random: &Cell<u64>) {
    samples.sort_unstable_by(|one, other| one.identity().cmp(&other.identity()));
    samples.dedup_by(|next, kept| {
        let is_same = next.identity() == kept.identity();
        if is_same {
            kept.sums.add(&next.sums);
        }
        is_same
    });
    if samples.len() <= capacity {
        return;
    }
    let threshold = threshold(samples.iter().map(|sample| sample.sums.load()).collect(), capacity);
    let mut sum = threshold * f64::from(next_random(random)) / (f64::from(u32::MAX) + 1.0);
    samples.retain_mut(|sample| {
        let load = sample.sums.load();
        if load >= threshold {
            return true;
        }
        sum += load;
        let stays = sum >= threshold;
        if stays {
            sum -= threshold;
            sample.sums.scale(threshold / load);
        }
        stays
    });
}

/// The threshold that leaves `capacity` of these loads.
fn threshold(mut loads: Vec<f64>, capacity: usize) -> f64 {
    loads.sort_unstable_by(|one, other| other.total_cmp(one));
    let (mut rest, mut places) = (loads.iter().sum::<f64>(), capacity as f64);
    for load in loads {
        if load * places < rest || places == 1.0 {
            break;
        }
        (rest, places) = (rest - load, places - 1.0);
    }
    rest / places
}

// Chooses the requests that stand for all others.

/// Every second starts with twice this many samples of weight 1. The weight doubles after each further such number.
const SAMPLES_PER_WEIGHT: u32 = 64;
const PERIOD: Duration = Duration::from_secs(1);

/// A stream of requests on one thread. At 250,000 a second, about 830 are sampled.
pub(crate) struct Sampler {
    period_ends: Cell<Option<Instant>>,
    samples: Cell<u32>,
    /// The requests before the next sample.
    to_skip: Cell<u32>,
    random: Cell<u64>,
}

impl Sampler {
    pub(crate) const fn new() -> Sampler {
        Sampler {
            period_ends: Cell::new(None),
            samples: Cell::new(0),
            to_skip: Cell::new(0),
            random: Cell::new(1),
        }
    }

    /// For a sampled request, the number of requests that it stands for.
    #[inline]
    pub(crate) fn sample(&self, now: Instant) -> Option<u32> {
        if self.period_ends.get().is_none_or(|ends| now >= ends) {
            self.period_ends.set(Some(now + PERIOD));
            self.samples.set(0);
        } else if let Some(left) = self.to_skip.get().checked_sub(1) {
            self.to_skip.set(left);
            return None;
        }
        Some(self.take())
    }

    /// Draws a geometric gap, which is the same as choosing each request with the probability `1 / weight`.
    #[cold]
    fn take(&self) -> u32 {
        let weight = self.weight();
        self.samples.set(self.samples.get() + 1);
        let uniform = (f64::from(next_random(&self.random)) + 1.0) / (f64::from(u32::MAX) + 1.0);
        self.to_skip.set(uniform.log(1.0 - 1.0 / f64::from(self.weight())) as u32);
        weight
    }

    fn weight(&self) -> u32 {
        1 << (self.samples.get() / SAMPLES_PER_WEIGHT).saturating_sub(1).min(20)
    }
}

/// SplitMix64. A fixed stride would miss a client whose requests take turns with those of others.
#[inline]
fn next_random(state: &Cell<u64>) -> u32 {
    state.set(state.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
    let mixed = (state.get() ^ (state.get() >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    ((mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb) >> 32) as u32
}

/// The samples of each short step, for the dry run of a limit.
impl Traffic {
    /// Oldest first. Deletions are left out, because no limit rejects them.
    pub(crate) fn steps(
        &self,
        seconds: u64,
        covers: impl Fn(&str, &[u8]) -> bool,
        now_ms: u64,
    ) -> (Vec<pb::LimitStep>, u64) {
        self.collect(now_ms);
        let first = now_ms.saturating_sub(seconds * 1000) / SHORT_STEP_MS;
        let last = (now_ms / SHORT_STEP_MS - first) as usize;
        let mut steps = vec![pb::LimitStep::default(); last + 1];
        let intervals = lock(&self.intervals);
        for (step, sample) in intervals[0].since(first).filter(|(_, sample)| !sample.key.is_deletion) {
            let pb::ClientName { address, user } = &*sample.client;
            if covers(user, &sample.key.bytes) {
                let pb::TrafficSums { reads, writes, read_bytes, write_bytes } = sample.sums.to_message();
                let prefix = Bytes::copy_from_slice(&sample.key.bytes);
                let client = if user.is_empty() { address.clone() } else { format!("{user} at {address}") };
                // Another thread may have collected at a later time.
                steps[step.min(last)].loads.push(pb::LoadFacts {
                    prefix,
                    client,
                    reads,
                    read_bytes,
                    writes,
                    write_bytes,
                });
            }
        }
        (steps, SHORT_STEP_MS / 1000)
    }
}
