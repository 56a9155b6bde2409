//! `report`: shows the results in a file that `--json` wrote.

use std::path::{Path, PathBuf};

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::compare::runs::Runs;
use crate::document::{Document, write_files, write_log};
use crate::error::{Error, Result};
use crate::measure::report::{Curve, Figure, Page, Percentiles, Section, Verdict};
use crate::measure::{
    Latencies, SavedReport, Tone, check_outputs_beside, print_line, read_text, write_output,
};
use crate::{compare, load, ssd};

const KNOWN_KINDS: &str = "give a report of a load, ssd, compare, perf or datascale";

/// `graven-bench report`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// A file that --json wrote, the files of several runs of a load, or those of all parts of one.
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

/// Fails with [`Error::Usage`] if a file is not a report, has a newer version or is corrupt, or if several files are
/// neither whole loads nor the parts of one.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let Arguments { files, json, html, hdr } = arguments;
    let outputs = [("--json", json.as_deref()), ("--html", html.as_deref()), ("--hdr", hdr.as_deref())];
    check_outputs_beside(files.iter().map(PathBuf::as_path), outputs)?;
    let [path] = &files[..] else {
        let loads = files.iter().map(|path| match read(path)? {
            saved if saved.kind() == Some(load::KIND) => Ok((path.as_path(), saved.parse()?)),
            _ => Err(Error::Usage(format!("{} is not the report of a load: give it alone", path.display()))),
        });
        let loads: Vec<(&Path, load::Document)> = loads.collect::<Result<_>>()?;
        if loads.iter().any(|(_, one)| one.load.part.is_some()) {
            return show(&load::join(loads)?, arguments);
        }
        return show_runs(&Runs::new(loads), arguments);
    };
    let rejected = |what: String| Error::Usage(format!("{} {what}", path.display()));
    let saved = read(path)?;
    match saved.kind() {
        Some(load::KIND) => show(&saved.parse::<load::Document>()?, arguments),
        Some(compare::KIND) => show(&saved.parse::<compare::Document>()?, arguments),
        Some(ssd::report::KIND) => show(&saved.parse::<ssd::report::Report>()?, arguments),
        Some("perf" | "datascale") => show(&saved.parse::<Check>()?, arguments),
        Some(kind) => {
            Err(rejected(format!("is a report of {kind:?}, which cannot be shown again: {KNOWN_KINDS}")))
        }
        None => Err(rejected("has no field `kind`: give a report that graven-bench wrote".to_owned())),
    }
}

fn read(path: &Path) -> Result<SavedReport> {
    let text = read_text(path)?;
    if serde_json::from_str::<Value>(&text)
        .is_ok_and(|saved| saved["format"] == 1 && saved["rows"].is_array())
    {
        let what = "is a report of `storage`, which cannot be shown again";
        return Err(Error::Usage(format!("{} {what}: {KNOWN_KINDS}", path.display())));
    }
    ssd::report::FORMAT.head(path, text)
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

fn show_runs(runs: &Runs, arguments: &Arguments) -> Result<()> {
    if arguments.json.is_some() || arguments.hdr.is_some() {
        let what = "--json and --hdr need one run or its parts: leave them out, or give one file";
        return Err(Error::Usage(what.to_owned()));
    }
    match &arguments.html {
        Some(path) => write_output(path, runs.page().html())?,
        None => runs.print(),
    }
    Ok(())
}

/// A report that `perf` or `datascale` of an earlier release wrote.
#[derive(Serialize, Deserialize)]
struct Check {
    kind: String,
    program: String,
    server: load::Server,
    settings: Value,
    results: CheckResults,
    /// The output, in etcd's wording.
    lines: Vec<String>,
    passed: bool,
    #[serde(flatten)]
    others: Map<String, Value>,
}

#[derive(Serialize, Deserialize)]
struct CheckResults {
    latency: Latencies,
    latency_from_due: Latencies,
    #[serde(flatten)]
    others: Map<String, Value>,
}

impl Check {
    fn title(&self) -> String {
        format!("check {} (load {})", self.kind, self.settings["load"].as_str().unwrap_or_default())
    }

    fn figure(&self) -> Figure {
        let CheckResults { latency, latency_from_due, .. } = &self.results;
        let curves = [("from when it was sent", latency), ("from when it was due", latency_from_due)]
            .map(|(name, latencies)| Curve { name: name.to_owned(), latencies: latencies.clone() });
        Figure::new("Latency by percentile", Percentiles { curves: curves.into(), ..Percentiles::default() })
    }
}

impl Document for Check {
    fn print(&self) {
        print_line(format_args!(
            "{}\n{}\n\n{}\n",
            self.title(),
            self.server.line(),
            self.figure().picture.table().expect("a chart of percentiles has a table")
        ));
        self.lines.iter().for_each(print_line);
    }

    fn page(&self) -> Page {
        let (tone, headline) = if self.passed { (Tone::Good, "Passed") } else { (Tone::Bad, "Not passed") };
        let (headline, reasons) = (headline.to_owned(), self.lines.clone());
        Page {
            title: self.title(),
            subtitle: self.server.line(),
            verdict: Some(Verdict { tone, headline, reasons, figures: Vec::new() }),
            facts: Vec::new(),
            sections: vec![Section::new("latency", "Latency").with(self.figure())],
            footer: format!("graven-bench {} {}", self.program, self.kind),
        }
    }
}
