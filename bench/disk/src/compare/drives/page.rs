//! Renders a comparison of drives as an HTML page.

use bench::measure::Tone;
use bench::measure::report::{Bar, Bars, Block, Fact, Figure, Line, Lines, Page, Section, Verdict};
use bench::measure::units::bytes;
use bench::ssd::report::{Ending, Load, Row as Measured};

use super::{Drive, rows, table, warnings};
use crate::compare::STAR;
use crate::compare::ranking::Row;

const MIB: f64 = (1 << 20) as f64;

pub(in crate::compare) fn page(drives: &[Drive]) -> Page {
    let commits = rows::kinds(drives, Load::Commit).into_iter().map(|kind| commit_chart(drives, kind));
    let reads = rows::kinds(drives, Load::Read).into_iter().map(|kind| read_chart(drives, kind));
    let section = |id: &str, title: &str, charts: Vec<Figure>, rows: Vec<Row>| {
        let mut section = Section::new(id, title).with(table(drives, rows)?).with(STAR);
        section.blocks.extend(charts.into_iter().map(Block::from));
        Some(section)
    };
    let results = [
        section("commits", "Durable commits", commits.collect(), rows::commits(drives)),
        section("reads", "Reads of uncached keys", reads.collect(), rows::reads(drives)),
        section("ceilings", "The devices' ceilings", Vec::new(), rows::ceilings(drives)),
    ];
    let setups = drives.iter().enumerate().map(|(number, drive)| {
        Section::new(format!("setup-{number}"), format!("What was measured: {}", drive.name))
            .with(bench::ssd::page::facts(&drive.report))
    });
    Page {
        title: "Drives side by side".to_owned(),
        subtitle: Vec::from_iter(drives.iter().map(Drive::title)).join(", "),
        verdict: Some(banner(drives)),
        sections: results.into_iter().flatten().chain(setups).collect(),
        footer: format!("Made by graven-disk {} compare.", env!("CARGO_PKG_VERSION")),
        ..Page::default()
    }
}

/// Leads with the commits of the largest values that all drives have measured.
fn banner(drives: &[Drive]) -> Verdict {
    let reasons = warnings(drives);
    let tone = if reasons.is_empty() { Tone::Plain } else { Tone::Warn };
    let is_common = |kind: &&Measured| drives.iter().all(|drive| rows::result(&drive.report, kind).is_some());
    let Some(kind) = rows::kinds(drives, Load::Commit).into_iter().rfind(is_common) else {
        let headline = "The runs have no size of commits in common".to_owned();
        return Verdict { tone: Tone::Warn, headline, reasons, figures: Vec::new() };
    };
    let headline = match rows::rate(drives, kind).best() {
        Some(best) => format!("{} has the fastest {}", drives[best].name, kind.name()),
        None => format!("No drive is clearly the fastest in {}", kind.name()),
    };
    let figure = |drive: &Drive| {
        if drive.report.ending == Ending::Failed {
            return Some(Fact::new(drive.name.clone(), "failed").tone(Tone::Bad));
        }
        let result = rows::result(&drive.report, kind)?;
        let name = format!("{} (limit: {})", drive.name, result.limit.name());
        Some(Fact::new(name, bytes(result.bytes_per_second as u64) + "/s"))
    };
    Verdict { tone, headline, reasons, figures: drives.iter().filter_map(figure).collect() }
}

fn commit_chart(drives: &[Drive], kind: &Measured) -> Figure {
    let bar = |drive: &Drive| {
        let value = rows::result(&drive.report, kind)?.bytes_per_second / MIB;
        Some(Bar { name: drive.title(), value, ..Bar::default() })
    };
    let bars = drives.iter().filter_map(bar).collect();
    let picture = Bars { unit: "MiB/s".to_owned(), bars, ..Bars::default() };
    Figure::new(format!("Commits of {}", bytes(kind.value_bytes)), picture)
}

/// A drive without these reads gets an empty line, so that each drive has one color in all charts.
fn read_chart(drives: &[Drive], kind: &Measured) -> Figure {
    let line = |drive: &Drive| {
        let reads = drive
            .report
            .rows
            .iter()
            .filter(|row| (row.load, row.value_bytes) == (kind.load, kind.value_bytes));
        let mut points = Vec::from_iter(reads.map(|row| (row.depth() as f64, row.operations_per_second)));
        points.sort_by(|one, other| one.0.total_cmp(&other.0));
        Line { name: drive.name.clone(), points }
    };
    let lines = drives.iter().map(line).collect();
    let picture =
        Lines { x: "reads in flight".to_owned(), unit: "reads/s".to_owned(), lines, ..Lines::default() };
    Figure::new(format!("Reads of {}, by depth", bytes(kind.value_bytes)), picture)
}
