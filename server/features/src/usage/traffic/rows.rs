//! Groups samples into the rows of a report.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use server_base::admin_api::gravenpb as pb;

use super::{Sample, Sums};
use crate::usage::limits::or_default;
use crate::usage::prefix::Grouping;
use crate::usage::scope::Scope;

const DEFAULT_ROWS: usize = 20;
/// Without a depth, a prefix gets a row of its own if it has this share of the load.
const NOTICEABLE_SHARE: f64 = 0.02;
/// Fewer samples may stand together by chance.
const MIN_SAMPLES: usize = 3;
const MAX_CHOSEN_DEPTH: usize = 8;

/// A sample with the number of its step.
type Timed = (usize, Sample);

/// The busiest rows, and the sum of all samples.
pub(super) fn group(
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
