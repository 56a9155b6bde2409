//! Finds the jobs of fio in a text: as [`json`], in the [`normal`] format, or as the last lines of [`etcd_perf`].
//! Any figure of a [`job`] may be missing.

mod etcd_perf;
mod job;
mod json;
mod latencies;
mod normal;

use std::collections::{BTreeMap, BTreeSet};

use job::Job;

use super::results::Results;

pub(super) fn read(text: &str, results: &mut Results) {
    // A text can have the same job in several formats.
    let mut jobs = json::jobs(text);
    merge(&mut jobs, normal::jobs(text));
    let bits = |&(share, us): &(f64, f64)| [share, us].map(f64::to_bits);
    let known = BTreeSet::from_iter(jobs.iter().flat_map(|job| &job.syncs.percentiles).map(bits));
    let is_known = |job: &Job| job.syncs.percentiles.iter().all(|step| known.contains(&bits(step)));
    jobs.extend(etcd_perf::jobs(text).into_iter().filter(|job| job.has_cut_latency || !is_known(job)));

    if !jobs.is_empty() {
        results.notes.extend(raw_device_remark(text));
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

/// In a command line, a job file or JSON. A job whose name is a device uses that device.
const KEYS: [&str; 3] = ["filename", "jobname", "-name"];
/// These follow a job's name in the normal format.
const AFTER_NAME: [&str; 2] = [": (g=", ": (groupid="];
/// What is in `/dev`, but is no disk.
const NO_DISKS: [&str; 5] = ["shm", "hugepages", "mqueue", "fd", "zero"];
/// The limit keeps the time for a long line linear.
const MAX_NAME_CHARS: usize = 200;

/// Finds a job of fio that wrote to a block device instead of a file. A member's syncs also wait for a file system.
///
/// The sentence for the first device that the text names.
fn raw_device_remark(text: &str) -> Option<String> {
    let values = KEYS.iter().flat_map(|key| text.match_indices(key)).filter_map(|(at, key)| {
        let is_comment = text[..at].ends_with(['#', ';']);
        (!is_comment).then(|| value(&text[at + key.len()..]))
    });
    let names = AFTER_NAME.iter().flat_map(|words| text.match_indices(words)).map(|(at, _)| {
        let before = &text[text.floor_char_boundary(at.saturating_sub(MAX_NAME_CHARS))..at];
        before.split_whitespace().next_back().unwrap_or_default().to_owned()
    });
    // A colon separates the files of a job.
    let device =
        values.chain(names).find_map(|list| list.split(':').find(|path| is_disk(path)).map(str::to_owned))?;
    Some(format!(
        "fio used the raw device {:.40}: no file system was measured, and one can make a sync several times slower.",
        device.replace(char::is_control, "?")
    ))
}

/// The value at the start of `=/dev/sdb`, ` '/dev/sdb'` or `" : "\/dev\/sdb",`.
fn value(text: &str) -> String {
    let letters = text.chars().take(MAX_NAME_CHARS).filter(|letter| *letter != '\\');
    let letters = letters.skip_while(|letter| letter.is_whitespace() || "\"'=:".contains(*letter));
    letters.take_while(|letter| !letter.is_whitespace() && !"\"',".contains(*letter)).collect()
}

fn is_disk(path: &str) -> bool {
    match path.strip_prefix("/dev/") {
        Some(rest) => {
            rest.split('/').next().is_some_and(|name| !name.is_empty() && !NO_DISKS.contains(&name))
        }
        // Windows has `\\.\PhysicalDrive1`.
        None => path.to_ascii_lowercase().starts_with(".physicaldrive"),
    }
}
