//! `graven-disk honesty`: tests whether a sync really makes data durable.
//!
//! `check` examines kernel counters and latencies. It can find implausible behavior but proves nothing. `witness`,
//! `write` and `verify` give proof with a power cut (see `cut`).

mod check;
mod conclusion;
mod cut;

use std::path::PathBuf;

use bench::measure::{Result, parse_bytes};
pub(crate) use check::{Plausibility, examine};
use clap::{ArgGroup, Subcommand};
use cut::witness;

use crate::Outcome;

const CUT_HELP: &str = "\
The power-cut protocol, on two machines:
  witness$  graven-disk honesty witness --listen 0.0.0.0:7357 --record record
  tested$   graven-disk honesty write /mnt/disk --witness witness:7357
            cut the power of the tested machine (or of the disk alone), and start it again
  tested$   graven-disk honesty verify /mnt/disk --witness witness:7357
A reset or kill -9 is no power cut: the disk keeps its cache.";

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Command {
    /// Checks whether the kernel's I/O counters and the sync latency are plausible.
    Check {
        /// Directory on the disk to check.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Records acknowledged writes, on another machine.
    #[command(after_help = CUT_HELP)]
    Witness {
        /// Address to listen on.
        #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7357")]
        listen: String,
        /// File to record to; an existing record is appended to.
        #[arg(long, value_name = "FILE")]
        record: PathBuf,
        /// Maximum size of the record.
        #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = size)]
        max_record: u64,
    },
    /// Writes until the power is cut, and reports acknowledged writes to the witness.
    #[command(after_help = CUT_HELP)]
    Write(cut::WriteArguments),
    /// After the power cut, finds acknowledged writes that are missing.
    #[command(after_help = CUT_HELP, group = ArgGroup::new("source").required(true))]
    Verify(conclusion::Arguments),
}

pub(crate) fn run(command: &Command) -> Result<Outcome> {
    match command {
        Command::Check { dir } => check::run(dir),
        Command::Witness { listen, record, max_record } => {
            witness::run(listen, record, *max_record).map(|()| Outcome::Fit)
        }
        Command::Write(arguments) => cut::write(arguments).map(|()| Outcome::Fit),
        Command::Verify(arguments) => conclusion::run(arguments),
    }
}

/// Parses a size such as `64MiB` or `1GiB`.
fn size(text: &str) -> Result<u64, &'static str> {
    let bytes =
        parse_bytes(text).filter(|bytes| text.ends_with('B') && (1.0..u64::MAX as f64).contains(bytes));
    bytes.map(|bytes| bytes as u64).ok_or("give a number and a unit, such as 64MiB or 1GiB")
}
