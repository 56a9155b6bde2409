//! `graven-disk check`: a verdict for Graven and one for etcd, in a minute.
//!
//! The programs take [`turns`]. In each, the load of a control plane goes to [`files`] that are written as that program
//! writes its own. The times of all writes become a small [`summary`], which [`crate::verdict`] judges.

mod files;
mod load;
mod summary;
mod turns;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use measure::{DirOwner, Result, Stop, WorkDir, check_outputs_beside, guard, note, parse_duration, units};

pub(crate) use turns::Plan;

use crate::document::{Document, Ending, Kind, Measurement};
use crate::outcome::Outcome;
pub(crate) use crate::phase::Target;
use crate::phase::Thresholds;
use crate::{report, saved, verdict};

const OWNER: DirOwner = DirOwner { program: "graven-disk", option: "another DIR" };

#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// Directory on the disk to measure. Only a temporary subdirectory is written to, and it is removed at the end.
    #[arg(value_name = "DIR", required_unless_present = "from")]
    dir: Option<PathBuf>,
    /// Judge the output of fio (JSON or text), or saved /metrics of etcd, instead. With -, read standard input.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["dir", "nodes", "duration", "allow_tmpfs"])]
    from: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
    /// Total time. A longer run finds rarer stalls.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = total_time, allow_hyphen_values = true)]
    duration: Duration,
    /// Write the measurements and the verdict to FILE as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write a self-contained HTML page to FILE.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Allow DIR to be on a tmpfs.
    #[arg(long)]
    allow_tmpfs: bool,
}

fn total_time(text: &str) -> std::result::Result<Duration, String> {
    let time = Some(parse_duration(text)?).filter(|time| (1.0..=3600.0).contains(&time.as_secs_f64()));
    time.ok_or_else(|| "give a duration between 1s and 1h".to_owned())
}

pub(crate) fn run(arguments: &Arguments) -> Result<Outcome> {
    let Arguments { dir, from, target, json, html, .. } = arguments;
    check_outputs_beside(from.as_deref(), [("--json", json.as_deref()), ("--html", html.as_deref())])?;
    let path = from.as_ref().or(dir.as_ref()).expect("clap requires one of them");
    let mut document = Document { kind: Kind::Check, ending: Ending::Complete, ..Document::new(path, false) };
    let verdict = if from.is_some() {
        saved::judge(path, target.program())?
    } else {
        let measurement = measure(path, arguments)?;
        let verdict = verdict::conclude(&measurement, target.program(), &document, &Thresholds::default());
        document.check = Some(measurement);
        verdict
    };
    let outcome = document.verdict.insert(verdict).outcome;
    report::show(&document);
    json.iter().try_for_each(|path| document.write(path))?;
    html.iter().try_for_each(|path| report::write_page(&document, path))?;
    Ok(outcome.into())
}

fn measure(dir: &Path, arguments: &Arguments) -> Result<Measurement> {
    guard::check_dir(dir, arguments.allow_tmpfs)?;
    let plan = Plan { nodes: arguments.target.nodes(), time: arguments.duration, method: wal::Method::Auto };
    let (cost, stop) = (plan.cost(), Stop::listen()?);
    // This comes first, because it frees the space that a killed run has left.
    let work = WorkDir::create(dir, OWNER)?;
    guard::check_space(dir, cost.peak_bytes, "free some space, or give another DIR")?;
    let (time, bytes) = (units::seconds(plan.time.as_secs_f64()), units::bytes(cost.written));
    note(format_args!(
        "measuring {} for {time}: writes up to {bytes}; everything is removed at the end",
        dir.display()
    ));
    plan.measure(&work, &stop)
}
