//! `graven-disk compare`: compares the reports of several disks.
//!
//! A figure is marked as the best in its row only if all were measured alike, and it leads by more than their noise.
//! Reports that have nothing in common, such as a quick and a full run, are rejected; other differences get a warning.

mod disks;
mod endurance;
mod page;
mod ranking;
mod rows;

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use measure::{Align, Cell, Error, Result, Table, Tone, check_outputs_beside, print_line, printable};

use super::document::Document;
use super::outcome::Outcome;
use super::overtime::Finding;
use super::terminal::wrapped;
use disks::{Disk, warnings};
use ranking::{Row, Value};

/// Options of `graven-disk compare`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// Reports that `check`, `qualify` or `endure` wrote with --json.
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
    let disks = read(&arguments.files)?;
    print_line(table(&disks, rows::all(&disks)));
    let setups = disks.iter().filter_map(|disk| {
        Some(format!("{}: {}", disk.name, disk.document.setup_line()?.trim_start_matches("Disk: ")))
    });
    let lines = setups.chain(findings(&disks)).chain(endurance::note(&disks)).chain(warnings(&disks));
    lines.flat_map(|line| wrapped(&line, WIDTH)).for_each(print_line);
    print_line(STAR);
    if let Some(path) = &arguments.html {
        fs::write(path, page::page(&disks).html()).map_err(Error::io("write", path))?;
    }
    Ok(Outcome::Fit)
}

fn read(files: &[PathBuf]) -> Result<Vec<Disk>> {
    let documents: Vec<Document> = files.iter().map(|path| Document::read(path)).collect::<Result<_>>()?;
    for (one, other) in (0..files.len()).flat_map(|other| (0..other).map(move |one| (one, other))) {
        check_comparable(&documents[one], &documents[other]).map_err(|difference| {
            let (first, other) = (files[one].display(), files[other].display());
            Error::Usage(format!(
                "{first} and {other} cannot be compared: {difference}; measure both with the same options"
            ))
        })?;
    }
    Ok(names(files).into_iter().zip(documents).map(|(name, document)| Disk { name, document }).collect())
}

/// Fails if the two runs used different settings.
fn check_comparable(one: &Document, other: &Document) -> std::result::Result<(), &'static str> {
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
        if is_ambiguous(stem) { measure::public_path(path) } else { printable(stem) }
    };
    files.iter().zip(&stems).map(name).collect()
}

/// One column per disk.
fn table(disks: &[Disk], rows: impl IntoIterator<Item = Row>) -> Table {
    let heads = disks.iter().map(|disk| (disk.name.clone(), Align::Right));
    let mut table = Table::new([(String::new(), Align::Left)].into_iter().chain(heads));
    for row in rows {
        let best = row.best();
        let cells = row.values.iter().enumerate().map(|(number, value)| cell(value, best == Some(number)));
        table.row([Cell::from(row.name.clone())].into_iter().chain(cells));
    }
    table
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

fn cell(value: &Value, best: bool) -> Cell {
    match value {
        Value::None => Cell::new("not measured", Tone::Faint),
        Value::Text(text, tone) => Cell::new(printable(text), *tone),
        Value::Figure(text, _) if best => Cell::new(format!("{text} *"), Tone::Strong),
        Value::Figure(text, _) => text.clone().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
