//! Compares reports of `graven-disk`.

use bench::measure::report::{
    Bar, Bars, Curve, Fact, Figure, Knee, Page, Percentiles, Section, Threshold, Verdict,
};
use bench::measure::units::{counted, micros, number, percent, rounded};
use bench::measure::{Setup, Table, Tone, printable};

use super::endurance::{self, endure_settings, node_difference};
use super::ranking::Better::{Higher, Lower};
use super::ranking::{
    Column, Compared, Row, Value, difference, error_of_mean, file_system, file_system_difference, row, table,
    text_row,
};
use super::{Disk, STAR};
use crate::commit::{Commit, MIN_ACHIEVED, Point, at_least, knee_series};
use crate::document::{Document, Ending, Kind};
use crate::predict::CLIENTS;
use crate::verdict::rules::{MIN_SAMPLES, P99_US};
use crate::verdict::{Program, count_text, judge};

/// A run that had no CPU for more of its time shows only how fast its disk is at least.
const MAX_PAUSED_SHARE: f64 = 0.1;
/// Disks are ranked at this many clients: a small cluster's load, where the disk limits the rate, not the CPU.
const RANKED_CLIENTS: usize = 64;

impl Compared for Document {
    fn setup(&self) -> Option<&Setup> {
        self.setup.as_ref()
    }

    fn drive_name(&self) -> String {
        self.drive_name()
    }

    fn facts(&self) -> Vec<Fact> {
        self.facts()
    }

    fn unreliability(&self) -> Option<&'static str> {
        let check = self.check.as_ref();
        let loses_writes =
            self.missing_journal.is_some() || check.is_some_and(|check| check.lost_writes.is_some());
        let reasons = [
            (self.quick, "is a quick run"),
            (loses_writes, "can lose acknowledged writes"),
            (check.is_some_and(|check| check.syncs_doubted), "may drop its syncs"),
            (
                self.endurance.iter().any(|results| results.write_doubt.is_some()),
                "may have measured the page cache",
            ),
        ];
        reasons.into_iter().find_map(|(holds, reason)| holds.then_some(reason))
    }

    fn starved_share(&self) -> Option<f64> {
        let check = self.check.as_ref().map(|check| &check.pauses);
        let over_time = self.over_time.as_ref().and_then(|time| time.pauses.as_ref());
        let share = check.into_iter().chain(over_time).map(|pauses| pauses.share).fold(0.0, f64::max);
        (share > MAX_PAUSED_SHARE).then_some(share)
    }

    fn tables(disks: &[Disk]) -> Vec<Table> {
        vec![table(disks, all(disks))]
    }

    fn remarks(disks: &[Disk]) -> Vec<String> {
        findings(disks).chain(endurance::note(disks)).chain(warnings(disks)).collect()
    }

    fn page(disks: &[Disk]) -> Page {
        let side_by_side = Section::new("table", "Side by side")
            .with(table(disks, all(disks)))
            .with(STAR)
            .with_all(findings(disks));
        let sections = [
            sustained(disks),
            Some(side_by_side),
            puts_section(disks),
            percentiles(disks),
            throughput(disks),
        ];
        let (verdict, sections) = (Some(verdict(disks)), sections.into_iter().flatten().collect());
        Page { title: "Disks side by side".to_owned(), verdict, sections, ..Page::default() }
    }
}

/// The findings of the `time` phase, which are too long for table cells.
fn findings(disks: &[Disk]) -> impl Iterator<Item = String> {
    disks.iter().flat_map(|Column { name, report }| {
        let findings = report.over_time.iter().flat_map(|time| &time.findings);
        findings.map(move |one| format!("{name}: {}", one.text()))
    })
}

fn warnings(disks: &[Disk]) -> Vec<String> {
    let mut lines = Vec::from_iter(disks.iter().filter_map(Column::unranked));
    lines.extend(disks.iter().filter_map(|disk| {
        let share = percent(disk.report.starved_share()?);
        Some(format!("{} had no CPU for {share} of the time, so no other disk gets a star.", disk.name))
    }));
    let loads = difference(disks, endure_settings);
    lines.extend(loads.map(|loads| format!("The loads differ, so their rates get no star ({loads}).")));
    lines.extend(node_difference(disks).map(|nodes| {
        format!("The nodes differ, so the p99 of a write and the wear get no star ({nodes}). The curves do not depend on them.")
    }));
    let verdicts = difference(disks, |document| Some(document.verdict.as_ref()?.sizes.first()?.name.clone()));
    lines.extend(verdicts.map(|names| format!("The verdicts are for different requirements ({names}).")));
    lines.extend(file_system_difference(disks));
    lines.iter().map(|line| printable(line)).collect()
}

fn sustained(disks: &[Disk]) -> Option<Section> {
    disks.iter().find(|disk| disk.report.endurance.is_some())?;
    let section =
        Section::new("endurance", "Sustained writes").with(table(disks, endurance::key_rows(disks)));
    Some(section.with_all(endurance::note(disks)).with_all(endurance::charts(disks)))
}

fn predicted(disk: &Disk) -> Option<f64> {
    Some(disk.report.prediction.as_ref()?.at(RANKED_CLIENTS)?.per_second)
}

fn verdict(disks: &[Disk]) -> Verdict {
    let puts = puts(disks, RANKED_CLIENTS);
    let numbers = (0..disks.len()).filter(|at| matches!(puts.values[*at], Value::Figure(..)));
    let mut ranked = Vec::from_iter(numbers.filter_map(|at| Some((at, predicted(&disks[at])?))));
    ranked.sort_by(|one, other| other.1.total_cmp(&one.1));
    let headline = match ranked[..] {
        [(best, most), .., (worst, least)] if puts.is_ahead(best, worst) => {
            let [best, worst] = [best, worst].map(|at| &disks[at].name);
            format!("{best} sustains {} times the puts of {worst}", number(most / least))
        }
        [_, _, ..] if puts.better.is_some() => "The put rates of the disks are within the noise".to_owned(),
        _ if disks.iter().all(|disk| disk.report.endurance.is_some()) => {
            "The disks under sustained writes".to_owned()
        }
        _ if disks.iter().all(|disk| disk.report.check.is_some() || disk.report.node_search.is_some()) => {
            "The disks under the load of Kubernetes".to_owned()
        }
        _ => "Too little was measured to rank the disks".to_owned(),
    };
    let figures =
        ranked.iter().map(|(at, puts)| Fact::new(format!("puts/s, {}", disks[*at].name), rounded(*puts)));
    let mut reasons = warnings(disks);
    let tone = if reasons.is_empty() { Tone::Plain } else { Tone::Warn };
    if !ranked.is_empty() {
        reasons.push(format!("Predicted for {RANKED_CLIENTS} clients in a closed loop."));
    }
    let early = disks.iter().filter(|disk| disk.report.ending != Ending::Complete);
    reasons.extend(early.map(|disk| format!("The run of {} did not finish.", disk.name)));
    Verdict { tone, headline, reasons, figures: figures.collect() }
}

fn puts_section(disks: &[Disk]) -> Option<Section> {
    let bar = |disk: &Disk| Some(Bar { name: disk.name.clone(), value: predicted(disk)?, ..Bar::default() });
    let bars = disks.iter().filter_map(bar).collect();
    let picture = Bars { unit: "puts/s".to_owned(), bars, ..Bars::default() };
    let figure = Figure::new(format!("Predicted puts per second with {RANKED_CLIENTS} clients"), picture);
    (!disks.iter().all(|disk| predicted(disk).is_none()))
        .then(|| Section::new("puts", "Predicted throughput of a member").with(figure))
}

/// The sync latency with one writer.
fn percentiles(disks: &[Disk]) -> Option<Section> {
    let curve = |disk: &Disk| {
        Some(Curve { name: disk.name.clone(), latencies: closed(&disk.report, 1)?.sync.clone() })
    };
    let curves = Vec::from_iter(disks.iter().filter_map(curve));
    if curves.is_empty() {
        return None;
    }
    let thresholds = vec![Threshold { at: 10_000.0, label: "10 ms: etcd's guidance for p99".to_owned() }];
    let title = "Latency of a durable write by percentile, one writer";
    let figure = Figure::new(title, Percentiles { curves, thresholds })
        .caption("The percentile axis is logarithmic. A steep rise means that a few writes take very long.");
    Some(Section::new("latency", "How long a durable write takes").with(figure))
}

fn throughput(disks: &[Disk]) -> Option<Section> {
    let closed = |disk: &Disk| Some(knee_series(&disk.name, &disk.report.commit.as_ref()?.closed));
    let series = Vec::from_iter(disks.iter().filter_map(closed));
    if series.is_empty() {
        return None;
    }
    let title = "Records per second against p99, 1 to 1,024 writers";
    let figure = Figure::new(title, Knee { unit: "records/s".to_owned(), series })
        .caption("Right is higher throughput, and down is lower latency.");
    Some(Section::new("throughput", "The effect of group commit").with(figure))
}

// The rows of the comparison.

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
