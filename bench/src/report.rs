//! `report`: shows the results in a file that `--json` wrote.

use std::path::PathBuf;

use clap::Args;
use measure::{Format, check_outputs_beside, read_text};

use crate::document::{Document, FORMAT, VERSION, write_log, write_page};
use crate::error::{Error, Result};
use crate::{compare, load, preset, storage};

/// `graven-bench report`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// A file that a load, `compare`, `perf` or `datascale` wrote with --json.
    file: PathBuf,
    /// Write an HTML report with charts to PAGE instead of printing.
    #[arg(long, value_name = "PAGE")]
    html: Option<PathBuf>,
    /// Write one latency histogram per second to LOG instead of printing (HdrHistogram log format V2).
    #[arg(long, value_name = "LOG")]
    hdr: Option<PathBuf>,
}

/// Fails with [`Error::Usage`] if the file is not a report, has a newer version, or is corrupt.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let path = &arguments.file;
    let rejected = |what: String| Error::Usage(format!("{} {what}", path.display()));
    let outputs = [("--html", arguments.html.as_deref()), ("--hdr", arguments.hdr.as_deref())];
    check_outputs_beside([path.as_path()], outputs)?;
    let text = read_text(path)?;
    if serde_json::from_str::<storage::Report>(&text).is_ok() {
        return Err(rejected(
            "is a report of `storage`, which cannot be shown again: give a report of a load, compare, perf or \
             datascale"
                .to_owned(),
        ));
    }
    let saved = Format { program: FORMAT, version: VERSION }.head(path, text)?;
    match saved.kind() {
        Some(load::KIND) => show(&saved.parse::<load::Document>()?, arguments),
        Some(compare::KIND) => show(&saved.parse::<compare::Document>()?, arguments),
        Some(preset::PERF | preset::DATASCALE) => show(&saved.parse::<preset::Document>()?, arguments),
        Some(kind) => Err(rejected(format!(
            "is a report of {kind:?}, which cannot be shown again: give a report of a load, compare, perf or datascale"
        ))),
        None => Err(rejected("has no field `kind`: give a report that graven-bench wrote".to_owned())),
    }
}

fn show(document: &impl Document, arguments: &Arguments) -> Result<()> {
    if let Some(path) = &arguments.html {
        write_page(document, path)?;
    }
    if let Some(path) = &arguments.hdr {
        write_log(document, path)?;
    }
    if arguments.html.is_none() && arguments.hdr.is_none() {
        document.print();
    }
    Ok(())
}
