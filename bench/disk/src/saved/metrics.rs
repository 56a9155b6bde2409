//! Finds the histograms of a member's disk in a text. Of several scrapes of one process, it takes the difference.

use std::collections::BTreeMap;

use base::text::Series;
use bench::measure::units::micros;

use super::MAX_RESULTS;
use super::histogram::{COMMIT_INTERVAL_US, Histogram};
use super::results::{LeftOut, Results, Source, Syncs};
use crate::verdict::rules::{COMMIT_P99_US, SYNC_P99_US};

pub(super) const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds";
pub(super) const COMMITS: &str = "etcd_disk_backend_commit_duration_seconds";
/// The name of [`SYNCS`] in etcd 2.
const OLD_SYNCS: &str = "etcd_wal_fsync_durations_seconds";
/// etcd may also commit after a delete.
const MIN_COMMIT_INTERVAL_US: f64 = COMMIT_INTERVAL_US / 2.0;
const START: &str = "process_start_time_seconds ";

/// The histogram of one process, and the time that it covers.
type Process = (Histogram, Source);

pub(super) fn is_of_graven(text: &str) -> bool {
    text.contains(SYNCS) && text.contains("graven_wal_") && !text.contains("\ngo_info{")
}

pub(super) fn read(text: &str, results: &mut Results) {
    let syncs = processes(&text.replace(OLD_SYNCS, SYNCS), SYNCS, results);
    // Graven's metric of that name measures its checkpoints, which no write waits for.
    let commits = if is_of_graven(text) { Vec::new() } else { processes(text, COMMITS, results) };
    let member = |index: usize, all: usize| match all {
        1 => "the member".to_owned(),
        _ => format!("member {}", index + 1),
    };
    for (index, (histogram, source)) in syncs.iter().enumerate() {
        let own = commits.get(index).filter(|own| commits.len() == syncs.len() && own.1 == *source);
        let found = histogram.syncs(own.map_or(0.0, |own| own.0.count() * MIN_COMMIT_INTERVAL_US));
        let name = member(index, syncs.len());
        if histogram.count() > 0.0 || found.doubt.is_some() {
            results.syncs.push(Syncs { name, source: *source, ..found });
        } else {
            let why = "counts no sync: save it again after some writes".to_owned();
            results.left_out.push(LeftOut { name, why, looks_bad: false });
        }
    }
    for (index, (histogram, source)) in commits.iter().enumerate() {
        let found = histogram.commits();
        let name = format!("the backend of {}", member(index, commits.len()));
        if histogram.count() > 0.0 || found.doubt.is_some() {
            results.commits.push(Syncs { name, source: *source, ..found });
        }
    }
}

fn processes(text: &str, name: &str, results: &mut Results) -> Vec<Process> {
    let (mut all, marks) = (Vec::new(), process_marks(text));
    let has_start_times = text.lines().filter(|line| line.starts_with(START)).count() > 1;
    for (labels, scrapes) in scrapes(text, name, results) {
        // The first and the last scrape of each process.
        let (mut ends, mut latest) = (Vec::<[&Histogram; 2]>::new(), BTreeMap::<_, usize>::new());
        for (index, scrape) in scrapes.iter().enumerate() {
            // Marks that differ, and cannot be assigned to the scrapes, keep all of those apart.
            let mark =
                |marks: &Vec<_>| if marks.len() == scrapes.len() { Ok(marks[index]) } else { Err(index) };
            let process: Vec<Result<&str, usize>> =
                marks.iter().filter(|_| labels.is_empty()).map(mark).collect();
            match latest.get(&process) {
                Some(&at) if scrape.since(ends[at][1]).is_some() => ends[at][1] = scrape,
                _ => {
                    latest.insert(process, ends.len());
                    ends.push([scrape; 2]);
                }
            }
        }
        if ends.len() > 1 && name == SYNCS {
            results.notes.push(
                "Scrapes of different members, or with a restart between them, are judged one by one."
                    .to_owned(),
            );
        }
        if name == SYNCS && labels.is_empty() && !has_start_times && ends.iter().any(may_hide_a_slow_member) {
            let why = format!(
                "has slow syncs, and may be of another member: keep the lines of {}",
                START.trim_end()
            );
            results.left_out.push(LeftOut { name: "the first scrape".to_owned(), why, looks_bad: true });
        }
        all.extend(ends.into_iter().map(|[first, last]| match last.since(first) {
            Some(growth) if growth.count() > 0.0 => (growth, Source::Interval),
            _ => (last.clone(), Source::Scrape),
        }));
    }
    all
}

/// A member that has run for longer can have more in every bucket, but hardly the same number of slow syncs.
fn may_hide_a_slow_member([first, last]: &[&Histogram; 2]) -> bool {
    let [slow_us, _] = first.syncs(0.0).p99_us;
    slow_us > SYNC_P99_US && last.since(first).is_some_and(|growth| growth.syncs(0.0).longest_us >= slow_us)
}

/// What tells processes apart: start times, member IDs, and the addresses and prompts of the commands. Each list is in
/// the order of the text, and has different values.
fn process_marks(text: &str) -> Vec<Vec<&str>> {
    let after = |name: &str| {
        let lines = text.lines().filter(|line| !line.contains("# "));
        Vec::from_iter(lines.filter_map(|line| line.split_once(name)?.1.split_whitespace().next()))
    };
    let words = || text.lines().filter(|line| line.contains("/metrics")).flat_map(str::split_whitespace);
    let addresses = words().filter(|word| word.contains("/metrics") && word.contains(':')).collect();
    let prompts = words().filter_map(|word| word.split_once('@')?.1.split(':').next()).collect();
    let mut marks = vec![after(START), after("etcd_server_id{"), addresses, prompts];
    marks.retain(|marks| marks.windows(2).any(|pair| pair[0] != pair[1]));
    marks
}

/// The valid histograms for each set of labels, in the order of the text.
fn scrapes(text: &str, name: &str, results: &mut Results) -> BTreeMap<String, Vec<Histogram>> {
    let (mut all, mut histograms) = (BTreeMap::<String, Vec<Histogram>>::new(), 0);
    let mut invalid = None;
    // The sums that belong to no histogram, by their labels.
    let mut stray_sums_us = BTreeMap::new();
    let mut parts = text.split(name).skip(1).peekable();
    while let Some(rest) = parts.next() {
        let line = rest.lines().next().unwrap_or_default();
        // Prometheus' own pages have spaces after the commas, and a tab before the value.
        let line = line.replace("\", ", "\",").replace('\t', " ");
        let series =
            Series::parse(without_markup(&line)).filter(|series| (0.0..1e18).contains(&series.value));
        let bound = series.as_ref().and_then(|series| series.label("le").parse::<f64>().ok());
        match (series, bound) {
            (Some(series), Some(bound)) if bound > 0.0 && histograms < MAX_RESULTS => {
                let scrapes = all.entry(labels(&line)).or_default();
                let bucket = (bound * 1e6, series.value);
                match scrapes.last_mut().filter(|last| continues(last, bucket.0)) {
                    Some(last) => last.buckets.push(bucket),
                    None => {
                        scrapes.push(Histogram { buckets: vec![bucket], ..Histogram::default() });
                        histograms += 1;
                    }
                }
            }
            (Some(series), None) if series.name != "_bucket" => {
                let labels = labels(&line);
                let last = all.get_mut(&labels).and_then(|scrapes| scrapes.last_mut());
                if series.name == "_sum" {
                    let sum_us = series.value * 1e6;
                    if let Some(last) = last.filter(|last| last.sum_us.is_none_or(|us| us == sum_us)) {
                        last.sum_us = Some(sum_us);
                        last.ends_with_sum = parts.peek().is_none();
                    } else {
                        stray_sums_us.insert(labels, sum_us);
                    }
                } else if series.name == "_count" {
                    if let Some(sum_us) = stray_sums_us.remove(&labels) {
                        results.left_out.push(without_buckets(name, sum_us / series.value.max(1.0)));
                    } else if let Some(last) = last.filter(|last| continues(last, f64::INFINITY)) {
                        last.buckets.push((f64::INFINITY, series.value));
                    }
                }
            }
            // A query or a command line can have the name too.
            _ if !line.starts_with("_bucket{") || !line.contains("le=") || line.contains("}[") => {}
            _ => {
                invalid =
                    Some(format!("has an invalid line: {name}{:.60}", line.replace(char::is_control, "?")))
            }
        }
    }
    for scrapes in all.values_mut() {
        scrapes.iter_mut().for_each(|one| one.buckets.sort_by(|one, other| one.0.total_cmp(&other.0)));
        if !scrapes.iter().all(Histogram::is_valid) {
            invalid = Some(format!("has a damaged {name}: it needs counts that do not fall"));
        }
        // If only the last count is cut off, the others can still show a slow disk.
        for scrape in scrapes.iter_mut().filter(|scrape| !scrape.is_valid()) {
            scrape.buckets.pop();
        }
        scrapes.retain(Histogram::is_valid);
    }
    results.left_out.extend(invalid.map(|why| LeftOut { name: "a scrape".to_owned(), why, looks_bad: true }));
    all
}

/// Removes the end of a JSON string, as in Ansible's lists of lines, or an HTML tag after the value.
fn without_markup(line: &str) -> &str {
    let labels_end = line.find('}').unwrap_or(0);
    line[labels_end..].find(['"', '<']).map_or(line, |end| &line[..labels_end + end])
}

fn without_buckets(name: &str, mean_us: f64) -> LeftOut {
    LeftOut {
        name: "a scrape".to_owned(),
        why: format!("has no lines of {name}_bucket, only a mean of {}", micros(mean_us)),
        looks_bad: mean_us > if name == SYNCS { SYNC_P99_US } else { COMMIT_P99_US },
    }
}

/// Whether a bucket belongs to this scrape and not to the next. Sorted lines begin with `+Inf`.
fn continues(histogram: &Histogram, bound_us: f64) -> bool {
    const MAX_BUCKETS: usize = 100;
    histogram.buckets.len() < MAX_BUCKETS && histogram.buckets.iter().all(|bucket| bucket.0 != bound_us)
}

/// The labels of a line, without `le`.
fn labels(line: &str) -> String {
    let first = line.find(['{', ' ']).map_or("", |at| &line[at..]);
    let labels = first.strip_prefix('{').and_then(|rest| rest.split('}').next()).unwrap_or_default();
    labels.split(',').filter(|label| !label.starts_with("le=")).collect()
}
