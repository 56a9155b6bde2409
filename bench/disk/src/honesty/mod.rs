//! `graven-disk honesty`: tests whether a sync really makes data durable.
//!
//! `check` examines kernel counters and latencies. It can find implausible behavior but proves nothing. `witness`,
//! `write` and `verify` give proof with a power cut (see `cut`).

mod check;
mod conclusion;
mod cut;

use std::path::PathBuf;
use std::time::Duration;

use bench::measure::{Error, Format, Result, guard, parse_duration};
pub use check::{Durability, examine};
use clap::{ArgGroup, Args, Subcommand};
use conclusion::{VerifyOptions, judge};
use cut::reporter::fetch;
use cut::{record, witness, write};

/// Options of `graven-disk honesty`.
#[derive(Args, Clone, Debug)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

const CUT_HELP: &str = "\
The power-cut protocol, on two machines:
  witness$  graven-disk honesty witness --listen 0.0.0.0:7357 --record record
  tested$   graven-disk honesty write /mnt/disk --witness witness:7357
            cut the power of the tested machine (or of the disk alone), and start it again
  tested$   graven-disk honesty verify /mnt/disk --witness witness:7357
A reset or kill -9 is no power cut: the disk keeps its cache.";

#[derive(Subcommand, Clone, Debug)]
enum Command {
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
    Write {
        /// Directory on the disk to test. A subdirectory is created in it and kept for verify.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
        /// Address of the witness.
        #[arg(long, value_name = "HOST:PORT")]
        witness: String,
        /// Maximum total size of the files; 32MiB or more.
        #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = size)]
        size: u64,
        /// Stop after this time if the power was not cut.
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        duration: Option<Duration>,
        /// How long the witness may be unreachable.
        #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_duration)]
        patience: Duration,
        /// Seed that determines the writes; random by default.
        #[arg(long, value_name = "NUMBER")]
        seed: Option<u64>,
        /// Remove the directory of an earlier run first.
        #[arg(long)]
        clean: bool,
        /// Allow DIR to be on a tmpfs.
        #[arg(long)]
        allow_tmpfs: bool,
    },
    /// After the power cut, finds acknowledged writes that are missing.
    #[command(after_help = CUT_HELP, group = ArgGroup::new("source").required(true))]
    Verify {
        /// The directory that was written to.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
        /// The witness's record, or a copy of it.
        #[arg(long, value_name = "FILE", group = "source")]
        record: Option<PathBuf>,
        /// Address of the witness, to download its record.
        #[arg(long, value_name = "HOST:PORT", group = "source")]
        witness: Option<String>,
        /// Run to verify; needed if its directory does not identify it, or after a deliberate rollback.
        #[arg(long, value_name = "ID", value_parser = run_id)]
        run: Option<u64>,
        /// Do not require a reboot: only the disk lost power, or it was rolled back.
        #[arg(long)]
        no_reboot: bool,
        /// Write the findings to FILE as JSON.
        #[arg(long, value_name = "FILE")]
        json: Option<PathBuf>,
        /// Remove the run's directory afterwards if the disk was honest.
        #[arg(long)]
        clean: bool,
    },
}

/// The result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Judgment {
    /// The command finished and gives no verdict.
    Done,
    /// There is no sign of a dishonest sync.
    Honest,
    /// A sync did not make its data durable, or cannot have done so.
    Dishonest,
    /// The result is inconclusive.
    CannotTell,
}

/// Runs the command. `format` identifies the JSON report that `verify` may write.
///
/// # Errors
/// If the command could not run. The message includes advice.
pub fn run(arguments: &Arguments, format: Format) -> Result<Judgment> {
    match arguments.command.clone() {
        Command::Check { dir } => check::run(&dir),
        Command::Witness { listen, record, max_record } => {
            witness::run(&listen, &record, max_record).map(|()| Judgment::Done)
        }
        Command::Write { dir, witness, size, duration, patience, seed, clean, allow_tmpfs } => {
            let request = write::Request {
                dir,
                witness,
                size,
                duration,
                seed,
                witness_timeout: patience,
                clean,
                allow_tmpfs,
            };
            write::run(&request).map(|()| Judgment::Done)
        }
        Command::Verify { dir, record, witness, run, no_reboot, json, clean } => {
            if let Some(json) = &json {
                guard::check_output("--json", json)?;
            }
            let found = std::fs::metadata(&dir).map_err(|error| {
                Error::Usage(format!(
                    "{} cannot be used: {error}: give the directory that `honesty write` used",
                    dir.display()
                ))
            })?;
            if !found.is_dir() {
                return Err(Error::Usage(format!(
                    "{} is not a directory: give the directory that `honesty write` used",
                    dir.display()
                )));
            }
            let runs = match (record, witness) {
                (Some(record), _) => record::read(&record)?.0,
                (None, Some(witness)) => fetch(&witness)?,
                (None, None) => {
                    return Err(Error::Usage("give --record FILE or --witness HOST:PORT".to_owned()));
                }
            };
            judge(&dir, &runs, &VerifyOptions { run, no_reboot, json: json.as_deref(), clean, format })
        }
    }
}

/// Parses a size such as `64MiB` or `1GiB`.
fn size(text: &str) -> std::result::Result<u64, String> {
    let units = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40)];
    let found =
        units.iter().find_map(|(unit, bits)| Some((text.strip_suffix(unit)?.parse::<u64>().ok()?, *bits)));
    found
        .and_then(|(number, bits)| number.checked_mul(1 << bits))
        .filter(|bytes| *bytes > 0)
        .ok_or_else(|| "give a number and a unit, such as 64MiB or 1GiB".to_owned())
}

fn run_id(text: &str) -> std::result::Result<u64, String> {
    u64::from_str_radix(text, 16)
        .map_err(|_| "give the sixteen hexadecimal digits that write printed".to_owned())
}
