//! Compares reports of `graven-disk`.

use bench::measure::report::{
    Bar, Bars, Curve, Fact, Figure, Knee, Page, Percentiles, Section, Threshold, Verdict,
};
use bench::measure::units::{number, percent, rounded};
use bench::measure::{Setup, Table, Tone, printable};

use super::disk_rows::{all, closed, puts};
use super::endurance::{self, endure_settings, node_difference};
use super::ranking::{Column, Compared, Value, difference, file_system_difference, table};
use super::{Disk, STAR};
use crate::commit::knee_series;
use crate::document::{Document, Ending};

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
