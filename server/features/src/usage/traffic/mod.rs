//! Recent reads and writes by prefix.
//!
//! The statistics keep weighted samples of requests, and no table of prefixes. So their memory does not depend on the
//! number of prefixes, and each report can choose its own prefix, separator and rights.

mod intervals;
mod sampler;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex};

use base::threads::lock;
use bytes::Bytes;
use intervals::Intervals;
pub(crate) use sampler::Sampler;
use server_base::admin_api::gravenpb as pb;

use crate::usage::Scope;
use crate::usage::grouping::Grouping;
use crate::usage::limits::{MAX_TRAFFIC_SECONDS, or_default};
use crate::usage::request_key::RequestKey;

const DEFAULT_SECONDS: usize = 10;
const SHORT_STEP_MS: u64 = 2000;
const LONG_STEP_MS: u64 = MAX_TRAFFIC_SECONDS as u64 * 1000 / Intervals::KEPT;
/// The samples in a step. An eighth of a step's load is known to 3%, or better.
const SHORT_STEP_SAMPLES: usize = 256;
/// The samples in a new long step, and in all of them. So the memory stops growing after eight minutes, and after an
/// hour each step has about 128.
const LONG_STEP_SAMPLES: usize = 1024;
const ALL_LONG_STEP_SAMPLES: usize = 8 * LONG_STEP_SAMPLES;
/// Further samples are lost if nothing collects them.
const MAX_UNCOLLECTED: usize = 32 << 10;
/// The bytes that load a member as much as one request.
const BYTES_PER_REQUEST: f64 = 4096.0;

/// Reads, writes, read bytes and written bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Sums([f64; 4]);

impl Sums {
    pub(crate) fn of_requests(count: u32, is_write: bool, bytes_each: usize) -> Sums {
        let (count, bytes) = (f64::from(count), f64::from(count) * bytes_each as f64);
        Sums(if is_write { [0.0, count, 0.0, bytes] } else { [count, 0.0, bytes, 0.0] })
    }

    fn load(&self) -> f64 {
        let [reads, writes, read_bytes, write_bytes] = self.0;
        reads + writes + (read_bytes + write_bytes) / BYTES_PER_REQUEST
    }

    fn add(&mut self, other: &Sums) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, more)| *sum += more);
    }

    fn scale(&mut self, factor: f64) {
        self.0 = self.0.map(|sum| sum * factor);
    }

    pub(crate) fn to_message(self) -> pb::TrafficSums {
        let [reads, writes, read_bytes, write_bytes] = self.0.map(|sum| sum.round() as u64);
        pb::TrafficSums { reads, writes, read_bytes, write_bytes }
    }
}

/// Requests of one client for one key.
#[derive(Clone)]
pub(crate) struct Sample {
    pub(crate) key: Arc<RequestKey>,
    pub(crate) client: Arc<pb::ClientName>,
    pub(crate) sums: Sums,
}

impl Sample {
    fn identity(&self) -> (&RequestKey, &str, &str) {
        (&self.key, &self.client.address, &self.client.user)
    }
}

/// Times are milliseconds since the statistics were created.
pub(crate) struct Traffic {
    /// The only lock that the event loops take.
    uncollected: Mutex<Vec<Sample>>,
    /// The same samples in short and in long steps.
    intervals: Mutex<[Intervals; 2]>,
    /// The same samples until the next frame of the record takes them.
    pub(crate) unrecorded: Mutex<Vec<Sample>>,
}

impl Default for Traffic {
    fn default() -> Traffic {
        let intervals = [
            Intervals::new(SHORT_STEP_MS, SHORT_STEP_SAMPLES, SHORT_STEP_SAMPLES * Intervals::KEPT as usize),
            Intervals::new(LONG_STEP_MS, LONG_STEP_SAMPLES, ALL_LONG_STEP_SAMPLES),
        ];
        Traffic {
            uncollected: Mutex::default(),
            intervals: Mutex::new(intervals),
            unrecorded: Mutex::default(),
        }
    }
}

impl Traffic {
    pub(crate) fn record(&self, sample: Sample) {
        let mut uncollected = lock(&self.uncollected);
        if uncollected.len() < MAX_UNCOLLECTED {
            uncollected.push(sample);
        }
    }

    /// Assigns the recorded samples to the current time.
    pub(crate) fn collect(&self, now_ms: u64) {
        let mut intervals = lock(&self.intervals);
        let samples = std::mem::take(&mut *lock(&self.uncollected));
        intervals.iter_mut().for_each(|intervals| intervals.add(&samples, now_ms));
        let mut unrecorded = lock(&self.unrecorded);
        unrecorded.extend(samples);
        if unrecorded.len() > 4 * SHORT_STEP_SAMPLES {
            intervals::reduce(&mut unrecorded, SHORT_STEP_SAMPLES, &Cell::new(now_ms));
        }
    }

    /// The response without its header and `start_ms`.
    pub(crate) fn report(
        &self,
        request: &pb::TrafficRequest,
        scope: &Scope,
        now_ms: u64,
    ) -> pb::TrafficResponse {
        self.collect(now_ms);
        let window_ms = or_default(request.seconds, DEFAULT_SECONDS) as u64 * 1000;
        let both = lock(&self.intervals);
        let intervals = &both[usize::from(window_ms > SHORT_STEP_MS * Intervals::KEPT)];
        let (step_ms, first) = (intervals.step_ms, now_ms.saturating_sub(window_ms) / intervals.step_ms);
        let steps = (now_ms / step_ms - first + 1) as usize;
        let below =
            intervals.since(first).filter(|(_, sample)| sample.key.bytes.starts_with(&request.prefix));
        // Another thread may have collected at a later time.
        let mut samples: Vec<_> = below.map(|(step, sample)| (step.min(steps - 1), sample.clone())).collect();
        drop(both);
        samples.retain(|(_, sample)| sample.key.is_visible(scope));
        let (rows, total) = group_into_rows(&samples, request, scope, steps);
        let duration_ms = (now_ms - first * step_ms).max(1);
        pb::TrafficResponse {
            rows,
            total: Some(total),
            duration_ms,
            step_ms,
            ..pb::TrafficResponse::default()
        }
    }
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

const DEFAULT_ROWS: usize = 20;
/// Without a depth, a prefix gets a row of its own if it has this share of the load.
const NOTICEABLE_SHARE: f64 = 0.02;
/// Fewer samples may stand together by chance.
const MIN_SAMPLES: usize = 3;
const MAX_CHOSEN_DEPTH: usize = 8;

/// A sample with the number of its step.
type Timed = (usize, Sample);

/// The busiest rows, and the sum of all samples.
fn group_into_rows(
    samples: &[Timed],
    request: &pb::TrafficRequest,
    scope: &Scope,
    steps: usize,
) -> (Vec<pb::TrafficRow>, pb::TrafficRow) {
    let grouping = Grouping::new(&request.prefix, &request.separator, request.depth);
    let names = match request.depth {
        0 => noticeable_prefixes(samples, grouping),
        _ => samples.iter().map(|(_, sample)| grouping.child_or_key(&sample.key.bytes)).collect(),
    };
    let mut groups = BTreeMap::<&[u8], Vec<&Timed>>::new();
    names.into_iter().zip(samples).for_each(|(name, sample)| groups.entry(name).or_default().push(sample));
    let mut groups: Vec<_> =
        groups.into_iter().map(|(name, own)| (sum(own.iter().copied()).load(), name, own)).collect();
    groups.sort_by(|one, other| other.0.total_cmp(&one.0));
    groups.truncate(or_default(request.limit, DEFAULT_ROWS));
    let row = |name: &[u8], own: &[&Timed]| {
        let mut by_step = vec![Sums::default(); if request.with_steps { steps } else { 0 }];
        own.iter().filter(|_| request.with_steps).for_each(|(step, sample)| by_step[*step].add(&sample.sums));
        pb::TrafficRow {
            prefix: Bytes::copy_from_slice(name),
            sums: Some(sum(own.iter().copied()).to_message()),
            steps: by_step.into_iter().map(Sums::to_message).collect(),
            top_client: scope.is_root().then(|| top_client(own)).flatten(),
        }
    };
    let rows = groups.iter().map(|(_, name, own)| row(name, own)).collect();
    (rows, row(&request.prefix, &samples.iter().collect::<Vec<_>>()))
}

/// For each sample, the longest prefix that has a noticeable load apart from its longer such prefixes.
fn noticeable_prefixes(samples: &[Timed], grouping: Grouping) -> Vec<&[u8]> {
    let noticeable = sum(samples.iter()).load() * NOTICEABLE_SHARE;
    let (mut names, mut chosen) = (vec![None; samples.len()], HashSet::new());
    // The first round is for whole keys.
    for depth in [None].into_iter().chain((1..=MAX_CHOSEN_DEPTH).rev().map(Some)) {
        let name_of = |index: usize| {
            let key = &samples[index].1.key.bytes[..];
            depth.map_or(key, |depth| &key[..Grouping { depth, ..grouping }.child_len(key).0])
        };
        let left: Vec<_> = (0..samples.len()).filter(|index| names[*index].is_none()).collect();
        let mut loads = HashMap::<&[u8], (f64, usize)>::new();
        for &index in &left {
            let (load, count) = loads.entry(name_of(index)).or_default();
            (*load, *count) = (*load + samples[index].1.sums.load(), *count + 1);
        }
        let is_sure = |load: f64, count| count >= MIN_SAMPLES || load >= noticeable * MIN_SAMPLES as f64;
        loads.retain(|_, (load, count)| *load >= noticeable && is_sure(*load, *count));
        chosen.extend(loads.into_keys());
        left.into_iter()
            .for_each(|index| names[index] = Some(name_of(index)).filter(|name| chosen.contains(name)));
    }
    let rest = |index: usize| &samples[index].1.key.bytes[..grouping.prefix_len];
    names.into_iter().enumerate().map(|(index, name)| name.unwrap_or_else(|| rest(index))).collect()
}

fn sum<'a>(samples: impl Iterator<Item = &'a Timed>) -> Sums {
    let mut sums = Sums::default();
    samples.for_each(|(_, sample)| sums.add(&sample.sums));
    sums
}

fn top_client(samples: &[&Timed]) -> Option<pb::ClientName> {
    let mut loads = HashMap::<&pb::ClientName, f64>::new();
    samples.iter().for_each(|(_, sample)| *loads.entry(&sample.client).or_default() += sample.sums.load());
    loads.into_iter().max_by(|one, other| one.1.total_cmp(&other.1)).map(|(name, _)| name.clone())
}
