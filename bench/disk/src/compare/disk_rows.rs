//! The rows of the table that compares disks.

use bench::measure::Tone;
use bench::measure::units::{counted, micros, rounded};

use super::Disk;
use super::endurance::{self, node_difference};
use super::ranking::Better::{Higher, Lower};
use super::ranking::{Row, Value, difference, error_of_mean, file_system, row, text_row};
use crate::commit::{Commit, MIN_ACHIEVED, Point, at_least};
use crate::document::{Document, Ending, Kind};
use crate::predict::CLIENTS;
use crate::verdict::rules::{MIN_SAMPLES, P99_US};
use crate::verdict::{Program, count_text, judge};

/// The writer counts whose rates are shown.
const WRITERS: [usize; 3] = [1, 64, 1024];
/// The p99 of `check` comes from a few slow writes, so it is uncertain by at least this factor.
const CHECK_ERROR: f64 = 1.3;

pub(super) fn all(disks: &[Disk]) -> Vec<Row> {
    let mut rows = verdict_rows(disks);
    if disks.iter().any(|disk| disk.report.ending != Ending::Complete) {
        rows.push(row(disks, "run", Higher, |document| {
            Some(match document.ending {
                Ending::Complete => Value::plain("complete"),
                Ending::Interrupted => Value::Text("interrupted".to_owned(), Tone::Warn),
                Ending::Unfinished => Value::Text("failed or killed".to_owned(), Tone::Warn),
            })
        }));
    }
    let environment = |document: &Document, name: &str| {
        Some(document.environment.as_ref()?.facts.iter().find(|one| one.name == name)?.value.clone())
    };
    rows.push(text_row(disks, "device", |document| environment(document, "device")));
    rows.push(text_row(disks, "file system", |document| {
        environment(document, "file_system").or(file_system(document))
    }));
    rows.extend(log_rows(disks));
    rows.extend(CLIENTS.map(|clients| puts(disks, clients)));
    rows.push(disturbance(disks));
    // Only the count. The sentences are printed below the table.
    rows.push(row(disks, "findings over time", Lower, |document| {
        Some(match document.over_time.as_ref()?.findings.len() {
            0 => Value::plain("none"),
            some => Value::Text(counted(some, "finding"), Tone::Warn),
        })
    }));
    rows.extend(endurance::rows(disks));
    if disks.iter().all(|disk| disk.report.kind != Kind::Qualify) {
        rows.retain(Row::is_measured);
    }
    rows
}

fn verdict_rows(disks: &[Disk]) -> Vec<Row> {
    let mut rows = Vec::new();
    for program in Program::ALL {
        let p99 = row(disks, &format!("p99 of a write, {}", program.name()), Lower, |document| {
            let check = document.check.as_ref()?;
            let (figures, us) = (check.of(program), judge(check, program).p99_us);
            let [low, high] = figures.p99_range_us.unwrap_or([us; 2]);
            // A pause of the machine may be part of the p99.
            let low = low - check.pauses.warning().map_or(0.0, |_| check.pauses.longest_ms * 1e3);
            Some(match figures.writes {
                0 => Value::Text("no writes".to_owned(), Tone::Warn),
                1..MIN_SAMPLES => Value::Figure(micros(us), [figures.sync_p50_us, f64::INFINITY]),
                _ => Value::Figure(micros(us), [low.min(us / CHECK_ERROR), high.max(us * CHECK_ERROR)]),
            })
        });
        rows.push(p99.ranked_if(node_difference(disks).is_none()));
        rows.push(text_row(disks, &format!("nodes, {}", program.name()), |document| {
            Some(count_text(document.node_search.as_ref()?.of(program)))
        }));
    }
    rows.retain(Row::is_measured);
    let verdict = row(disks, "verdict", Higher, |document| {
        let outcome = document.verdict.as_ref()?.outcome;
        Some(Value::Text(outcome.text().to_owned(), outcome.tone()))
    });
    rows.insert(0, verdict);
    rows
}

fn log_rows(disks: &[Disk]) -> Vec<Row> {
    let mut rows =
        vec![text_row(disks, "write method", |document| Some(document.commit.as_ref()?.method.clone()))];
    for (name, share) in [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)] {
        rows.push(row(disks, &format!("{name} of a sync, 1 writer"), Lower, |document| {
            let syncs = &closed(document, 1)?.sync;
            Some(Value::percentile(syncs, share, syncs.count()))
        }));
    }
    for writers in WRITERS {
        rows.push(row(disks, &format!("records/s, {}", counted(writers, "writer")), Higher, |document| {
            let point = closed(document, writers)?;
            let (syncs, count) = (point.sync.histogram(), point.sync.count() as f64);
            // The rate is as uncertain as the mean sync, and the last sync may or may not have counted.
            let error = 2.0 * syncs.stdev() / syncs.mean() / count.sqrt() + 1.0 / count;
            Some(Value::around(point.achieved, error))
        }));
    }
    // Each knee has its own bound on the p99.
    rows.push(text_row(disks, "records/s at the knee", |document| {
        let commit = document.commit.as_ref()?;
        commit.knee.map(|knee| format!("{}{}", at_least(commit, knee), rounded(knee.per_second)))
    }));
    rows.push(text_row(disks, "p99 at the knee", |document| {
        Some(micros(document.commit.as_ref()?.knee?.p99_us))
    }));
    let name = format!("records/s, p99 within {}", micros(P99_US));
    rows.push(row(disks, &name, Higher, |document| document.commit.as_ref().map(rate_within_bound)));
    rows
}

/// The true rate is between the last one before a miss and the first one from which all have missed.
fn rate_within_bound(commit: &Commit) -> Value {
    let offered = |point: &Point| point.offered.unwrap_or(point.achieved);
    let meets = |point: &&Point| {
        point.achieved >= offered(point) * MIN_ACHIEVED && point.latency.micros(0.99) <= P99_US
    };
    let low = commit.open.iter().take_while(meets).last().map(|point| point.achieved);
    // One stall can spoil a p99, and the search ends at the first miss. Only a slow median is a sure miss.
    let high =
        commit.open.iter().rev().take_while(|point| point.latency.micros(0.5) > P99_US).last().map(offered);
    let text = match low {
        Some(low) if high.is_none() => format!("at least {}", rounded(low)),
        Some(low) => rounded(low),
        None => "none found".to_owned(),
    };
    Value::Figure(text, [low.unwrap_or(0.0), high.unwrap_or(f64::INFINITY)])
}

pub(super) fn puts(disks: &[Disk], clients: usize) -> Row {
    let puts = row(disks, &format!("predicted puts/s, {}", counted(clients, "client")), Higher, |document| {
        let puts = document.prediction.as_ref()?.at(clients)?;
        // The last second may be partial.
        let seconds = Vec::from_iter(puts.by_second.iter().rev().skip(1).map(|count| *count as f64));
        let error = if seconds.len() > 1 { error_of_mean(&seconds) } else { CHECK_ERROR - 1.0 };
        Some(Value::around(puts.per_second, error))
    });
    // Reports of version 1 have figures from a model, and no connections.
    let connections = |document: &Document| Some(format!("{:?}", document.prediction.as_ref()?.connections));
    puts.ranked_if(difference(disks, connections).is_none())
}

/// Each disk is disturbed at a rate of its own, so a lower p99 counts only at a rate that is no lower.
fn disturbance(disks: &[Disk]) -> Row {
    let p99 = row(disks, "p99 under the worst disturbance", Lower, |document| {
        let beside = document.disturbance.as_ref()?.beside.iter();
        let worst = beside.max_by_key(|slices| slices.latency.quantile(0.99))?;
        Some(Value::percentile(&worst.latency, 0.99, worst.sync.count()))
    });
    let rate = |disk: &Disk| disk.report.disturbance.as_ref().map(|disturbance| disturbance.rate);
    let is_fair = p99.best().is_some_and(|best| disks.iter().all(|other| rate(other) <= rate(&disks[best])));
    p99.ranked_if(is_fair)
}

pub(super) fn closed(document: &Document, writers: usize) -> Option<&Point> {
    document.commit.as_ref()?.closed.iter().find(|point| point.writers == Some(writers))
}
