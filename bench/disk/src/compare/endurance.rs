//! The rows and the charts for reports of `endure`.

use bench::measure::Tone;
use bench::measure::report::{Curve, Figure, Line, Lines, Percentiles};
use bench::measure::units::{bytes, number, rounded};

use super::Disk;
use super::ranking::Better::{Higher, Lower};
use super::ranking::{Row, Value, difference, row, text_row};
use crate::document::{Document, Program};
use crate::endurance::{AMPLIFICATION_NOTE, Endurance, Load, LoadResult, written_axis, years_text};

const MIB: f64 = (1 << 20) as f64;
/// The rate of a steady state may still change by twice this share.
const STEADY_ERROR: f64 = 0.05;
/// The size of a cache and the bytes a day are known within this share.
const AMOUNT_ERROR: f64 = 0.15;

fn result<'a>(document: &'a Document, loads: &[Load]) -> Option<&'a LoadResult> {
    document.endurance.as_ref()?.first_of(loads)
}

/// The nodes of each verdict, unless all are the same.
pub(super) fn node_difference(disks: &[Disk]) -> Option<String> {
    difference(disks, |document| Some(number(f64::from(document.check.as_ref()?.nodes))))
}

/// What decides the rates of `endure`, beside the drive.
pub(super) fn endure_settings(document: &Document) -> Option<String> {
    let endurance = document.endurance.as_ref()?;
    let load = endurance.main_load()?;
    let files = endurance.files.map_or(String::new(), |files| match files.fill_percent {
        Some(percent) => format!(", {} % full", number(percent.round())),
        None => format!(", in {}", bytes(files.bytes)),
    });
    let cached = if load.direct == Some(false) { ", without O_DIRECT" } else { "" };
    Some(format!("{}{files}{cached}", load.title()))
}

/// The steady IOPS and rate, the cache and the years.
pub(super) fn key_rows(disks: &[Disk]) -> [Row; 4] {
    let amount = |amount: f64, unit: &str, error: f64| {
        Value::Figure(bytes(amount as u64) + unit, [amount * (1.0 - error), amount * (1.0 + error)])
    };
    let cache = row(disks, "cache", Higher, |document| {
        let written = document.endurance.as_ref()?.sequential_load()?.written_bytes();
        Some(match document.endurance.as_ref()?.cache_bytes() {
            Some(cache) => amount(cache as f64, "", AMOUNT_ERROR),
            None => Value::Figure(format!("no end in {}", bytes(written as u64)), [0.0, f64::INFINITY]),
        })
    });
    let steady = row(disks, "steady rate", Higher, |document| {
        let rate = document.endurance.as_ref()?.main_load()?.steady_bytes_per_second();
        Some(rate.map_or_else(not_steady, |rate| amount(rate, "/s", STEADY_ERROR)))
    });
    let iops = row(disks, "steady IOPS", Higher, |document| {
        Some(steady_rate(document.endurance.as_ref()?.iops_load()?))
    });
    let iops_load = |document: &Document| Some(document.endurance.as_ref()?.iops_load()?.title());
    let years = row(disks, "years with Graven", Higher, |document| {
        let endurance = document.endurance.as_ref().filter(|endurance| !endurance.wear.is_empty())?;
        let range = |years: f64| [years / (1.0 + AMOUNT_ERROR), years * (1.0 + AMOUNT_ERROR)];
        let years =
            endurance.years(Program::Graven).map(|years| Value::Figure(years_text(years), range(years)));
        Some(years.unwrap_or_else(|| Value::Text("needs --tbw".to_owned(), Tone::Faint)))
    });
    let counted =
        |document: &Document| Some(document.endurance.as_ref()?.wear.first()?.counted_by_device.to_string());
    let is_alike = difference(disks, endure_settings).is_none();
    [
        iops.ranked_if(is_alike && difference(disks, iops_load).is_none()),
        steady.ranked_if(is_alike),
        cache.ranked_if(is_alike),
        years.ranked_if(difference(disks, counted).is_none() && is_wear_comparable(disks)),
    ]
}

/// What the reader must know about the years, if there are any.
pub(super) fn note(disks: &[Disk]) -> Option<String> {
    let mut results = disks.iter().filter_map(|disk| disk.report.endurance.as_ref());
    results.any(Endurance::has_years).then(|| AMPLIFICATION_NOTE.to_owned())
}

/// More nodes write more. With slower syncs, more writes share a block, so the slower disk would have less wear.
fn is_wear_comparable(disks: &[Disk]) -> bool {
    let medians = || disks.iter().filter_map(|disk| Some(disk.report.check.as_ref()?.graven.sync_p50_us));
    node_difference(disks).is_none() && medians().all(|one| medians().all(|other| one <= 2.0 * other))
}

fn steady_rate(LoadResult { level, .. }: &LoadResult) -> Value {
    if level.steady { Value::around(level.writes_per_second, STEADY_ERROR) } else { not_steady() }
}

fn not_steady() -> Value {
    Value::Text("not reached".to_owned(), Tone::Warn)
}

pub(super) fn rows(disks: &[Disk]) -> Vec<Row> {
    let mut rows = Vec::from(key_rows(disks));
    for (load, unit) in [(Load::Bytes, "MiB"), (Load::Syncs, "syncs"), (Load::Random, "overwrites")] {
        rows.push(text_row(disks, &format!("{unit} before the rate fell"), |document| {
            let fall = result(document, &[load])?.level.fall;
            Some(fall.map_or_else(|| "no fall".to_owned(), |at| rounded(at.writes)))
        }));
        let steady = row(disks, &format!("{unit}/s in the steady state"), Higher, |document| {
            result(document, &[load]).map(steady_rate)
        });
        rows.push(steady.ranked_if(difference(disks, endure_settings).is_none()));
    }
    let p99 = row(disks, "p99 of an overwrite in the steady state", Lower, |document| {
        let random = result(document, &[Load::Random])?;
        let latencies = random.last_latencies.as_ref()?;
        let samples = latencies.count() / random.writers.max(1) as u64;
        Some(if random.level.steady { Value::percentile(latencies, 0.99, samples) } else { not_steady() })
    });
    rows.push(p99.ranked_if(difference(disks, endure_settings).is_none()));
    for name in Program::ALL.map(Program::name) {
        let wear = row(disks, &format!("GB a day, {name}"), Lower, |document| {
            let wear = document.endurance.as_ref()?.wear.iter().find(|wear| wear.program == name)?;
            wear.counted_by_device.then(|| Value::around(wear.gigabytes_per_day, AMOUNT_ERROR))
        });
        rows.push(wear.ranked_if(is_wear_comparable(disks)));
    }
    rows.retain(Row::is_measured);
    rows
}

/// A chart for each kind of load.
pub(super) fn charts(disks: &[Disk]) -> impl Iterator<Item = Figure> {
    let kinds: [(&str, &[Load]); 3] = [
        ("Random overwrites", &[Load::Random]),
        ("Writes of 1 MiB", &[Load::Fill, Load::Bytes]),
        ("Durable writes of 4 KiB", &[Load::Syncs]),
    ];
    let curve = |disk: &Disk| {
        let latencies = result(&disk.report, &[Load::Random])?.last_latencies.clone()?;
        Some(Curve { name: disk.title(), latencies })
    };
    let latencies = disks.iter().map(curve).collect::<Option<_>>().map(|curves| {
        let picture = Percentiles { curves, thresholds: Vec::new() };
        Figure::new("Latency of the last overwrites by percentile", picture)
    });
    kinds.into_iter().filter_map(|(title, loads)| curves(disks, title, loads)).chain(latencies)
}

fn curves(disks: &[Disk], title: &str, loads: &[Load]) -> Option<Figure> {
    let results = Vec::from_iter(disks.iter().map(|disk| result(&disk.report, loads)));
    let first = results.iter().flatten().next()?;
    let (x, unit_bytes) =
        written_axis(results.iter().flatten().map(|one| one.written_bytes()).fold(MIB, f64::max));
    // A disk without this load gets an empty line, so that each disk has one color in all charts.
    let lines = disks
        .iter()
        .zip(&results)
        .map(|(disk, result)| Line::new(disk.title(), result.iter().flat_map(|one| one.curve(unit_bytes))));
    let picture = Lines::new(&x, "MiB/s", lines);
    let load_title = |document: &Document| Some(result(document, loads)?.title());
    Some(match difference(disks, load_title) {
        Some(titles) => Figure::new(title, picture).caption(format!("The loads differ ({titles}).")),
        None => Figure::new(first.title(), picture),
    })
}
