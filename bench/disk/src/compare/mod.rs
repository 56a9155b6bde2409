//! `graven-disk compare`: compares the reports of several disks, or those of `graven-bench ssd` on several `drives`.
//!
//! A figure is marked as the best in its row only if all were measured alike, and it leads by more than their noise.
//! Reports that have nothing in common, such as a quick and a full run, are rejected; other differences get a warning.

mod disk_rows;
mod disks;
mod drives;
mod endurance;
mod ranking;

use std::path::{Path, PathBuf};

use bench::measure::report::{Page, Section};
use bench::measure::{
    Error, Result, Table, check_outputs_beside, print_line, printable, public_path, write_output,
};
use clap::Args;

use crate::Outcome;
use crate::document::{Document, Saved};
use crate::terminal::wrapped;
use ranking::{Column, Compared};

type Disk = Column<Document>;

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
    let (mut disks, mut drives) = (Vec::new(), Vec::new());
    let (mut disk_file, mut drive_file) = (None, None);
    for (path, name) in arguments.files.iter().zip(names(&arguments.files)) {
        match Saved::read(path)? {
            Saved::Disk(report) => {
                disks.push(Column { name, report: *report });
                disk_file.get_or_insert(path.display());
            }
            Saved::Drive(report) => {
                drives.push(Column { name, report: *report });
                drive_file.get_or_insert(path.display());
            }
        }
    }
    if let Some((drive, disk)) = drive_file.zip(disk_file) {
        return Err(Error::Usage(format!(
            "{drive} and {disk} cannot be compared: the first is a report of graven-bench ssd, and the second of \
             graven-disk; give reports of only one of them"
        )));
    }
    check_all_comparable(&arguments.files, &disks)?;
    let html = arguments.html.as_deref();
    if drives.is_empty() { show(&disks, html) } else { show(&drives, html) }
}

fn show<R: Compared>(columns: &[Column<R>], html: Option<&Path>) -> Result<Outcome> {
    print_line(Vec::from_iter(R::tables(columns).iter().map(Table::to_string)).join("\n\n"));
    let setups = columns.iter().filter_map(|Column { name, report }| {
        Some(format!("{name}: {}", report.setup()?.line().trim_start_matches("Disk: ")))
    });
    setups.chain(R::remarks(columns)).flat_map(|line| wrapped(&line, WIDTH)).for_each(print_line);
    print_line(STAR);
    let Some(path) = html else { return Ok(Outcome::Fit) };
    let mut page = Page {
        subtitle: Vec::from_iter(columns.iter().map(Column::title)).join(", "),
        footer: format!("Made by graven-disk {} compare.", env!("CARGO_PKG_VERSION")),
        ..R::page(columns)
    };
    page.sections.extend(columns.iter().enumerate().map(|(number, Column { name, report })| {
        Section::new(format!("setup-{number}"), format!("What was measured: {name}")).with(report.facts())
    }));
    write_output(path, page.html()).map(|()| Outcome::Fit)
}

fn check_all_comparable(files: &[PathBuf], disks: &[Disk]) -> Result<()> {
    for (one, other) in (0..disks.len()).flat_map(|other| (0..other).map(move |one| (one, other))) {
        check_comparable(&disks[one].report, &disks[other].report).map_err(|difference| {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_missing_measurements() {
        let disk = |name: &str| Disk { name: name.to_owned(), report: Document::new(Path::new("/a"), false) };
        let disks = [disk("one"), disk("two")];
        let text = Document::tables(&disks)[0].to_string();
        assert!(text.contains("| one |") || text.contains("one"), "{text}");
        assert!(text.contains("not measured"), "{text}");
        assert!(Document::page(&disks).html().contains("not measured"));
    }

    #[test]
    fn a_partial_run_without_a_journal_is_not_ranked() {
        let mut disk = Disk { name: "a".to_owned(), report: Document::new(Path::new("/a"), false) };
        assert_eq!(disk.unranked(), None);
        disk.report.missing_journal = Some("It has no journal.".to_owned());
        assert_eq!(disk.unranked().unwrap(), "a can lose acknowledged writes, so it is not ranked.");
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
