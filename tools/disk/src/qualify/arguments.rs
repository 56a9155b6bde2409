//! The command line of `graven-disk qualify`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use measure::{WalMethod, time};

use super::phases::PHASES;
use crate::phase::Settings;

/// Options of `graven-disk qualify`.
#[derive(Args, Clone, Debug)]
pub(crate) struct QualifyArguments {
    /// Directory on the disk to measure. Only a directory made in it is written to, and removed at the end.
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// A minute in all: shows that everything works, and proves little.
    #[arg(long, conflicts_with_all = ["duration", "full"])]
    pub(crate) quick: bool,
    /// Four times as long as by default.
    #[arg(long, conflicts_with = "duration")]
    pub(crate) full: bool,
    /// Time for all phases; each takes its share of it.
    #[arg(long, value_name = "TIME", value_parser = whole_time)]
    pub(crate) duration: Option<Duration>,
    /// Only these phases, separated by commas. See the list below.
    #[arg(long, value_name = "PHASES", value_delimiter = ',')]
    pub(crate) phases: Vec<String>,
    /// Write everything that was measured to FILE.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Write a page with pictures to FILE; it needs no network.
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
    /// Write the latencies over time to FILE, as HdrHistogram's plotters read them.
    #[arg(long, value_name = "FILE")]
    pub(crate) hdr: Option<PathBuf>,
    /// Unfit unless 99 % of durable writes take no longer.
    #[arg(long, value_name = "TIME", value_parser = time, allow_hyphen_values = true)]
    pub(crate) p99: Option<Duration>,
    /// Unfit unless 99.9 % of durable writes take no longer.
    #[arg(long, value_name = "TIME", value_parser = time, allow_hyphen_values = true)]
    pub(crate) p999: Option<Duration>,
    /// Unfit unless the disk sustains so many puts a second.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..), allow_negative_numbers = true)]
    pub(crate) puts: Option<u64>,
    /// How appends to the log are made durable.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) method: WalMethod,
    /// Measure memory, where DIR lies on a tmpfs.
    #[arg(long)]
    pub(crate) allow_tmpfs: bool,
}

/// Of a whole run: below ten seconds no phase has time for anything, above a day nobody waits.
fn whole_time(text: &str) -> Result<Duration, String> {
    let range = Duration::from_secs(10)..=Duration::from_secs(24 * 3600);
    let found = time(text)?;
    if range.contains(&found) { Ok(found) } else { Err("give something between 10s and 24h".to_owned()) }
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
    fn a_whole_run_has_bounds() {
        assert_eq!(whole_time("5m"), Ok(Duration::from_secs(300)));
        for bad in ["9s", "25h"] {
            assert!(whole_time(bad).is_err(), "{bad}");
        }
    }
}
