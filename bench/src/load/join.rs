//! Joins the reports of all parts of a load into one.

use std::path::Path;

use serde_json::{Value, json};

use super::document::{Count, Document, Ending, Settings};
use super::limit::Limit;
use super::part::Part;
use super::stats;
use crate::error::{Error, Result};
use crate::measure::units;

/// With a larger difference between the starts, the seconds of two timelines are mostly not the same.
const MAX_START_DIFFERENCE_SECONDS: f64 = 0.5;

/// Fails with [`Error::Usage`] unless `parts` has each part of one run exactly once.
pub(crate) fn join(mut parts: Vec<(&Path, Document)>) -> Result<Document> {
    parts.sort_by_key(|(_, one)| one.load.part.map(|part| part.number));
    check(&parts).map_err(|cause| Error::Usage(format!("cannot join the reports: {cause}")))?;
    let count = parts.len();
    let mut whole = parts.into_iter().map(|(_, one)| one).reduce(add).expect("there are several parts");
    whole.load.part = None;
    whole.load.joined_parts = Some(count);
    whole.results.per_second = whole.results.requests as f64 / whole.results.seconds.max(1e-9);
    whole.results.limit = Some(Limit::of(&whole));
    whole.results.find_trend();
    Ok(whole)
}

fn check(parts: &[(&Path, Document)]) -> Result<(), String> {
    let (first_name, first) = (parts[0].0.display(), &parts[0].1);
    let mut seen: Vec<Part> = Vec::new();
    for (path, one) in parts {
        let (name, apart) = (path.display(), (one.started - first.started).abs());
        let part = one.load.part.filter(|part| part.is_valid());
        let part = part.ok_or_else(|| format!("{name} was not measured with --part"))?;
        if seen.contains(&part) {
            return Err(format!("{} and {name} are both part {part}", parts[seen.len() - 1].0.display()));
        }
        seen.push(part);
        if let Some(((what, mine), (_, theirs))) =
            shared(first).into_iter().zip(shared(one)).find(|(a, b)| a != b)
        {
            return Err(format!("{what} is {mine} in {first_name}, but {theirs} in {name}"));
        }
        if apart > MAX_START_DIFFERENCE_SECONDS {
            let apart = units::seconds(apart);
            return Err(format!(
                "{first_name} and {name} began {apart} apart; give all parts one --start-at"
            ));
        }
    }
    let mut all = (1..=seen[0].count).map(|number| Part { number, ..seen[0] });
    all.find(|part| !seen.contains(part)).map_or(Ok(()), |part| Err(format!("part {part} is missing")))
}

/// What all parts of a run have in common.
fn shared(Document { load, results, .. }: &Document) -> [(&'static str, Value); 13] {
    let kinds = results.kinds.iter().map(|kind| (&kind.name, kind.timeline.interval().as_secs_f64()));
    [
        ("the count of parts", json!(load.part.map(|part| part.count))),
        ("the cluster", json!(load.cluster)),
        ("the load", json!(format!("{} {}", load.name, load.details).trim_end())),
        ("--rate", json!(load.rate)),
        ("--fixed", json!(load.fixed)),
        ("--total", json!(load.total)),
        ("--duration", json!(load.duration_seconds)),
        ("--warm-up", json!(load.warm_up_seconds)),
        ("--key-space", json!(load.key_space)),
        ("--key-size", json!(load.key_bytes)),
        ("--distribution", json!(load.distribution)),
        ("--value-size", json!(load.value_bytes)),
        ("the list of histograms", json!(Vec::from_iter(kinds))),
    ]
}

fn add(mut whole: Document, part: Document) -> Document {
    let Settings { threads, connections, clients, .. } = &mut whole.load;
    *threads += part.load.threads;
    *connections += part.load.connections;
    *clients += part.load.clients;
    whole.server.endpoints.extend(part.server.endpoints);
    whole.server.endpoints.sort();
    whole.server.endpoints.dedup();
    if whole.ending == Ending::Complete {
        whole.ending = part.ending;
    }
    whole.pauses = whole.pauses.into_iter().chain(part.pauses).max_by(|a, b| a.share.total_cmp(&b.share));

    let (sum, more) = (&mut whole.results, part.results);
    // Each part reads a member's metrics for the whole load, and the longest has seen the most of it.
    if more.member.is_some() && (sum.member.is_none() || more.seconds > sum.seconds) {
        sum.member = more.member;
        sum.stages = more.stages;
    }
    let later = part.started - whole.started;
    sum.seconds = sum.seconds.max(later + more.seconds) - later.min(0.0);
    whole.started = whole.started.min(part.started);
    sum.requests += more.requests;
    sum.client_cpu_us +=
        (more.client_cpu_us - sum.client_cpu_us) * more.requests as f64 / sum.requests.max(1) as f64;
    sum.wrong += more.wrong;
    sum.lost_connections += more.lost_connections;
    sum.process = sum.process.or(more.process);
    sum.generator = sum.generator.zip(more.generator).map(|(one, other)| one.busier(other));
    stats::add_counts(&mut sum.completed, &more.completed);
    sum.latency.merge(&more.latency);
    sum.kinds.iter_mut().zip(&more.kinds).for_each(|(mine, theirs)| mine.timeline.merge(&theirs.timeline));
    add_counts(&mut sum.failures, more.failures);
    add_counts(&mut sum.counts, more.counts);
    whole
}

fn add_counts(sum: &mut Vec<Count>, more: Vec<Count>) {
    for one in more {
        match sum.iter_mut().find(|known| known.what == one.what) {
            Some(known) => known.count += one.count,
            None => sum.push(one),
        }
    }
}
