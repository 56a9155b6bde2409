//! The `disturbance` phase: runs the same load alone and with each background load. The slices are interleaved, so that
//! other activity on the machine affects all equally. Each slice starts after the I/O of the previous one has finished.
//!
//! | background load | I/O |
//! |---|---|
//! | checkpoint | direct writes of 256 KiB at 100 MB/s with a sync every 16 MiB, like Graven's checkpoint |
//! | reader | sequential reads of an uncached file at up to 500 MB/s, like sending a snapshot |
//! | neighbor | appends and syncs 4 KiB as fast as possible, like another process on the same disk |

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use bench::measure::report::{Bar, Bars, Figure, Scale, Section};
use bench::measure::units::{bytes, micros, rounded};
use bench::measure::{AlignedBuffer, Error, Latencies, Progress, Result, Stop, Table};
use bench::runner::Runner;
use rustix::fs::Advice;
use serde::{Deserialize, Serialize};
use wal::{Access, Io, Method, OsIo};

use crate::commit::{Knee, Load, TestLog, load_cost, rate_below};
use crate::phase::{Context, Cost, Settings};
use BackgroundLoad::{Checkpoint, Neighbor, Reader};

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
        let (ratio, times) = (one.ratio(&disturbance.alone), one.latency.texts([0.5, 0.99, 0.999, 1.0]));
        let sync = if one.sync.count() > 0 { micros(one.sync.micros(0.99)) } else { String::new() };
        let rest = [format!("{ratio:.1}"), sync, format!("{}/s", bytes(one.companion_bytes as u64))];
        table.row([one.name.clone()].into_iter().chain(times).chain(rest));
    }
    table
}

pub(crate) fn section(disturbance: &Disturbance) -> Option<Section> {
    let Disturbance { alone, beside, .. } = disturbance;
    let worst = beside.iter().max_by(|one, other| one.ratio(alone).total_cmp(&other.ratio(alone)))?;
    let title = format!("The {} multiplies the p99 by {:.1}", worst.name, worst.ratio(alone));
    let bars = all(disturbance).map(|one| Bar {
        name: one.name.clone(),
        value: one.latency.micros(0.99),
        range: Some((one.latency.micros(0.5), one.latency.micros(0.999))),
        ..Bar::default()
    });
    let bars = Bars { unit: "us".into(), bars: bars.collect(), scale: Scale::Log, ..Bars::default() };
    let text = "The same load runs alone and with three kinds of background I/O: Graven's own checkpoint, a reader \
        of a large file, and another program that syncs continuously. The load is a quarter of the knee, \
        and at most 20,000 records per second. The cases alternate in short slices.";
    let [beside, alone] = [worst, alone].map(|slices| micros(slices.latency.micros(0.99)));
    let finding = format!("With the {} the p99 of a record is {beside}, and alone it is {alone}", worst.name);
    let caption = "p99 of records; the lines reach from p50 to p99.9. The scale is logarithmic.";
    let figure = Figure::new(finding, bars).caption(caption);
    Some(Section::new("disturbance", title).with(text).with(figure).with(slices(disturbance)))
}

/// The write size and rate of a checkpoint, as in the server.
const CHUNK_BYTES: usize = 256 << 10;
const CHECKPOINT_RATE: f64 = 100e6;
/// A good network sends a snapshot at this rate. A faster reader would mostly test memory.
const READ_RATE: f64 = 500e6;
/// The most that this phase writes between two syncs.
pub(crate) const CHECKPOINT_BYTES: u64 = 16 << 20;
const CHECKPOINT_CHUNKS: u64 = CHECKPOINT_BYTES / CHUNK_BYTES as u64;
/// After a delay by the disk, the pacer catches up by at most this much.
const MAX_CATCH_UP: Duration = Duration::from_millis(50);
const READ_FILE_BYTES: u64 = 8 * CHECKPOINT_BYTES;
/// The size of the neighbor's appends, and the file size at which it starts over.
const APPEND_BYTES: usize = 4096;
const NEIGHBOR_FILE_BYTES: u64 = 16 << 20;
/// The total size of the files.
const PEAK_BYTES: u64 = READ_FILE_BYTES + CHECKPOINT_BYTES + NEIGHBOR_FILE_BYTES;

/// The bytes written if each load runs for `time`.
fn written(time: Duration) -> u64 {
    READ_FILE_BYTES + (time.as_secs_f64() * (CHECKPOINT_RATE + 50e6)) as u64
}

/// A background load has a file with its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BackgroundLoad {
    Checkpoint,
    Reader,
    Neighbor,
}

impl BackgroundLoad {
    const ALL: [BackgroundLoad; 3] = [Checkpoint, Reader, Neighbor];

    fn name(self) -> &'static str {
        ["checkpoint", "reader", "neighbor"][self as usize]
    }

    fn prepare(dir: &Path, stop: &Stop) -> Result<()> {
        let chunk = AlignedBuffer::new(CHUNK_BYTES);
        for (load, size) in [(Checkpoint, CHECKPOINT_BYTES), (Reader, READ_FILE_BYTES)] {
            let path = &dir.join(load.name());
            let mut file =
                OsIo::new().open(path, Access::Create, Method::Auto).map_err(Error::io("write", path))?;
            file.allocate(size).map_err(Error::io("write", path))?;
            let runner = Runner::bounded(stop, size / CHUNK_BYTES as u64, Duration::MAX);
            runner.measure("write", path, |number| write_chunk(&mut *file, number, &chunk))?;
        }
        Ok(())
    }

    /// Calls `own` while the load is running. Also returns the load's bytes per second.
    fn beside<T>(self, dir: &Path, runner: &Runner<'_>, own: impl FnOnce() -> T) -> Result<(T, f64)> {
        let path = &dir.join(self.name());
        let (result, bytes) = runner.beside(|| self.run(path, runner), own)?;
        Ok((result, bytes.map_err(Error::io("use", path))? as f64 / runner.elapsed().as_secs_f64()))
    }

    /// Returns the bytes that it has read or written.
    fn run(self, path: &Path, runner: &Runner<'_>) -> io::Result<u64> {
        let (mut chunk, mut due) = (AlignedBuffer::new(CHUNK_BYTES), Instant::now());
        chunk.as_mut_slice().fill(0x5a);
        let operations = match self {
            Checkpoint => {
                let mut file = OsIo::new().open(path, Access::Write, Method::Auto)?;
                runner.repeat(|number| {
                    write_chunk(&mut *file, number % CHECKPOINT_CHUNKS, &chunk)
                        .map(|()| pace(&mut due, CHECKPOINT_RATE))
                })
            }
            Reader => {
                let file = File::open(path)?;
                runner.repeat(|number| {
                    let offset = number * CHUNK_BYTES as u64 % READ_FILE_BYTES;
                    if offset == 0 {
                        // Evict the file, so that reads reach the disk. If it stays cached, the load is only lighter.
                        let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
                    }
                    file.read_exact_at(chunk.as_mut_slice(), offset).map(|()| pace(&mut due, READ_RATE))
                })
            }
            Neighbor => {
                let file = File::create(path)?;
                runner.repeat(|number| {
                    let offset = number * APPEND_BYTES as u64 % NEIGHBOR_FILE_BYTES;
                    if offset == 0 {
                        file.set_len(0)?;
                    }
                    file.write_all_at(&chunk.as_slice()[..APPEND_BYTES], offset)
                        .and_then(|()| file.sync_all())
                })
            }
        };
        Ok(operations? * if self == Neighbor { APPEND_BYTES } else { CHUNK_BYTES } as u64)
    }
}

/// Syncs after the last chunk of each checkpoint.
fn write_chunk(file: &mut dyn wal::File, number: u64, chunk: &AlignedBuffer) -> io::Result<()> {
    file.write(number * CHUNK_BYTES as u64, chunk.as_slice())?;
    if (number + 1).is_multiple_of(CHECKPOINT_CHUNKS) { file.sync() } else { Ok(()) }
}

/// Sleeps between chunks to keep to `rate` bytes per second.
fn pace(due: &mut Instant, rate: f64) {
    let now = Instant::now();
    let earliest = now.checked_sub(MAX_CATCH_UP).unwrap_or(now);
    *due = (*due).max(earliest) + Duration::from_secs_f64(CHUNK_BYTES as f64 / rate);
    thread::sleep(due.saturating_duration_since(now));
}

#[cfg(test)]
mod tests {
    use harness::test_support::{memory_dir, wait_until};

    use super::*;

    #[test]
    fn each_load_runs_until_stopped() {
        let (dir, stop) = (memory_dir(), Stop::default());
        BackgroundLoad::prepare(dir.path(), &stop).unwrap();
        for load in BackgroundLoad::ALL {
            let runner = Runner::endless(&stop);
            let first = || wait_until("the load makes progress", || runner.begun() > 1);
            assert!(load.beside(dir.path(), &runner, first).unwrap().1 > 0.0, "{load:?}");
        }
    }

    #[test]
    fn the_error_names_a_missing_file() {
        let (dir, stop) = (memory_dir(), Stop::default());
        let error = Reader.beside(dir.path(), &Runner::endless(&stop), || ()).unwrap_err().to_string();
        assert!(error.contains("reader"), "{error}");
    }
}
