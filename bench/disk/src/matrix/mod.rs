//! The `matrix` phase: compares durable writes by extent state, system calls and size.
//!
//! * *Rounds.* A round visits every cell once, in a seeded random order, so that other activity on the machine affects
//!   all cells equally. A visit is a few writes. Its first writes, as many as the queue depth, are affected by the
//!   previous cell and are not measured.
//! * *Figures.* Each visit gives one median, and the figure of a cell is the median of those. Its confidence interval
//!   comes from order statistics (`results.rs`), which assume no distribution.
//! * *Space.* Unwritten or sparse space can be used only once. Such files are written with a stride of at least one
//!   file system block, and reset outside the measurement.
//! * *Unsupported cells* record why the kernel or the file system rejected them.

mod methods;
mod results;
mod show;
mod visits;

use std::time::{Duration, Instant};

use bench::measure::units::micros;
use bench::measure::{Result, note};
use bench::runner::Runner;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;
use wal::OsIo;

use super::phase::{Context, Cost, Settings};
pub(crate) use methods::WriteMethod;
pub(crate) use results::{Extents, Matrix, ProbePick};
pub(crate) use show::{section, table};
use visits::{Rounds, UNWRITTEN_BYTES, WRITTEN_BYTES};

pub(crate) const SIZES: [usize; 6] = [512, 4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20];

/// The limits on time and rounds. A fast disk reaches the round limit first.
const TIME: Duration = Duration::from_secs(60);
const ROUNDS: f64 = 60.0;
/// A 95 % confidence interval needs six values.
const MIN_ROUNDS: usize = 6;

/// Every run uses the same order of visits.
const SEED: u64 = 0x6d61_7472_6978;

fn rounds(settings: &Settings) -> usize {
    ((ROUNDS * settings.scale) as usize).max(MIN_ROUNDS)
}

pub(crate) fn cost(settings: &Settings) -> Cost {
    let written = Rounds::bytes(rounds(settings)) + BYTES;
    Cost { written, peak_bytes: BYTES, time: settings.scaled(TIME) }
}

pub(crate) fn run(context: &Context) -> Result<Matrix> {
    let settings = &context.settings;
    let scratch = context.dir.scratch_dir("matrix")?;
    let probe = wal::probe(scratch.path(), &OsIo::new(), Instant::now);
    let mut all = Rounds::prepare(scratch.path(), ChaCha8Rng::seed_from_u64(SEED));
    let (time, max) = (settings.scaled(TIME), rounds(settings));
    let visit_time = time / (MIN_ROUNDS * all.cell_samples.len()) as u32;
    // A slow disk gets fewer rounds, but at least one.
    let done = Runner::bounded(&context.stop, max as u64, time).repeat(|round| {
        all.round(round as usize, visit_time, &context.stop).map(|()| {
            if round == 0 || round % 10 == 9 {
                note(format_args!("matrix: {} of up to {max} rounds", round + 1));
            }
        })
    })?;
    context.stop.check()?;
    let mut matrix = Matrix { seed: SEED, rounds: done as usize, cells: all.results(), picked: None };
    matrix.picked = Some(ProbePick::of(&probe, &matrix));
    if let Some(best) = matrix.measured(Extents::Written, WriteMethod::DirectDsync, 4096) {
        note(format_args!("matrix: 4 KiB, written space, direct-dsync: {}", micros(best.median_us)));
    }
    Ok(matrix)
}

const BYTES: u64 = 2 * WRITTEN_BYTES + 4 * UNWRITTEN_BYTES;
