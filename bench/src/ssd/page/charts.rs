//! The charts of the page: commits against the device's ceiling, and reads against their depth.

use std::collections::BTreeSet;

use super::{callers_text, threshold};
use crate::measure::report::{Bar, Bars, Block, Figure, Line, Lines, Section};
use crate::measure::units::bytes;
use crate::measure::{BLOCK, Tone};
use crate::runner::series::MIB;
use crate::ssd::report::{Ceiling, DeviceLoad, Load, Report, Row};

/// The most bytes a second that the device has written durably without the store.
pub(super) fn write_ceiling(report: &Report) -> Option<f64> {
    let writes = report.ceilings.iter().filter(|ceiling| ceiling.load == DeviceLoad::DurableWrite);
    writes.map(|ceiling| ceiling.bytes_per_second).max_by(f64::total_cmp)
}

fn rows(report: &Report, load: Load, value_bytes: u64) -> impl Iterator<Item = &Row> {
    report.rows.iter().filter(move |row| row.load == load && row.value_bytes == value_bytes)
}

fn sizes(report: &Report, load: Load) -> BTreeSet<u64> {
    report.rows.iter().filter(|row| row.load == load).map(|row| row.value_bytes).collect()
}

pub(super) fn commits_section(report: &Report) -> Section {
    let mut section = Section::new("commits", "Durable commits");
    let by_callers = sizes(report, Load::Commit).into_iter().map(|size| commits_by_callers(report, size));
    section.blocks.extend(commits_beside_ceiling(report).into_iter().chain(by_callers).map(Block::from));
    section
}

fn bar(name: String, bytes_per_second: f64, tone: Tone) -> Bar {
    Bar { name, value: bytes_per_second / MIB, range: None, tone }
}

fn commits_beside_ceiling(report: &Report) -> Option<Figure> {
    let mut bars = Vec::new();
    for row in report.best_rows().filter(|row| row.load == Load::Commit) {
        let size = bytes(row.value_bytes);
        bars.push(bar(format!("{size}: values"), row.bytes_per_second, Tone::Strong));
        let written = row.device.map(|traffic| traffic.written_bytes_per_second);
        bars.extend(written.map(|written| bar(format!("{size}: device"), written, Tone::Plain)));
    }
    if bars.is_empty() {
        return None;
    }
    let thresholds = write_ceiling(report).map(threshold).into_iter().collect();
    let picture = Bars { unit: "MiB/s".to_owned(), bars, thresholds, ..Bars::default() };
    let caption =
        "The device writes more than the values: also the keys, the checkpoints and the compactions.";
    Some(Figure::new("The values, the device's writes and its ceiling", picture).caption(caption))
}

fn commits_by_callers(report: &Report, value_bytes: u64) -> Figure {
    let bars = rows(report, Load::Commit, value_bytes).map(|row| {
        let (mark, tone) = if row.best { ("result: ", Tone::Strong) } else { ("", Tone::Plain) };
        bar(format!("{mark}{}", callers_text(row)), row.bytes_per_second, tone)
    });
    let picture = Bars { unit: "MiB/s".to_owned(), bars: bars.collect(), ..Bars::default() };
    Figure::new(format!("Commits of {}, by threads and batches", bytes(value_bytes)), picture)
}

pub(super) fn reads_section(report: &Report) -> Section {
    let mut section = Section::new("reads", "Reads of uncached keys");
    let sizes = &sizes(report, Load::Read) | &sizes(report, Load::ReadBesideWrites);
    section.blocks.extend(sizes.into_iter().map(|size| Block::from(reads_by_depth(report, size))));
    section
}

fn reads_by_depth(report: &Report, value_bytes: u64) -> Figure {
    let line = |name: String, mut points: Vec<(f64, f64)>| {
        points.sort_by(|one, other| one.0.total_cmp(&other.0));
        Line { name, points }
    };
    let of_store = |name: &str, load| {
        let points =
            rows(report, load, value_bytes).map(|row| (row.depth() as f64, row.operations_per_second));
        line(name.to_owned(), points.collect())
    };
    let mut lines = vec![of_store("alone", Load::Read), of_store("beside writes", Load::ReadBesideWrites)];
    // The device's reads of one block say nothing about larger values.
    let block_bytes = BLOCK as u64;
    if value_bytes <= block_bytes {
        let is_small_read =
            |ceiling: &&Ceiling| (ceiling.load, ceiling.block_bytes) == (DeviceLoad::RandomRead, block_bytes);
        let ceilings = report.ceilings.iter().filter(is_small_read).filter(|it| it.repeated_at.is_none());
        let points = ceilings.map(|ceiling| (ceiling.depth as f64, ceiling.operations_per_second));
        lines.push(line(format!("device, {}", bytes(block_bytes)), points.collect()));
    }
    let picture =
        Lines { x: "reads in flight".to_owned(), unit: "reads/s".to_owned(), lines, ..Lines::default() };
    Figure::new(format!("Reads of {}, by depth", bytes(value_bytes)), picture)
}
