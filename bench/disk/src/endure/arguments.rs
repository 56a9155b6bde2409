//! The options of `graven-disk endure`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use measure::parse_duration;

use crate::endurance::Load;
use crate::phase::Target;

#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// Directory on the disk to measure. Only a temporary subdirectory is written to, and it is removed at the end.
    #[arg(value_name = "DIR")]
    pub(super) dir: PathBuf,
    /// The budget: write at most this much, such as 200GiB. It should exceed the disk's cache or credit.
    #[arg(long, value_name = "SIZE", value_parser = size, allow_hyphen_values = true)]
    pub(super) write: u64,
    /// Overwrite files of this size in all, so that the budget need not fit into the free space.
    #[arg(long, value_name = "SIZE", value_parser = size, allow_hyphen_values = true)]
    pub(super) space: Option<u64>,
    /// The terabytes written for which the drive is rated. The report then gives its years.
    #[arg(long, value_name = "TB", value_parser = terabytes, allow_hyphen_values = true)]
    pub(super) tbw: Option<f64>,
    #[command(flatten)]
    pub(super) target: Target,
    /// Run only this load.
    #[arg(long, value_name = "LOAD")]
    pub(super) only: Option<Load>,
    /// The length of a round. A steady state takes five, and the verdict six, but at most a minute.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub(super) round: Duration,
    /// The longest time for each load.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_duration)]
    pub(super) max_time: Duration,
    /// The idle time between the loads, and before the recovery is measured.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_duration)]
    pub(super) rest: Duration,
    /// Write the results to FILE as JSON.
    #[arg(long, value_name = "FILE")]
    pub(super) json: Option<PathBuf>,
    /// Write an HTML page with the plots to FILE.
    #[arg(long, value_name = "FILE")]
    pub(super) html: Option<PathBuf>,
    /// Allow DIR to be on a tmpfs.
    #[arg(long)]
    pub(super) allow_tmpfs: bool,
}

fn size(text: &str) -> Result<u64, String> {
    let binary = |bits| 2f64.powi(bits);
    let units = [
        ("MiB", binary(20)),
        ("GiB", binary(30)),
        ("TiB", binary(40)),
        ("MB", 1e6),
        ("GB", 1e9),
        ("TB", 1e12),
    ];
    let bytes = scaled(text, &units).filter(|bytes| (binary(22)..=binary(50)).contains(bytes));
    bytes
        .map(|bytes| bytes as u64)
        .ok_or_else(|| "give a size from 4MiB to 1024TiB, such as 200GiB".to_owned())
}

fn terabytes(text: &str) -> Result<f64, String> {
    let found =
        scaled(text, &[("TB", 1.0), ("PB", 1e3), ("", 1.0)]).filter(|found| (0.1..=1e7).contains(found));
    found.ok_or_else(|| "give the terabytes of the data sheet, such as 600".to_owned())
}

fn scaled(text: &str, units: &[(&str, f64)]) -> Option<f64> {
    units
        .iter()
        .find_map(|(unit, factor)| Some(text.strip_suffix(unit)?.trim().parse::<f64>().ok()? * factor))
}
