//! `graven-disk`: measures whether a disk is fast enough for a control plane.
//!
//! `check` gives a `verdict` in a minute, or judges the `saved` results of other programs. `endure` gives it after
//! the disk has used up its cache or credit, and adds the results in `endurance`.
//!
//! `qualify` runs its phases and stores their results in one `document`, from which
//! `report` and `compare` derive tables and HTML pages. `cluster` predicts a cluster's latencies from several
//! of them. `honesty` tests whether syncs are really durable. `watch` measures
//! continuously with a light load, next to a live member. `size` tests whether the disk suits a large store.
//!
//! The loads on files use `bench::runner`. All test files go to a private directory (`measure::WorkDir`), which is
//! removed at the end, also after Ctrl-C or an error. Invalid requests are rejected before anything is written.
//!
//! Exit codes: 0 fit, 1 unfit, 2 inconclusive or invalid request (with a one-line error and advice), 130 interrupted.

mod check;
mod cluster;
mod commit;
mod compare;
mod disturb;
mod document;
mod endurance;
mod endure;
mod environment;
mod honesty;
mod matrix;
mod member_calls;
mod neighbors;
mod overtime;
mod phase;
mod predict;
mod qualify;
mod recipes;
mod report;
mod saved;
mod size;
mod stall_monitor;
mod terminal;
mod verdict;
mod watch;
mod writes;

use std::ffi::OsString;
use std::process::ExitCode;

use bench::measure::{self, DirOwner, note};
use clap::{CommandFactory, Parser, Subcommand};

use document::Fitness;

/// Determines the name of the work directory.
const OWNER: DirOwner = DirOwner { program: "graven-disk", option: "another DIR" };

/// Measures whether a disk is fast enough for a control plane.
#[derive(Parser)]
#[command(
    name = "graven-disk",
    version,
    about = "Measures whether a disk is fast enough for a control plane.",
    after_help = EXIT_CODES
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

const EXIT_CODES: &str = "Exit codes: 0 fit (or success, without a verdict), 1 unfit, 2 could not tell or a \
                          bad request, 130 interrupted (0 for watch, which normally ends that way).";

#[derive(Subcommand)]
enum Command {
    /// Says in a minute whether the disk is fit for Graven and for etcd, or judges results of fio or etcd.
    #[command(after_help = EXIT_CODES)]
    Check(check::Arguments),
    /// Measures the disk in detail for a few minutes, and gives the same verdict as check.
    #[command(after_help = qualify::phases_help() + "\n" + EXIT_CODES)]
    Qualify(Box<qualify::QualifyArguments>),
    /// Writes past the disk's cache or credit, judges the steady state, and estimates the wear.
    #[command(after_help = EXIT_CODES)]
    Endure(Box<endure::Arguments>),
    /// Reports whether the byte rates and random reads of the disk suit a store of a given size.
    Size(size::Arguments),
    /// Tests whether a sync really makes data durable.
    #[command(subcommand)]
    Honesty(honesty::Command),
    /// Measures continuously with a light load and exports a histogram to Prometheus.
    Watch(watch::Arguments),
    /// Compares several reports side by side.
    Compare(compare::Arguments),
    /// Predicts a cluster's latencies from the reports of its disks and its round-trip times.
    Cluster(cluster::Arguments),
    /// Shows a saved report as tables or as an HTML page.
    Report(report::Arguments),
}

/// Runs one command line. The first of `args` is the name of the binary.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    measure::install_cleanup_hook();
    let args = measure::attach_negative_values(args);
    if let Some(exit_code) = predict::serve_if_member(&args) {
        return exit_code;
    }
    let cli = match Cli::try_parse_from(&args) {
        Ok(cli) => cli,
        Err(error) => return measure::print_usage(&definition(), &error, args.get(1..).unwrap_or_default()),
    };
    let result = match cli.command {
        Command::Check(arguments) => check::run(&arguments),
        Command::Qualify(arguments) => qualify::run(&arguments),
        Command::Endure(arguments) => endure::run(&arguments),
        Command::Size(arguments) => size::run(&arguments),
        Command::Honesty(command) => honesty::run(&command),
        Command::Watch(arguments) => watch::run(&arguments),
        Command::Compare(arguments) => compare::run(&arguments),
        Command::Cluster(arguments) => cluster::run(&arguments),
        Command::Report(arguments) => report::run(&arguments),
    };
    let outcome = result.unwrap_or_else(|error| {
        note(format_args!("graven-disk: {error}"));
        // Exit code 1 is reserved for an unfit disk.
        if matches!(error, measure::Error::Interrupted) {
            Outcome::Interrupted
        } else {
            Outcome::CouldNotTell
        }
    });
    ExitCode::from(outcome as u8)
}

impl From<Fitness> for Outcome {
    fn from(fitness: Fitness) -> Outcome {
        match fitness {
            Fitness::Fit => Outcome::Fit,
            Fitness::Unfit => Outcome::Unfit,
            Fitness::CouldNotTell => Outcome::CouldNotTell,
        }
    }
}

/// Whether `check --from` can judge these bytes. For fuzzing.
pub fn can_judge(bytes: &[u8]) -> bool {
    saved::judge_bytes(bytes, document::Program::Graven).is_ok()
}

/// The commands and flags, for man pages and completions.
pub fn definition() -> clap::Command {
    Cli::command()
}

/// Exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The disk is fit, or a command without a verdict succeeded.
    Fit = 0,
    Unfit = 1,
    CouldNotTell = 2,
    /// A signal stopped the run before the verdict. This is the shell's exit code for SIGINT.
    Interrupted = 130,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clap_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_is_for_users() {
        assert!(definition().get_subcommands().all(|command| !command.is_hide_set()));
    }
}
