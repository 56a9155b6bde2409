//! Finds the jobs of fio in a text: as [`json`], in the [`normal`] format, or as the last lines of [`etcd_perf`].
//! Any figure of a [`job`] may be missing.

mod etcd_perf;
mod job;
mod json;
mod latencies;
mod normal;

use std::collections::BTreeSet;

use super::results::Results;
use job::Job;

pub(super) fn read(text: &str, results: &mut Results) {
    // A text can have the same job in several formats.
    let mut jobs = json::jobs(text);
    let run = |job: &Job| Some((job.name.clone(), job.runtime_ms? as u64));
    let runs = BTreeSet::from_iter(jobs.iter().filter_map(run));
    jobs.extend(
        normal::jobs(text).into_iter().filter(|job| !run(job).is_some_and(|run| runs.contains(&run))),
    );
    let p99 = |job: &Job| job.syncs.percentile(0.99).map(f64::to_bits);
    let known = BTreeSet::from_iter(jobs.iter().filter_map(p99));
    jobs.extend(
        etcd_perf::jobs(text).into_iter().filter(|job| !p99(job).is_some_and(|p99| known.contains(&p99))),
    );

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
