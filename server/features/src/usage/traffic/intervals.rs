//! A bounded number of samples for each interval of time.

use std::cell::Cell;
use std::collections::VecDeque;

use super::Sample;
use super::sampler::next_random;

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
