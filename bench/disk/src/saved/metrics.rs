//! Reads histograms of latencies from a page of metrics, or from some of its lines.

use std::collections::BTreeMap;

use text::Series;

use super::syncs::Syncs;
use crate::verdict::rules::wait_p99_us;

pub(super) const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_bucket";
pub(super) const COMMITS: &str = "etcd_disk_backend_commit_duration_seconds_bucket";

/// An upper bound in microseconds, and the count up to it.
type Bucket = (f64, f64);

/// One result for each member or scrape in the text. An error continues a sentence that begins with the file's name.
pub(super) fn parse(text: &str, name: &str) -> Result<Vec<Syncs>, String> {
    let (mut histograms, mut by_labels) = (Vec::new(), BTreeMap::<String, Vec<Bucket>>::new());
    for rest in text.split(&format!("{name}{{")).skip(1) {
        let line = format!("{name}{{{}", rest.lines().next().unwrap_or_default());
        // A query or a command line can have the name too.
        if !line.contains("le=") {
            continue;
        }
        let bucket = Series::parse(&line).and_then(|series| {
            let labels = line.split('}').next()?.replace(&format!("le=\"{}\"", series.label("le")), "");
            let bound: f64 = series.label("le").parse().ok()?;
            (bound > 0.0 && (0.0..1e18).contains(&series.value)).then_some((
                labels,
                bound * 1e6,
                series.value,
            ))
        });
        let (labels, bound, count) = bucket
            .ok_or_else(|| format!("has an invalid line: {:.100}", line.replace(char::is_control, "?")))?;
        let buckets = by_labels.entry(labels).or_default();
        if buckets.first().is_some_and(|first| first.0 == bound) {
            histograms.push(std::mem::take(buckets));
        }
        buckets.push((bound, count));
    }
    let all: Option<_> = histograms.into_iter().chain(by_labels.into_values()).map(syncs).collect();
    all.ok_or_else(|| {
        format!(
            "has only a part of {name}: it needs all lines up to le=\"+Inf\", with counts that do not fall"
        )
    })
}

fn syncs(mut buckets: Vec<Bucket>) -> Option<Syncs> {
    buckets.push((0.0, 0.0));
    buckets.sort_by(|one, other| one.0.total_cmp(&other.0));
    let (_, count) = *buckets
        .last()
        .filter(|last| last.0 == f64::INFINITY && buckets.is_sorted_by_key(|bucket| bucket.1))?;
    let at = |share: f64| {
        buckets.windows(2).find(|pair| pair[1].1 >= count * share).map(|pair| [pair[0].0, pair[1].0])
    };
    let periods: Vec<_> = buckets.windows(2).map(|pair| (pair[1].1 - pair[0].1, pair[0].0)).collect();
    // The idle time is unknown. With much of it, syncs are a fair sample; without any, slow ones weigh by their length.
    let busy_us = periods.iter().map(|(count, low_us)| count * (2.0 * low_us).max(1e3)).sum();
    let p99_us = at(0.99)?;
    let wait_us = [p99_us[0], p99_us[1].max(wait_p99_us(&periods, busy_us))];
    Some(Syncs { count: Some(count), p50_us: at(0.5)?, p99_us, wait_us, longest_us: at(1.0)?[0] })
}
