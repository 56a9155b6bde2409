//! The `disturbance` phase: runs the same load alone and with each background load. The slices are interleaved, so that
//! other activity on the machine affects all equally. Each slice starts after the I/O of the previous one has finished.
//!
//! | background load | I/O |
//! |---|---|
//! | checkpoint | direct writes of 256 KiB at 100 MB/s with a sync every 16 MiB, like Graven's checkpoint |
//! | reader | sequential reads of an uncached file at up to 500 MB/s, like sending a snapshot |
//! | neighbor | appends and syncs 4 KiB as fast as possible, like another process on the same disk |

mod background;
mod show;

use std::time::Duration;

use bench::measure::{Latencies, Progress, Result};
use bench::runner::Runner;
use serde::{Deserialize, Serialize};

use crate::commit::{Knee, Load, TestLog, load_cost, rate_below};
use crate::phase::{Context, Cost, Settings};
use BackgroundLoad::Checkpoint;
pub(crate) use background::CHECKPOINT_BYTES;
use background::{BackgroundLoad, NEIGHBOR_FILE_BYTES, READ_FILE_BYTES, written};
pub(crate) use show::{section, table};

const SLICE: Duration = Duration::from_secs(2);
const MIN_TIME: Duration = Duration::from_millis(300);
const ROUNDS: u32 = 3;
/// The load, as a share of the knee.
const KNEE_SHARE: f64 = 0.25;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Disturbance {
    pub(crate) rate: f64,
    /// Without a background load.
    pub(crate) alone: Slices,
    /// One entry per background load.
    pub(crate) beside: Vec<Slices>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Slices {
    pub(crate) name: String,
    /// Record latency.
    pub(crate) latency: Latencies,
    pub(crate) sync: Latencies,
    /// The throughput of the background load in bytes per second.
    pub(crate) companion_bytes: f64,
}

impl Disturbance {
    /// The mean time to write and sync [`CHECKPOINT_BYTES`].
    pub(crate) fn checkpoint_seconds(&self) -> Option<f64> {
        let slices = self.beside.iter().find(|slices| slices.name == Checkpoint.name())?;
        (slices.companion_bytes > 0.0).then(|| CHECKPOINT_BYTES as f64 / slices.companion_bytes)
    }
}

impl Slices {
    fn named(name: &str) -> Slices {
        Slices { name: name.to_owned(), ..Slices::default() }
    }

    /// The p99 record latency relative to `alone`.
    pub(crate) fn ratio(&self, alone: &Slices) -> f64 {
        self.latency.micros(0.99) / alone.latency.micros(0.99).max(0.001)
    }
}

fn slice(settings: &Settings) -> Duration {
    settings.scaled(SLICE).max(MIN_TIME)
}

pub(crate) fn cost(settings: &Settings) -> Cost {
    let time = slice(settings) * ROUNDS * (1 + BackgroundLoad::ALL.len() as u32);
    let log = load_cost(time);
    Cost {
        written: log.written / 8 + written(slice(settings) * ROUNDS),
        peak_bytes: log.peak_bytes + PEAK_BYTES,
        time,
    }
}

pub(crate) fn run(context: &Context, log: &mut TestLog, knee: Option<Knee>) -> Result<Disturbance> {
    let time = slice(&context.settings);
    let stop = &context.stop;

    let rate = rate_below(knee, KNEE_SHARE);
    let dir = context.dir.scratch_dir("companions")?;
    let mut progress = Progress::new(ROUNDS as usize * (1 + BackgroundLoad::ALL.len()));
    BackgroundLoad::prepare(dir.path(), stop)?;

    log.series.phase("disturbance");
    let mut alone = Slices::named("alone");
    let mut beside: Vec<Slices> = BackgroundLoad::ALL.iter().map(|kind| Slices::named(kind.name())).collect();
    for round in 1..=ROUNDS {
        progress.stage(&format!("alone, round {round}"));
        log.wait_until_idle()?;
        let (result, _) = log.run_load(Load::PerSecond(rate), time, stop, &mut progress)?;
        alone.latency.merge(&result.latency);
        alone.sync.merge(&result.sync);
        for (load, slices) in BackgroundLoad::ALL.into_iter().zip(&mut beside) {
            progress.stage(&format!("with the {}, round {round}", load.name()));
            log.wait_until_idle()?;
            log.series.disturb(true);
            let (result, moved) = load.beside(dir.path(), &Runner::endless(stop), || {
                log.run_load(Load::PerSecond(rate), time, stop, &mut progress)
            })?;
            log.series.disturb(false);
            let (result, _) = result?;
            slices.latency.merge(&result.latency);
            slices.sync.merge(&result.sync);
            slices.companion_bytes += moved / f64::from(ROUNDS);
        }
    }
    Ok(Disturbance { rate, alone, beside })
}

/// The total size of the files.
const PEAK_BYTES: u64 = READ_FILE_BYTES + CHECKPOINT_BYTES + NEIGHBOR_FILE_BYTES;

#[cfg(test)]
mod tests {
    use BackgroundLoad::Reader;
    use bench::measure::Stop;
    use harness::test_support::memory_dir;

    use super::*;

    #[test]
    fn the_error_names_a_missing_file() {
        let (dir, stop) = (memory_dir(), Stop::default());
        let error = Reader.beside(dir.path(), &Runner::endless(&stop), || ()).unwrap_err().to_string();
        assert!(error.contains("reader"), "{error}");
    }
}
