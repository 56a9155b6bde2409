//! `graven-disk compare`: compares the reports of several `disks`, or those of `graven-bench ssd` on several `drives`.
//!
//! A figure is marked as the best in its row only if all were measured alike, and it leads by more than their noise.
//! Reports that have nothing in common, such as a quick and a full run, are rejected; other differences get a warning.

mod disks;
mod drives;
mod endurance;
mod files;
mod page;
mod ranking;
mod rows;

use std::fs;
use std::path::PathBuf;

use bench::measure::{Error, Result, Table, check_outputs_beside, print_line};
use clap::Args;
use disks::{Disk, warnings};
use files::Reports;
use ranking::Row;

use super::outcome::Outcome;
use super::overtime::Finding;
use super::terminal::wrapped;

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
    let reports = files::read(&arguments.files)?;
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
        fs::write(path, page.html()).map_err(Error::io("write", path))?;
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

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::document::Document;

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
}
