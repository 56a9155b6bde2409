//! `graven-bench ssd`: measures the ceilings of a device, drives it through the library, and names the limit of each
//! result. It uses only the library's public calls.
//!
//! | module | job |
//! |---|---|
//! | `run` | the order of the stages; start here |
//! | `plan` | the bounds on space, memory and writes that follow from the flags |
//! | `ceilings`, `test_files`, `aio` | the device without the engine |
//! | `stores` | the device through the engine: aged stores, and the jobs on them |
//! | `report`, `page` | the results |
//!
//! This file has the flags. The `runner` makes all measurements, and names their limits.

mod aio;
mod ceilings;
pub mod page;
mod plan;
pub mod report;
mod run;
mod session;
mod stores;
mod test_files;

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::RangedU64ValueParser;

use crate::measure::{Result, parse_bytes, parse_duration};

pub use report::text;
pub use run::run;

const MIN_SPACE_BYTES: u64 = 64 << 20;
const MIN_WRITE_BYTES: u64 = 1 << 30;
const MAX_VALUE_BYTES: u64 = 1 << 20;
const MAX_BYTES: u64 = 1 << 50;

/// The flags of `graven-bench ssd`.
#[derive(Args, Clone, Debug)]
pub struct Arguments {
    /// A directory on the drive to measure. Only a new subdirectory is written to, and it is removed at the end.
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// The sizes of the values, from 16 bytes to 1MiB, separated by commas.
    #[arg(long, value_name = "SIZE", value_delimiter = ',', value_parser = value_size)]
    #[arg(default_value = "256,4KiB,64KiB")]
    pub(crate) value_size: Vec<u64>,
    /// Commit to this many stores, up to 64 [default: one for each CPU, up to 16].
    #[arg(long, value_name = "COUNT", value_parser = stores)]
    pub(crate) stores: Option<usize>,
    /// Use this many threads for each store, up to 1024 [default: the fastest of 1 to 64].
    #[arg(long, value_name = "COUNT", value_parser = threads)]
    pub(crate) threads: Option<usize>,
    /// Commit this many keys at once [default: 1 with --threads; else the faster of 1 and up to 512KiB].
    #[arg(long, value_name = "COUNT", value_parser = RangedU64ValueParser::<usize>::from(1..=1_000_000))]
    pub(crate) batch: Option<usize>,
    /// The most that the files take at one time [default: 16GiB, or half of the free space].
    #[arg(long, value_name = "SIZE", value_parser = space)]
    pub(crate) space: Option<u64>,
    /// Write at most this much in all [default: 2GiB for each second of --max-time].
    #[arg(long, value_name = "SIZE", value_parser = write)]
    pub(crate) write: Option<u64>,
    /// The time of the whole run. All measurements get a fixed share of it.
    #[arg(long, value_name = "TIME", default_value = "3m", value_parser = parse_duration)]
    pub(crate) max_time: Duration,
    /// Also write the results to FILE as JSON.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Also write an HTML page with charts to FILE.
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Allow DIR to be on a tmpfs.
    #[arg(long)]
    pub(crate) allow_tmpfs: bool,
}

fn value_size(text: &str) -> Result<u64, &'static str> {
    let is_whole = parse_bytes(text).is_some_and(|bytes| bytes.fract() == 0.0);
    let found = size_in(text, 16..=MAX_VALUE_BYTES).filter(|_| is_whole);
    found.ok_or("give whole bytes from 16 to 1MiB, such as 256 or 4KiB")
}

fn space(text: &str) -> Result<u64, &'static str> {
    size_in(text, MIN_SPACE_BYTES..=MAX_BYTES).ok_or("give a size from 64MiB to 1024TiB, such as 16GiB")
}

fn write(text: &str) -> Result<u64, &'static str> {
    size_in(text, MIN_WRITE_BYTES..=MAX_BYTES).ok_or("give a size from 1GiB to 1024TiB, such as 100GiB")
}

fn size_in(text: &str, range: RangeInclusive<u64>) -> Option<u64> {
    parse_bytes(text).map(|bytes| bytes as u64).filter(|bytes| range.contains(bytes))
}

fn stores(text: &str) -> Result<usize, &'static str> {
    text.parse().ok().filter(|count| (1..=64).contains(count)).ok_or("give a number from 1 to 64")
}

fn threads(text: &str) -> Result<usize, &'static str> {
    text.parse().ok().filter(|count| (1..=1024).contains(count)).ok_or("give a number from 1 to 1024")
}
