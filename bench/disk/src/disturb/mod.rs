//! The `disturbance` phase: runs the same load alone and with each background load. The slices are interleaved, so that
//! other activity on the machine affects all equally. Each slice starts after the I/O of the previous one has finished.
//!
//! | background load | I/O |
//! |---|---|
//! | checkpoint | direct writes of 256 KiB at 100 MB/s with a sync every 16 MiB, like Graven's checkpoint |
//! | reader | sequential reads of an uncached file at up to 500 MB/s, like sending a snapshot |
//! | neighbor | appends and syncs 4 KiB as fast as possible, like another process on the same disk |

mod background;

use std::time::Duration;

pub(crate) use background::CHECKPOINT_BYTES;
use background::{BackgroundLoad, Kind};
use bench::measure::report::{Bar, Bars, Figure, Scale, Section};
use bench::measure::units::{bytes, micros, rounded};
use bench::measure::{Latencies, Progress, Result, Table};
use serde::{Deserialize, Serialize};

use crate::commit::{Knee, Load, TestLog, load_cost};
use crate::phase::{Context, Cost, Settings};

const SLICE: Duration = Duration::from_secs(2);
const MIN_TIME: Duration = Duration::from_millis(300);
const ROUNDS: u32 = 3;
/// The load, as a share of the knee.
const KNEE_SHARE: f64 = 0.25;
/// In records per second, as in the `time` phase.
const MAX_RATE: f64 = 20_000.0;
/// Used if no knee is known.
const DEFAULT_RATE: f64 = 200.0;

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
        let slices = self.beside.iter().find(|slices| slices.name == Kind::Checkpoint.name())?;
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
        written: log.written / 8 + background::written(slice(settings) * ROUNDS),
        peak_bytes: log.peak_bytes + background::PEAK_BYTES,
        time,
    }
}

pub(crate) fn run(context: &Context, log: &mut TestLog, knee: Option<Knee>) -> Result<Disturbance> {
    let time = slice(&context.settings);
    let stop = &context.stop;

    let rate = knee.map_or(DEFAULT_RATE, |knee| (knee.per_second * KNEE_SHARE).min(MAX_RATE));
    let dir = context.dir.scratch_dir("companions")?;
    let mut progress = Progress::new(ROUNDS as usize * (1 + BackgroundLoad::ALL.len()));
    let mut loads = BackgroundLoad::prepare(dir.path(), stop)?;

    log.series.phase("disturbance");
    let mut alone = Slices::named("alone");
    let mut beside: Vec<Slices> = BackgroundLoad::ALL.iter().map(|kind| Slices::named(kind.name())).collect();
    for round in 1..=ROUNDS {
        progress.stage(&format!("alone, round {round}"));
        log.wait_until_idle()?;
        let result = log.run_load(Load::PerSecond(rate), time, stop, &mut progress)?;
        alone.latency.merge(&result.latency);
        alone.sync.merge(&result.sync);
        for (load, slices) in loads.iter_mut().zip(&mut beside) {
            progress.stage(&format!("with the {}, round {round}", load.kind.name()));
            log.wait_until_idle()?;
            log.series.disturb(true);
            let (result, moved) =
                load.beside(|_| log.run_load(Load::PerSecond(rate), time, stop, &mut progress))?;
            log.series.disturb(false);
            let result = result?;
            slices.latency.merge(&result.latency);
            slices.sync.merge(&result.sync);
            slices.companion_bytes += moved / f64::from(ROUNDS);
        }
    }
    Ok(Disturbance { rate, alone, beside })
}

// Renders the results of the `disturbance` phase as a table and as an HTML section.

pub(crate) fn table(disturbance: &Disturbance) -> String {
    let rate = rounded(disturbance.rate);
    format!(
        "Under disturbance, {rate} records/s offered; record latency (ratio: p99 / alone)\n{}",
        slices(disturbance)
    )
}

fn all(disturbance: &Disturbance) -> impl Iterator<Item = &Slices> {
    std::iter::once(&disturbance.alone).chain(&disturbance.beside)
}

fn slices(disturbance: &Disturbance) -> Table {
    let mut table =
        Table::labeled(1, ["with", "p50", "p99", "p99.9", "max", "p99 ratio", "sync p99", "its I/O"]);
    for one in all(disturbance) {
        let latency = one.latency.summary();
        table.row([
            one.name.clone(),
            micros(latency.p50_us),
            micros(latency.p99_us),
            micros(latency.p999_us),
            micros(latency.max_us),
            format!("{:.1}", one.ratio(&disturbance.alone)),
            if one.sync.count() > 0 { micros(one.sync.micros(0.99)) } else { String::new() },
            format!("{}/s", bytes(one.companion_bytes as u64)),
        ]);
    }
    table
}

pub(crate) fn section(disturbance: &Disturbance) -> Option<Section> {
    let worst = disturbance
        .beside
        .iter()
        .max_by(|one, other| one.ratio(&disturbance.alone).total_cmp(&other.ratio(&disturbance.alone)))?;
    let title = format!("The {} multiplies the p99 by {:.1}", worst.name, worst.ratio(&disturbance.alone));
    let bars = all(disturbance).map(|one| Bar {
        name: one.name.clone(),
        value: one.latency.micros(0.99),
        range: Some((one.latency.micros(0.5), one.latency.micros(0.999))),
        ..Bar::default()
    });
    let bars = Bars { unit: "us".into(), bars: bars.collect(), scale: Scale::Log, ..Bars::default() };
    Some(
        Section::new("disturbance", title)
            .with("The same load runs alone and with three kinds of background I/O: Graven's own checkpoint, a reader \
                 of a large file, and another program that syncs continuously. The load is a quarter of the knee, \
                 and at most 20,000 records per second. The cases alternate in short slices.")
            .with(
                Figure::new(
                    format!(
                        "With the {} the p99 of a record is {}, and alone it is {}",
                        worst.name,
                        micros(worst.latency.micros(0.99)),
                        micros(disturbance.alone.latency.micros(0.99))
                    ),
                    bars,
                )
                .caption("p99 of records; the lines reach from p50 to p99.9. The scale is logarithmic."),
            )
            .with(slices(disturbance)),
    )
}
