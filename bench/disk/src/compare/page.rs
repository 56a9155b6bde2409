//! Renders the comparison as an HTML page.

use bench::measure::Tone;
use bench::measure::report::{
    Bar, Bars, Block, Curve, Fact, Figure, Knee, Page, Percentiles, Section, Threshold, Verdict,
};
use bench::measure::units::{number, rounded};

use super::ranking::Value;
use super::{Disk, STAR, endurance, rows, table, warnings};
use crate::commit::knee_series;
use crate::document::Ending;

/// Disks are ranked at this many clients: a small cluster's load, where the disk limits the rate, not the CPU.
const CLIENTS: usize = 64;

pub(super) fn page(disks: &[Disk]) -> Page {
    let names: Vec<String> = disks.iter().map(Disk::title).collect();
    let pictures = [puts(disks), percentiles(disks), throughput(disks)];
    let mut side_by_side =
        Section::new("table", "Side by side").with(table(disks, rows::all(disks))).with(STAR);
    side_by_side.blocks.extend(super::findings(disks).into_iter().map(Block::from));
    let mut sections = Vec::from_iter(sustained(disks));
    sections.push(side_by_side);
    sections.extend(pictures.into_iter().flatten());
    sections.extend(disks.iter().enumerate().map(setup));
    Page {
        title: "Disks side by side".to_owned(),
        subtitle: names.join(", "),
        verdict: Some(verdict(disks)),
        sections,
        footer: format!("Made by graven-disk {} compare.", env!("CARGO_PKG_VERSION")),
        ..Page::default()
    }
}

fn sustained(disks: &[Disk]) -> Option<Section> {
    disks.iter().find(|disk| disk.document.endurance.is_some())?;
    let mut section =
        Section::new("endurance", "Sustained writes").with(table(disks, endurance::key_rows(disks)));
    section.blocks.extend(endurance::note(disks).map(Block::Text));
    Some(endurance::with_charts(section, disks))
}

fn setup((number, disk): (usize, &Disk)) -> Section {
    Section::new(format!("setup-{number}"), format!("What was measured: {}", disk.name))
        .with(disk.document.facts())
}

fn predicted(disk: &Disk) -> Option<f64> {
    Some(disk.document.prediction.as_ref()?.at(CLIENTS)?.per_second)
}

fn verdict(disks: &[Disk]) -> Verdict {
    let puts = rows::puts(disks, CLIENTS);
    let numbers = (0..disks.len()).filter(|at| matches!(puts.values[*at], Value::Figure(..)));
    let mut ranked = Vec::from_iter(numbers.filter_map(|at| Some((at, predicted(&disks[at])?))));
    ranked.sort_by(|one, other| other.1.total_cmp(&one.1));
    let headline = match ranked[..] {
        [(best, most), .., (worst, least)] if puts.is_ahead(best, worst) => {
            format!(
                "{} sustains {} times the puts of {}",
                disks[best].name,
                number(most / least),
                disks[worst].name
            )
        }
        [_, _, ..] if puts.better.is_some() => "The put rates of the disks are within the noise".to_owned(),
        _ if disks.iter().all(|disk| disk.document.endurance.is_some()) => {
            "The disks under sustained writes".to_owned()
        }
        _ if disks
            .iter()
            .all(|disk| disk.document.check.is_some() || disk.document.node_search.is_some()) =>
        {
            "The disks under the load of Kubernetes".to_owned()
        }
        _ => "Too little was measured to rank the disks".to_owned(),
    };
    let figures =
        ranked.iter().map(|(at, puts)| Fact::new(format!("puts/s, {}", disks[*at].name), rounded(*puts)));
    let mut reasons = warnings(disks);
    let tone = if reasons.is_empty() { Tone::Plain } else { Tone::Warn };
    if !ranked.is_empty() {
        reasons.push(format!("Predicted for {CLIENTS} clients in a closed loop."));
    }
    let early = disks.iter().filter(|disk| disk.document.ending != Ending::Complete);
    reasons.extend(early.map(|disk| format!("The run of {} did not finish.", disk.name)));
    Verdict { tone, headline, reasons, figures: figures.collect() }
}

fn puts(disks: &[Disk]) -> Option<Section> {
    let bar = |disk: &Disk| Some(Bar { name: disk.name.clone(), value: predicted(disk)?, ..Bar::default() });
    let bars = disks.iter().filter_map(bar).collect();
    let picture = Bars { unit: "puts/s".to_owned(), bars, ..Bars::default() };
    let figure = Figure::new(format!("Predicted puts per second with {CLIENTS} clients"), picture);
    (!disks.iter().all(|disk| predicted(disk).is_none()))
        .then(|| Section::new("puts", "Predicted throughput of a member").with(figure))
}

/// The sync latency with one writer.
fn percentiles(disks: &[Disk]) -> Option<Section> {
    let curve = |disk: &Disk| {
        Some(Curve { name: disk.name.clone(), latencies: rows::closed(&disk.document, 1)?.sync.clone() })
    };
    let curves = Vec::from_iter(disks.iter().filter_map(curve));
    if curves.is_empty() {
        return None;
    }
    let thresholds = vec![Threshold { at: 10_000.0, label: "10 ms: etcd's guidance for p99".to_owned() }];
    let figure = Figure::new(
        "Latency of a durable write by percentile, one writer",
        Percentiles { curves, thresholds },
    )
    .caption("The percentile axis is logarithmic. A steep rise means that a few writes take very long.");
    Some(Section::new("latency", "How long a durable write takes").with(figure))
}

fn throughput(disks: &[Disk]) -> Option<Section> {
    let closed = |disk: &Disk| Some(knee_series(&disk.name, &disk.document.commit.as_ref()?.closed));
    let series = Vec::from_iter(disks.iter().filter_map(closed));
    if series.is_empty() {
        return None;
    }
    let figure = Figure::new(
        "Records per second against p99, 1 to 1,024 writers",
        Knee { unit: "records/s".to_owned(), series },
    )
    .caption("Right is higher throughput, and down is lower latency.");
    Some(Section::new("throughput", "The effect of group commit").with(figure))
}
