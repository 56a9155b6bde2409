//! `report`: shows the results in a file that `--json` wrote.

use std::path::{Path, PathBuf};

use clap::Args;

use crate::document::{Document, FORMAT, VERSION, write_files, write_log};
use crate::error::{Error, Result};
use crate::measure::{Format, SavedReport, check_outputs_beside, read_text};
use crate::{compare, load, preset, ssd, storage};

/// `graven-bench report`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// A file that a load, `compare`, `ssd`, `perf` or `datascale` wrote with --json, or the files of all parts of a load.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Also write the results to FILE as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write an HTML report with charts to PAGE instead of printing.
    #[arg(long, value_name = "PAGE")]
    html: Option<PathBuf>,
    /// Write one latency histogram per second to LOG instead of printing (HdrHistogram log format V2).
    #[arg(long, value_name = "LOG")]
    hdr: Option<PathBuf>,
}

/// Fails with [`Error::Usage`] if a file is not a report, has a newer version or is corrupt, or if several files are not
/// the parts of one load.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let Arguments { files, json, html, hdr } = arguments;
    let outputs = [("--json", json.as_deref()), ("--html", html.as_deref()), ("--hdr", hdr.as_deref())];
    check_outputs_beside(files.iter().map(PathBuf::as_path), outputs)?;
    let [path] = &files[..] else {
        let parts = files.iter().map(|path| match read(path)? {
            saved if saved.kind() == Some(load::KIND) => Ok((path.as_path(), saved.parse()?)),
            _ => Err(Error::Usage(format!("{} is not the report of a load: give it alone", path.display()))),
        });
        return show(&load::join(parts.collect::<Result<_>>()?)?, arguments);
    };
    let rejected = |what: String| Error::Usage(format!("{} {what}", path.display()));
    let saved = read(path)?;
    match saved.kind() {
        Some(load::KIND) => show(&saved.parse::<load::Document>()?, arguments),
        Some(compare::KIND) => show(&saved.parse::<compare::Document>()?, arguments),
        Some(ssd::report::KIND) => show(&saved.parse::<ssd::report::Report>()?, arguments),
        Some(preset::PERF | preset::DATASCALE) => show(&saved.parse::<preset::Document>()?, arguments),
        Some(kind) => Err(rejected(format!(
            "is a report of {kind:?}, which cannot be shown again: give a report of a load, compare, ssd, perf or datascale"
        ))),
        None => Err(rejected("has no field `kind`: give a report that graven-bench wrote".to_owned())),
    }
}

fn read(path: &Path) -> Result<SavedReport> {
    let text = read_text(path)?;
    if serde_json::from_str::<storage::Report>(&text).is_ok() {
        return Err(Error::Usage(format!(
            "{} is a report of `storage`, which cannot be shown again: give a report of a load, compare, ssd, perf or \
             datascale",
            path.display()
        )));
    }
    Format { program: FORMAT, version: VERSION }.head(path, text)
}

fn show(document: &impl Document, arguments: &Arguments) -> Result<()> {
    write_files(document, arguments.json.as_deref(), arguments.html.as_deref())?;
    if let Some(path) = &arguments.hdr {
        write_log(document, path)?;
    }
    if arguments.html.is_none() && arguments.hdr.is_none() {
        document.print();
    }
    Ok(())
}
