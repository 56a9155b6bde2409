//! Reads the files to compare, and rejects those that are damaged or do not belong together.

use std::path::{Path, PathBuf};

use bench::measure::{Error, Result, printable, public_path, read_text};
use bench::ssd;
use bench::ssd::report::Report;
use serde::Deserialize;

use super::disks::Disk;
use super::drives::Drive;
use crate::document::{self, Document};

pub(super) enum Reports {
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

pub(super) fn read(files: &[PathBuf]) -> Result<Reports> {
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
        if is_ambiguous(stem) { public_path(path) } else { printable(stem) }
    };
    files.iter().zip(&stems).map(name).collect()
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
}
