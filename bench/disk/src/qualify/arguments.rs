//! The command line of `graven-disk qualify`.

use std::path::PathBuf;
use std::time::Duration;

use bench::measure::{WalMethod, parse_duration};
use clap::Args;

use super::phases::PHASES;
use crate::phase::{Settings, Target};

/// Options of `graven-disk qualify`.
#[derive(Args, Clone, Debug)]
pub(crate) struct QualifyArguments {
    /// Directory on the disk to measure. Only a temporary subdirectory is written to, and it is removed at the end.
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
    #[command(flatten)]
    pub(crate) target: Target,
    /// Run for one minute in total. This is a smoke test; its figures are not reliable.
    #[arg(long, conflicts_with_all = ["duration", "full"])]
    pub(crate) quick: bool,
    /// Run four times as long as by default.
    #[arg(long, conflicts_with = "duration")]
    pub(crate) full: bool,
    /// Total time, divided among the phases.
    #[arg(long, value_name = "TIME", value_parser = total_time)]
    pub(crate) duration: Option<Duration>,
    /// Run only these phases, separated by commas. See the list below.
    #[arg(long, value_name = "PHASES", value_delimiter = ',')]
    pub(crate) phases: Vec<String>,
    /// Write all measurements to FILE as JSON.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Write a self-contained HTML page with charts to FILE.
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
    /// Write the latencies over time to FILE as an HdrHistogram log.
    #[arg(long, value_name = "FILE")]
    pub(crate) hdr: Option<PathBuf>,
    /// Report unfit if the p99 of durable writes exceeds TIME.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) p99: Option<Duration>,
    /// Report unfit if the p99.9 of durable writes exceeds TIME.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) p999: Option<Duration>,
    /// Report unfit unless the disk sustains COUNT puts per second.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..), allow_negative_numbers = true)]
    pub(crate) puts: Option<u64>,
    /// How appends to the log are made durable.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) method: WalMethod,
    /// Allow DIR to be on a tmpfs.
    #[arg(long)]
    pub(crate) allow_tmpfs: bool,
}

/// Parses `--duration`. Below ten seconds the phases are too short, and more than a day is not useful.
fn total_time(text: &str) -> Result<Duration, String> {
    let range = Duration::from_secs(10)..=Duration::from_secs(24 * 3600);
    let found = parse_duration(text)?;
    if range.contains(&found) { Ok(found) } else { Err("give a duration between 10s and 24h".to_owned()) }
}

pub(crate) fn phases_help() -> String {
    let mut text = "Phases, and the seconds each takes by default:\n".to_owned();
    let settings = Settings::default();
    for phase in PHASES {
        let seconds = (phase.cost)(&settings).time.as_secs_f64();
        text.push_str(&format!("  {:<12} {seconds:>4.0}  {}\n", phase.name, phase.about));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_a_duration_out_of_range() {
        assert_eq!(total_time("5m"), Ok(Duration::from_secs(300)));
        for bad in ["9s", "25h"] {
            assert!(total_time(bad).is_err(), "{bad}");
        }
    }
}
