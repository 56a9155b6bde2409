//! Finds the jobs of fio in a text: as [`json`], in the [`normal`] format, or as the last lines of [`etcd_perf`].
//! Any figure of a [`job`] may be missing.

mod etcd_perf;
mod job;
mod json;
mod latencies;
mod normal;
mod raw_device;

use std::collections::{BTreeMap, BTreeSet};

use super::results::Results;
use job::Job;

pub(super) fn read(text: &str, results: &mut Results) {
    // A text can have the same job in several formats.
    let mut jobs = json::jobs(text);
    merge(&mut jobs, normal::jobs(text));
    let bits = |&(share, us): &(f64, f64)| [share, us].map(f64::to_bits);
    let known = BTreeSet::from_iter(jobs.iter().flat_map(|job| &job.syncs.percentiles).map(bits));
    let is_known = |job: &Job| job.syncs.percentiles.iter().all(|step| known.contains(&bits(step)));
    jobs.extend(etcd_perf::jobs(text).into_iter().filter(|job| job.has_cut_latency || !is_known(job)));

    if !jobs.is_empty() {
        results.notes.extend(raw_device::remark(text));
    }
    for (index, job) in jobs.iter().enumerate() {
        let number = if jobs.len() == 1 { "the job".to_owned() } else { format!("job {}", index + 1) };
        let name = match job.name.as_str() {
            "" => number,
            name => format!("{number} ({:.40})", name.replace(char::is_control, "?")),
        };
        match job.result(name) {
            Ok(syncs) => results.syncs.push(syncs),
            Err(left_out) => results.left_out.push(left_out),
        }
    }
}

/// Adds the jobs that are new. A run that is in both lists keeps the syncs that were shortened less.
fn merge(jobs: &mut Vec<Job>, more: Vec<Job>) {
    // With --runtime, only the count tells two runs apart.
    let run = |job: &Job| Some((job.name.clone(), job.runtime_ms? as u64, job.writes.count? as u64));
    let figures = |job: &Job| (job.syncs.max.is_some(), job.syncs.percentiles.len());
    let mut unmatched = BTreeMap::<_, Vec<usize>>::new();
    for (index, job) in jobs.iter().enumerate().rev() {
        if let Some(run) = run(job) {
            unmatched.entry(run).or_default().push(index);
        }
    }
    for job in more {
        match run(&job).and_then(|run| unmatched.get_mut(&run)?.pop()) {
            Some(index) if figures(&job) > figures(&jobs[index]) => jobs[index].syncs = job.syncs,
            Some(_) => {}
            None => jobs.push(job),
        }
    }
}
