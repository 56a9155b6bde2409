//! Renders the comparison as an HTML page.

use measure::Tone;
use measure::report::{
    Bar, Bars, Curve, Figure, Knee, KneeSeries, Load, Page, Percentiles, Section, Threshold, Verdict,
};
use measure::units::{number, rounded};

use super::{Disk, rows, table};
use crate::document::Ending;
use crate::terminal::counted;

/// Disks are ranked at this many clients: a small cluster's load, where the disk limits the rate, not the CPU.
const CLIENTS: usize = 64;

pub(super) fn page(disks: &[Disk]) -> Page {
    let names: Vec<&str> = disks.iter().map(|disk| &*disk.name).collect();
    let pictures = [puts(disks), percentiles(disks), throughput(disks)];
    let mut side_by_side = Section::new("table", "Side by side").with(table(disks));
    side_by_side =
        side_by_side.with("A star marks a result that is better than all others by more than 10 %.");
    for line in super::findings(disks) {
        side_by_side = side_by_side.with(line);
    }
    let mut sections = vec![side_by_side];
    sections.extend(pictures.into_iter().flatten());
    Page {
        title: "Disks side by side".to_owned(),
        subtitle: names.join(", "),
        verdict: Some(verdict(disks)),
        sections,
        footer: format!("Made by graven-disk {} compare.", env!("CARGO_PKG_VERSION")),
        ..Page::default()
    }
}

fn predicted(disk: &Disk) -> Option<f64> {
    Some(disk.document.prediction.as_ref()?.at(CLIENTS)?.per_second)
}

fn verdict(disks: &[Disk]) -> Verdict {
    let mut ranked: Vec<(&Disk, f64)> =
        disks.iter().filter_map(|disk| Some((disk, predicted(disk)?))).collect();
    ranked.sort_by(|one, other| other.1.total_cmp(&one.1));
    let headline = match &ranked[..] {
        [(best, most), .., (worst, least)] if most > &(least * 1.1) => {
            format!("{} sustains {} times the puts of {}", best.name, number(most / least), worst.name)
        }
        [_, _, ..] => "The disks sustain about the same put rate".to_owned(),
        _ if disks.iter().all(|disk| disk.document.endurance.is_some()) => {
            "The disks under sustained writes".to_owned()
        }
        _ if disks.iter().all(|disk| disk.document.check.is_some()) => {
            "The disks under the load of Kubernetes".to_owned()
        }
        _ => "Too little was measured to rank the disks".to_owned(),
    };
    let figures = ranked
        .iter()
        .map(|(disk, puts)| measure::report::Fact::new(format!("puts/s, {}", disk.name), rounded(*puts)));
    let mut reasons = Vec::new();
    if !ranked.is_empty() {
        reasons.push(format!("Predicted for {CLIENTS} clients in a closed loop."));
    }
    let early = disks.iter().filter(|disk| disk.document.ending != Ending::Complete);
    reasons.extend(early.map(|disk| format!("The run of {} did not finish.", disk.name)));
    Verdict { tone: Tone::Plain, headline, reasons, figures: figures.collect() }
}

fn puts(disks: &[Disk]) -> Option<Section> {
    let bars: Vec<Bar> = disks
        .iter()
        .filter_map(|disk| Some(Bar { name: disk.name.clone(), value: predicted(disk)?, ..Bar::default() }))
        .collect();
    let picture = Bars { unit: "puts/s".to_owned(), bars, ..Bars::default() };
    let figure = Figure::new(format!("Predicted puts per second with {CLIENTS} clients"), picture);
    (!disks.iter().all(|disk| predicted(disk).is_none()))
        .then(|| Section::new("puts", "Predicted throughput of a member").with(figure))
}

/// The sync latency with one writer.
fn percentiles(disks: &[Disk]) -> Option<Section> {
    let curves: Vec<Curve> = disks
        .iter()
        .filter_map(|disk| Some((disk, rows::closed(&disk.document, 1)?)))
        .map(|(disk, point)| Curve { name: disk.name.clone(), latencies: point.sync.clone() })
        .collect();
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
    let series: Vec<KneeSeries> = disks
        .iter()
        .filter_map(|disk| Some((disk, disk.document.commit.as_ref()?)))
        .map(|(disk, commit)| KneeSeries {
            name: disk.name.clone(),
            loads: commit
                .closed
                .iter()
                .map(|point| Load {
                    label: point.writers.map_or_else(String::new, |writers| counted(writers, "writer")),
                    per_second: point.achieved,
                    latency: point.latency.summary(),
                })
                .collect(),
            knee: None,
        })
        .collect();
    if series.is_empty() {
        return None;
    }
    let figure = Figure::new(
        "Records per second against p99, 1 to 1,024 writers",
        Knee { unit: "records/s".to_owned(), series, ..Knee::default() },
    )
    .caption("Right is higher throughput, and down is lower latency.");
    Some(Section::new("throughput", "The effect of group commit").with(figure))
}
