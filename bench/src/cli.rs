//! The command line.

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use crate::document::{Document, write_page};
use crate::error::{Error, Result};
use crate::load::{self, Kind, Load, LoadArguments, Plan};
use crate::measure::report::Page;
use crate::measure::{note, print_line};
use crate::recording::record;
use crate::ssd::Arguments;
use crate::ssd::report::Report;
use crate::{cold, etcd_flags, local_cluster, measure, report, ssd};

/// Benchmarks for Graven.
#[derive(Parser)]
#[command(
    name = "graven-bench",
    version,
    about = "Generates load on etcd-compatible servers, and measures Graven's storage."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Single puts.
    Put(Box<Load<load::NoArguments>>),
    /// Reads of single keys, of a range, or of a prefix.
    Range(Box<Load<load::RangeArguments>>),
    /// Transactions of puts.
    TxnPut(Box<Load<load::TxnArguments>>),
    /// A mix of put transactions and read transactions.
    TxnMixed(Box<Load<load::TxnMixedArguments>>),
    /// A mix of single puts and single reads.
    Mixed(Box<Load<load::MixedArguments>>),
    /// YCSB's workloads A to F, or a property file of YCSB. Every value that is read is verified.
    #[command(after_help = YCSB_HELP)]
    Ycsb(Box<Load<load::YcsbArguments>>),
    /// Lease grants, keep-alives and revokes.
    Lease(Box<Load<load::LeaseLoad>>),
    /// Logins as --user, with the right password or with wrong ones.
    Login(Box<Load<load::LoginArguments>>),
    /// Optimistic transactions: read, compare and write, with a retry after each conflict.
    Stm(Box<Load<load::StmLoad>>),
    /// Snapshot streams, optionally with concurrent puts.
    Snapshot(Box<Load<load::SnapshotLoad>>),
    /// Watches and puts: events per second and event latency.
    Watch(Box<Load<load::WatchOptions>>),
    /// Event latency of one or a few watches, measured from the start of the put and from its response. Sends 100 puts
    /// per second unless --rate is given. An event that arrives before the response has zero latency after it.
    #[command(mut_args = load::watch_latency_default)]
    WatchLatency(Box<Load<load::WatchOptions>>),
    /// Reads while many watches are idle or catching up.
    WatchGet(Box<Load<load::WatchGetArguments>>),
    /// The load of a Kubernetes control plane: Leases, nodes, pods, Events, lists, watches, compaction.
    Kubernetes(Box<Load<load::Cluster>>),
    /// The writes of a file from `record`, as copies that share no text.
    Replay(Box<Load<load::ReplayArguments>>),
    /// Lists, gets and puts of more data than the server's memory, and the latency of a cached key beside them.
    Cold(Box<cold::Arguments>),
    /// Saves a server's keys and then their changes to a file, for `replay`. It only reads.
    Record(Box<record::Arguments>),
    /// Drives an SSD through the engine: durable commits and uncached reads, their share of the device's ceilings, and
    /// the limit of each.
    #[command(after_help = SSD_HELP)]
    Ssd(Box<crate::ssd::Arguments>),
    /// Starts a cluster on this machine, prints its endpoints, and runs it until Ctrl-C.
    Cluster(local_cluster::Arguments),
    /// Shows a result file that --json wrote. Shows several runs of a load side by side, or joins the parts of one.
    #[command(after_help = REPORT_HELP)]
    Report(report::Arguments),
}

const YCSB_HELP: &str = "Workloads: a (50 % reads, 50 % updates), b (95 % reads, 5 % updates), c (reads), d (95 % reads of the \
    latest keys, 5 % inserts), e (95 % scans, 5 % inserts), f (50 % reads, 50 % read-modify-writes). Their values have 1,000 \
    bytes, and their distribution is zipf unless it is latest.";

const SSD_HELP: &str = "Exit codes: 0 measured; 1 the disk failed, was full, or returned stale or wrong data; 2 the request cannot be \
    carried out; 130 interrupted.";

const REPORT_HELP: &str = "Exit codes: 0 shown, whatever the results; 2 a file is not a report, has a newer version, or is corrupt, \
    or the parts do not belong together.";

/// Runs the command line of this process. The exit code is 0 if all requests succeeded, even if goals were missed; 2
/// for a usage error or a server that dies midway; 130 after Ctrl-C; 1 otherwise.
pub fn run() -> ExitCode {
    let mut words = std::env::args_os();
    let program = words.next().unwrap_or_default();
    let arguments = match etcd_flags::translate(measure::attach_negative_values(words)) {
        Ok(arguments) => arguments,
        Err(error) => return report_error(&error),
    };
    let cli = match Cli::try_parse_from([&program].into_iter().chain(&arguments)) {
        Ok(cli) => cli,
        Err(error) => return measure::print_usage(&definition(), &error, &arguments),
    };
    let result = match cli.command {
        Command::Put(load) => run_load(Kind::Put, &load.shared),
        Command::Range(load) => {
            load::range_options(&load.own).and_then(|options| run_load(Kind::Range(options), &load.shared))
        }
        Command::TxnPut(load) => run_load(Kind::TxnPut { operations: load.own.operations }, &load.shared),
        Command::TxnMixed(load) => Kind::txn_mixed(&load.own).and_then(|kind| run_load(kind, &load.shared)),
        Command::Mixed(load) => Kind::mixed(&load.own).and_then(|kind| run_load(kind, &load.shared)),
        Command::Ycsb(load) => Plan::ycsb(&load.own, &load.shared).and_then(|plan| load::run(&plan)),
        Command::Lease(load) => run_load(Kind::Lease(load.own), &load.shared),
        Command::Login(load) => run_load(Kind::Login { wrong: load.own.wrong }, &load.shared),
        Command::Stm(load) => Plan::stm(&load.own, &load.shared).and_then(|plan| load::run(&plan)),
        Command::Snapshot(load) => Plan::snapshot(&load.own, &load.shared).and_then(|plan| load::run(&plan)),
        Command::Watch(load) => run_load(Kind::Watch(load.own), &load.shared),
        Command::WatchLatency(mut load) => {
            load.shared.rate.get_or_insert(load::WATCH_LATENCY_RATE);
            run_load(Kind::WatchLatency(load.own), &load.shared)
        }
        Command::WatchGet(load) => {
            let load::WatchGetArguments { watching, history, read_flags: options } = load.own;
            run_load(Kind::WatchGet { watching, history, options }, &load.shared)
        }
        Command::Kubernetes(load) => run_load(Kind::Kubernetes(load.own), &load.shared),
        Command::Replay(load) => Plan::replay(&load.own, &load.shared).and_then(|plan| load::run(&plan)),
        Command::Cold(arguments) => cold::run(&arguments),
        Command::Record(arguments) => record::run(&arguments),
        Command::Ssd(arguments) => run_ssd(&arguments),
        Command::Cluster(arguments) => local_cluster::run(&arguments),
        Command::Report(arguments) => report::run(&arguments),
    };
    result.map_or_else(|error| report_error(&error), |()| ExitCode::SUCCESS)
}

fn report_error(error: &Error) -> ExitCode {
    note(format_args!("graven-bench: {error}"));
    ExitCode::from(error.exit_code())
}

/// The commands and flags, for man pages and shell completions.
pub fn definition() -> clap::Command {
    Cli::command()
}

fn run_load(kind: Kind, shared: &LoadArguments) -> Result<()> {
    load::run(&Plan::new(kind, shared)?)
}

/// `ssd`: runs the measurement of the module `ssd`, and shows and saves its report.
///
/// The report is shown and saved also after Ctrl-C or an error.
fn run_ssd(arguments: &Arguments) -> Result<()> {
    let (report, result) = ssd::run(arguments)?;
    report.print();
    let json = arguments.json.iter().try_for_each(|path| measure::write_json(&report, path));
    let html = arguments.html.iter().try_for_each(|path| write_page(&report, path));
    result?;
    json.and(html)
}

impl Document for Report {
    fn print(&self) {
        print_line(ssd::text(self));
    }

    fn page(&self) -> Page {
        ssd::page::page(self)
    }
}
