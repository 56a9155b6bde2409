//! `graven-disk check`: a verdict for Graven and one for etcd, in a minute.
//!
//! The programs take [`turns`]. In each, the [`load`] of a control plane goes to files that are written as that program
//! writes its own. The times of all writes become a small [`summary`], which [`crate::verdict`] judges.
//! [`find_nodes`] runs such turns for several node counts.

mod files;
mod find_nodes;
mod load;
mod node_counts;
mod slow_periods;
mod summary;
mod turns;
mod write_slots;

use std::path::{Path, PathBuf};
use std::time::Duration;

use bench::measure::{Error, Result, Setup, Stop, free_bytes, guard, note, parse_duration, units};
use clap::Args;
use find_nodes::Finder;
use turns::MIN_NODES;
pub(crate) use turns::Plan;

use crate::document::{Document, Ending, Kind, Verdict};
use crate::phase::{Target, Thresholds};
use crate::report::Outputs;
use crate::stall_monitor::StallMonitor;
use crate::terminal::time_text;
use crate::{Outcome, saved, verdict};

const DEFAULT_TIME: Duration = Duration::from_secs(60);
const DEFAULT_SEARCH_TIME: Duration = Duration::from_secs(720);
/// The largest cluster that Kubernetes supports.
const DEFAULT_SEARCH_NODES: u32 = 5_000;

#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// Directory on the disk to measure. Only a temporary subdirectory is written to, and it is removed at the end.
    #[arg(value_name = "DIR", required_unless_present = "from")]
    dir: Option<PathBuf>,
    /// Judge the output of fio (JSON or text), or saved /metrics of etcd, instead. With -, read standard input.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["dir", "nodes", "find_nodes", "duration", "allow_tmpfs"])]
    from: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
    /// Search for the largest cluster that is fit, up to 5000 nodes or up to --nodes. Repeats give a range.
    #[arg(long)]
    find_nodes: bool,
    /// Seed of the arrivals in the first search. Each repeat takes the next number [default: a random one].
    #[arg(
        long,
        value_name = "N",
        requires = "find_nodes",
        conflicts_with = "from",
        allow_hyphen_values = true
    )]
    seed: Option<u32>,
    /// Total time. A longer run finds rarer stalls [default: 60s, or up to 12m with --find-nodes].
    #[arg(long, value_name = "TIME", value_parser = total_time, allow_hyphen_values = true)]
    duration: Option<Duration>,
    #[command(flatten)]
    outputs: Outputs,
    /// Allow DIR to be on a tmpfs.
    #[arg(long)]
    allow_tmpfs: bool,
}

fn total_time(text: &str) -> Result<Duration, String> {
    let time = Some(parse_duration(text)?).filter(|time| (1.0..=3600.0).contains(&time.as_secs_f64()));
    time.ok_or_else(|| "give a duration between 1s and 1h".to_owned())
}

pub(crate) fn run(arguments: &Arguments) -> Result<Outcome> {
    let Arguments { dir, from, target, outputs, .. } = arguments;
    let stalls = StallMonitor::start();
    let path = from.as_ref().or(dir.as_ref()).expect("clap requires one of them");
    outputs.check(path, &None, &stalls)?;
    let mut document = Document { kind: Kind::Check, ending: Ending::Complete, ..Document::new(path, false) };
    let verdict = if from.is_some() {
        saved::judge(path, target.program())?
    } else {
        let verdict = measure(path, arguments, &stalls, &mut document)?;
        stalls.with_doubts(verdict, document.kind)
    };
    let outcome = document.verdict.insert(verdict).outcome;
    outputs.publish(&document)?;
    Ok(outcome.into())
}

fn measure(
    dir: &Path,
    arguments: &Arguments,
    stalls: &StallMonitor,
    document: &mut Document,
) -> Result<Verdict> {
    let Arguments { target, duration, find_nodes, allow_tmpfs, .. } = *arguments;
    let plan =
        Plan { nodes: target.nodes(), time: duration.unwrap_or(DEFAULT_TIME), method: wal::Method::Auto };
    let finder = Finder {
        top: target.nodes.unwrap_or(DEFAULT_SEARCH_NODES),
        time: duration.unwrap_or(DEFAULT_SEARCH_TIME),
        first_seed: arguments.seed.unwrap_or_else(|| rand::random_range(1..1_000_000)),
    };
    if find_nodes && finder.top < MIN_NODES {
        return Err(Error::Usage(format!(
            "--nodes is the top of the range of --find-nodes: give {MIN_NODES} or more"
        )));
    }
    stalls.time(|| guard::check_dir(dir, allow_tmpfs))?;
    let (cost, time) = if find_nodes {
        (finder.cost(), format!("up to about {}", time_text(finder.time)))
    } else {
        (plan.cost(), units::seconds(plan.time.as_secs_f64()))
    };
    let stop = Stop::listen()?;
    // This comes first, because it frees the space that a killed run has left.
    let work = stalls.create_work_dir(dir)?;
    let remedy = "free some space, or give another DIR";
    stalls.time(|| guard::check_space_for_new_files(dir, cost.peak_bytes, cost.written, remedy))?;
    let free_bytes = Some(stalls.time(|| free_bytes(dir))?);
    document.setup = Some(stalls.time(|| Setup::of(dir)));
    let (name, bytes) = (&document.dir, units::bytes(cost.written));
    let line = format!("measuring {name} for {time}: writes up to {bytes}; everything is removed at the end");
    stalls.while_idle(|| note(line));
    if find_nodes {
        let (search, mut last) = finder.run(work, &stop, stalls)?;
        last.iter_mut().for_each(|measurement| measurement.free_bytes = free_bytes);
        return Ok(verdict::conclude_search(document.node_search.insert(search), &last, target.program()));
    }
    let mut measurement = plan.measure_since(stalls.started(), &work, &stop)?;
    stalls.time(|| drop(work));
    measurement.free_bytes = free_bytes;
    stalls.add_to(&mut measurement);
    let gaps = stalls.gaps(&measurement);
    slow_periods::add_other_calls(&mut measurement, &gaps);
    let verdict = verdict::conclude(&measurement, target.program(), document, &Thresholds::default());
    document.check = Some(measurement);
    Ok(verdict)
}
