//! `graven-disk compare`: compares the reports of several disks, or those of `graven-bench ssd` on several `drives`.
//!
//! A figure is marked as the best in its row only if all were measured alike, and it leads by more than their noise.
//! Reports that have nothing in common, such as a quick and a full run, are rejected; other differences get a warning.

mod drives;
mod endurance;
mod page;
mod ranking;
mod rows;

use std::path::{Path, PathBuf};

use bench::measure::units::{number, percent};
use bench::measure::{
    Error, Result, Table, check_outputs_beside, print_line, printable, public_path, read_text, write_output,
};
use bench::ssd;
use bench::ssd::report::Report;
use clap::Args;
use serde::Deserialize;

use crate::Outcome;
use crate::document::{self, Document};
use crate::overtime::Finding;
use crate::terminal::wrapped;
use drives::Drive;
use ranking::{Better, Row, Value};

/// Options of `graven-disk compare`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// Reports that `check`, `qualify` or `endure` wrote with --json, or reports of `graven-bench ssd`.
    #[arg(value_name = "FILE", required = true, num_args = 2..)]
    pub(crate) files: Vec<PathBuf>,
    /// Also write an HTML page with charts to PAGE.
    #[arg(long, value_name = "PAGE")]
    pub(crate) html: Option<PathBuf>,
}

/// The terminal width.
const WIDTH: usize = 80;
const STAR: &str = "* best in its row by more than 10 %, beyond the error of each figure";

pub(crate) fn run(arguments: &Arguments) -> Result<Outcome> {
    let read_files = arguments.files.iter().map(PathBuf::as_path);
    check_outputs_beside(read_files, [("--html", arguments.html.as_deref())])?;
    let reports = read_reports(&arguments.files)?;
    let (tables, lines) = match &reports {
        Reports::Disks(disks) => (vec![table(disks, rows::all(disks))], lines(disks)),
        Reports::Drives(drives) => (drives::tables(drives), drives::lines(drives)),
    };
    print_line(Vec::from_iter(tables.iter().map(Table::to_string)).join("\n\n"));
    lines.iter().flat_map(|line| wrapped(line, WIDTH)).for_each(print_line);
    print_line(STAR);
    if let Some(path) = &arguments.html {
        let page = match &reports {
            Reports::Disks(disks) => page::page(disks),
            Reports::Drives(drives) => drives::page(drives),
        };
        write_output(path, page.html())?;
    }
    Ok(Outcome::Fit)
}

/// The sentences below the table.
fn lines(disks: &[Disk]) -> Vec<String> {
    let setups = disks.iter().filter_map(|disk| {
        Some(format!("{}: {}", disk.name, disk.document.setup_line()?.trim_start_matches("Disk: ")))
    });
    setups.chain(findings(disks)).chain(endurance::note(disks)).chain(warnings(disks)).collect()
}

/// One column per disk.
fn table(disks: &[Disk], rows: impl IntoIterator<Item = Row>) -> Table {
    ranking::table(disks.iter().map(|disk| disk.name.as_str()), rows)
}

/// The findings of the `time` phase, which are too long for table cells.
fn findings(disks: &[Disk]) -> Vec<String> {
    let of = |disk: &Disk| {
        let time = disk.document.over_time.as_ref();
        let found = time.map_or(Vec::new(), |time| time.findings.iter().map(Finding::text).collect());
        found.into_iter().map(|text: String| format!("{}: {text}", disk.name)).collect::<Vec<_>>()
    };
    disks.iter().flat_map(of).collect()
}

// Reads the files to compare, and rejects those that are damaged or do not belong together.

enum Reports {
    /// Of `graven-disk`.
    Disks(Vec<Disk>),
    /// Of `graven-bench ssd`.
    Drives(Vec<Drive>),
}

/// The fields that tell which command wrote a report.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Origin {
    format: String,
    kind: String,
}

fn read_reports(files: &[PathBuf]) -> Result<Reports> {
    let (mut disks, mut drives) = (Vec::new(), Vec::new());
    let (mut disk_file, mut drive_file) = (None, None);
    for (path, name) in files.iter().zip(names(files)) {
        let text = read_text(path)?;
        if origin(path, &text)?.format == ssd::report::FORMAT.program {
            drives.push(Drive { name, report: parse_ssd(path, text)? });
            drive_file.get_or_insert(path.display());
        } else {
            disks.push(Disk { name, document: Document::parse(path, text)? });
            disk_file.get_or_insert(path.display());
        }
    }
    match (drive_file, disk_file) {
        (Some(drive), Some(disk)) => Err(Error::Usage(format!(
            "{drive} and {disk} cannot be compared: the first is a report of graven-bench ssd, and the second of \
             graven-disk; give reports of only one of them"
        ))),
        (Some(_), None) => Ok(Reports::Drives(drives)),
        (None, _) => check_all_comparable(files, &disks).map(|()| Reports::Disks(disks)),
    }
}

/// Fails unless the text is a report that can be compared.
fn origin(path: &Path, text: &str) -> Result<Origin> {
    let advice = "give a file that graven-disk or graven-bench ssd wrote with --json";
    let problem = match serde_json::from_str::<Origin>(text) {
        Ok(origin) if origin.format == document::FORMAT.program => return Ok(origin),
        Ok(origin) if origin.format == ssd::report::FORMAT.program => {
            if origin.kind == ssd::report::KIND {
                return Ok(origin);
            }
            format!("is not a report of a disk: {advice}")
        }
        Err(error) if text.contains("\"format\"") && text.contains("\"graven-") => {
            format!("is a corrupt report: {error}; give the whole file as --json wrote it")
        }
        _ => format!("is not a report: {advice}"),
    };
    Err(Error::Usage(format!("{} {problem}", path.display())))
}

fn parse_ssd(path: &Path, text: String) -> Result<Report> {
    let report: Report = ssd::report::FORMAT.head(path, text)?.parse()?;
    if report.rows.is_empty() && report.ceilings.is_empty() {
        return Err(Error::Usage(format!(
            "{} has no measurement: run graven-bench ssd again",
            path.display()
        )));
    }
    Ok(report)
}

fn check_all_comparable(files: &[PathBuf], disks: &[Disk]) -> Result<()> {
    for (one, other) in (0..files.len()).flat_map(|other| (0..other).map(move |one| (one, other))) {
        check_comparable(&disks[one].document, &disks[other].document).map_err(|difference| {
            let (first, other) = (files[one].display(), files[other].display());
            Error::Usage(format!(
                "{first} and {other} cannot be compared: {difference}; measure both with the same options"
            ))
        })?;
    }
    Ok(())
}

/// Fails if the two runs used different settings.
fn check_comparable(one: &Document, other: &Document) -> Result<(), &'static str> {
    if one.quick != other.quick {
        return Err("only one of them was measured with --quick");
    }
    // The curves of `endure` and of the log do not depend on the nodes. All figures of `check` do.
    let have_curves = (one.endurance.is_some() && other.endurance.is_some())
        || (one.commit.is_some() && other.commit.is_some());
    let nodes = |document: &Document| document.check.as_ref().map(|check| check.nodes);
    if !have_curves && nodes(one).zip(nodes(other)).is_some_and(|(one, other)| one != other) {
        return Err("they were measured with different --nodes");
    }
    let bytes = |document: &Document| document.commit.as_ref().map(|commit| commit.record_bytes);
    match (bytes(one), bytes(other)) {
        (Some(one), Some(other)) if one != other => Err("their records have different sizes"),
        _ => Ok(()),
    }
}

/// File names without extension, or full paths where those are ambiguous.
fn names(files: &[PathBuf]) -> Vec<String> {
    let stem =
        |path: &Path| path.file_stem().map_or_else(String::new, |stem| stem.to_string_lossy().into_owned());
    let stems: Vec<String> = files.iter().map(|path| stem(path)).collect();
    let is_ambiguous = |name: &String| stems.iter().filter(|other| *other == name).count() > 1;
    let name = |(path, stem): (&PathBuf, &String)| {
        if is_ambiguous(stem) { public_path(path) } else { printable(stem) }
    };
    files.iter().zip(&stems).map(name).collect()
}

/// A run that had no CPU for more of its time shows only how fast its disk is at least.
const MAX_PAUSED_SHARE: f64 = 0.1;

/// A report and its column heading.
struct Disk {
    name: String,
    document: Document,
}

impl Disk {
    /// The heading, with the drive if the report names it.
    fn title(&self) -> String {
        match self.document.setup {
            Some(_) => format!("{}: {}", self.name, self.document.drive_name()),
            None => self.name.clone(),
        }
    }

    /// The share of the time without a CPU, if it is too large.
    fn starved_share(&self) -> Option<f64> {
        let check = self.document.check.as_ref().map(|check| &check.pauses);
        let over_time = self.document.over_time.as_ref().and_then(|time| time.pauses.as_ref());
        let share = check.into_iter().chain(over_time).map(|pauses| pauses.share).fold(0.0, f64::max);
        (share > MAX_PAUSED_SHARE).then_some(share)
    }

    fn unreliability(&self) -> Option<&'static str> {
        let loses_writes = self.document.check.as_ref().is_some_and(|check| check.lost_writes.is_some());
        let is_doubted = self.document.check.as_ref().is_some_and(|check| check.syncs_doubted);
        let is_buffered =
            self.document.endurance.as_ref().is_some_and(|results| results.write_doubt.is_some());
        self.document
            .quick
            .then_some("is a quick run")
            .or(loses_writes.then_some("can lose acknowledged writes"))
            .or(is_doubted.then_some("may drop its syncs"))
            .or(is_buffered.then_some("may have measured the page cache"))
    }
}

fn row(disks: &[Disk], name: &str, better: Better, value: impl Fn(&Document) -> Option<Value>) -> Row {
    let values = disks.iter().map(|disk| match value(&disk.document) {
        Some(Value::Figure(text, _)) if disk.unreliability().is_some() => Value::plain(text),
        Some(Value::Figure(text, [low, high])) if disk.starved_share().is_some() => match better {
            Better::Higher => Value::Figure(text, [low, f64::INFINITY]),
            Better::Lower => Value::Figure(text, [0.0, high]),
        },
        value => value.unwrap_or(Value::None),
    });
    Row { name: name.to_owned(), values: values.collect(), better: Some(better) }
}

/// A row that is not ranked.
fn text_row(disks: &[Disk], name: &str, text: impl Fn(&Document) -> Option<String>) -> Row {
    row(disks, name, Better::Higher, |document| text(document).map(Value::plain))
}

/// The value for each disk that has one, unless all are the same.
fn difference(disks: &[Disk], setting: impl Fn(&Document) -> Option<String>) -> Option<String> {
    ranking::difference(disks.iter().filter_map(|disk| Some((disk.name.as_str(), setting(&disk.document)?))))
}

/// The nodes of each verdict, unless all are the same.
fn node_difference(disks: &[Disk]) -> Option<String> {
    difference(disks, |document| Some(number(f64::from(document.check.as_ref()?.nodes))))
}

/// What decides the rates of `endure`, beside the drive.
fn endure_settings(document: &Document) -> Option<String> {
    let endurance = document.endurance.as_ref()?;
    let load = endurance.main_load()?;
    let files = endurance.files.map_or(String::new(), |files| match files.fill_percent {
        Some(percent) => format!(", {} % full", number(percent.round())),
        None => format!(", in {}", bench::measure::units::bytes(files.bytes)),
    });
    let cached = if load.direct == Some(false) { ", without O_DIRECT" } else { "" };
    Some(format!("{}{files}{cached}", load.title()))
}

fn warnings(disks: &[Disk]) -> Vec<String> {
    let unreliable =
        |disk: &Disk| Some(format!("{} {}, so it is not ranked.", disk.name, disk.unreliability()?));
    let mut lines = Vec::from_iter(disks.iter().filter_map(unreliable));
    lines.extend(disks.iter().filter_map(|disk| {
        let share = percent(disk.starved_share()?);
        Some(format!("{} had no CPU for {share} of the time, so no other disk gets a star.", disk.name))
    }));
    let loads = difference(disks, endure_settings);
    lines.extend(loads.map(|loads| format!("The loads differ, so their rates get no star ({loads}).")));
    lines.extend(node_difference(disks).map(|nodes| {
        format!("The nodes differ, so the p99 of a write and the wear get no star ({nodes}). The curves do not depend on them.")
    }));
    let verdicts = difference(disks, |document| Some(document.verdict.as_ref()?.sizes.first()?.name.clone()));
    lines.extend(verdicts.map(|names| format!("The verdicts are for different requirements ({names}).")));
    let systems = difference(disks, |document| fact(document, "file system"));
    lines.extend(
        systems
            .map(|names| format!("The file systems differ, and the figures include their work ({names}).")),
    );
    lines.iter().map(|line| printable(line)).collect()
}

fn fact(document: &Document, name: &str) -> Option<String> {
    document.facts().into_iter().find(|fact| fact.name == name).map(|fact| fact.value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_missing_measurements() {
        let disk =
            |name: &str| Disk { name: name.to_owned(), document: Document::new(Path::new("/a"), false) };
        let disks = [disk("one"), disk("two")];
        let text = table(&disks, rows::all(&disks)).to_string();
        assert!(text.contains("| one |") || text.contains("one"), "{text}");
        assert!(text.contains("not measured"), "{text}");
        assert!(page::page(&disks).html().contains("not measured"));
    }

    #[test]
    fn column_names_are_unique() {
        let files = ["a/nvme.json", "b/nvme.json", "ebs.json"].map(PathBuf::from);
        assert_eq!(names(&files), ["a/nvme.json", "b/nvme.json", "ebs"]);
    }

    #[test]
    fn rejects_reports_with_different_settings() {
        let (quick, whole) = (Document::new(Path::new("/a"), true), Document::new(Path::new("/a"), false));
        assert!(check_comparable(&quick, &quick).is_ok());
        assert!(check_comparable(&quick, &whole).is_err_and(|why| why.contains("--quick")));
    }
}
