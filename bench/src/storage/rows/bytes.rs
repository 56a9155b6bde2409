//! The bytes written to the device per put: WAL, checkpoints and file system overhead.

use std::path::Path;
use std::time::Duration;

use graven::Store;

use super::{RowKind, Space};
use crate::error::Result;
use crate::measure::machine::own_written_bytes;
use crate::storage::drive::{Pace, Progress, drive};
use crate::storage::load::random_puts;
use crate::storage::report::{Row, Spec};
use crate::storage::{Bench, Repeat, measure};

pub(super) const KIND: RowKind = RowKind {
    name: "bytes",
    title: "device bytes per put: 256 B values at 64 clients; 1 KiB values",
    minutes: 7.0,
    space: |sizes| {
        // Two phases for each of two value sizes.
        let puts =
            (sizes.long_rounds as f64 * 4.0 * PART_ROUNDS * sizes.round.as_secs_f64() * 150_000.0) as u64;
        Space {
            written: 3 * sizes.million * 1600 + puts * 1500 + sizes.log_bytes(),
            at_once: 2 * sizes.million * 1200 + puts * 1200 / sizes.long_rounds as u64 + sizes.log_bytes(),
        }
    },
    run,
};

const CALLERS: usize = 64;
/// The length of a phase in rounds. It must span several checkpoints, which become rarer as they grow.
const PART_ROUNDS: f64 = 10.0;

const SPECS: [Spec; 8] = [
    Spec::at_most("256 B values: bytes per put, counted at the device", "B", 700.0),
    Spec::at_most("256 B values: bytes per put, counted for the process", "B", 700.0),
    Spec::at_most("1 KiB values: write amplification, counted at the device", "", 2.2),
    Spec::at_most("1 KiB values: write amplification, counted for the process", "", 2.2),
    Spec::shown("256 B values: bytes per put, WAL only", "B"),
    Spec::shown("1 KiB values: write amplification, WAL only", ""),
    Spec::shown("256 B values: puts per checkpoint", ""),
    Spec::shown("1 KiB values: puts per checkpoint", ""),
];

fn run(kind: &RowKind, bench: &mut Bench) -> Result<Row> {
    let scratch = bench.dir.scratch_dir(kind.name)?;
    let (rounds, keys) = (bench.sizes.long_rounds, bench.sizes.million);
    let row = measure(kind, bench, SPECS, rounds, Repeat::Yes, |bench| {
        let small = written(bench, scratch.path(), 256)?;
        let large = written(bench, scratch.path(), 1024)?;
        Ok([
            small.device,
            small.process,
            large.device / 1024.0,
            large.process / 1024.0,
            small.log,
            large.log / 1024.0,
            small.puts_to_a_checkpoint,
            large.puts_to_a_checkpoint,
        ])
    })?;
    let conditions = format!(
        "random puts on {keys} keys of 48 B, {CALLERS} callers, from the end of one checkpoint to the end of \
         another; the device's count includes other processes"
    );
    Ok(Row { conditions, ..row })
}

/// Bytes written per put.
struct Written {
    device: f64,
    process: f64,
    log: f64,
    puts_to_a_checkpoint: f64,
}

/// For [`drive`]: stops at the first checkpoint that completes after `min_duration`.
fn until_checkpoint(store: &Store, min_duration: Duration) -> impl FnMut(Progress) -> bool {
    let mut at_least = None;
    move |progress| {
        let checkpoints = store.member().maintenance().checkpoints;
        progress.elapsed >= min_duration && checkpoints > *at_least.get_or_insert(checkpoints)
    }
}

fn written(bench: &Bench, dir: &Path, value_bytes: usize) -> Result<Written> {
    let dir = crate::measure::ScratchDir::create(dir.join("member"))?;
    let keys = bench.sizes.million;
    let store = bench.open_filled_store(dir.path(), keys, value_bytes)?;
    // Warm up until the WAL has its steady length, because each new segment is first filled with zeros. Then measure
    // from the end of one checkpoint to the end of another, so that each put pays only its share of a checkpoint.
    let part = Duration::from_secs_f64(bench.sizes.round.as_secs_f64() * PART_ROUNDS);
    let next = random_puts(keys, value_bytes, 8);
    drive(&store, Pace::Callers(CALLERS), &bench.stop, next, until_checkpoint(&store, part))?;
    let count = || {
        let device = bench.device.as_ref().and_then(|device| device.written_bytes());
        [device, own_written_bytes()].map(|bytes| bytes.map_or(f64::NAN, |bytes| bytes as f64))
    };
    let log_bytes = || store.member().log_stats().map_or(0, |stats| stats.bytes);
    let (before, log_before, checkpoints) = (count(), log_bytes(), store.member().maintenance().checkpoints);
    let next = random_puts(keys, value_bytes, 9);
    let load_result =
        drive(&store, Pace::Callers(CALLERS), &bench.stop, next, until_checkpoint(&store, part))?;
    let (after, log) = (count(), log_bytes() - log_before);
    let checkpoints = store.member().maintenance().checkpoints - checkpoints;
    store.close()?;
    let each = |position: usize| (after[position] - before[position]) / load_result.requests as f64;
    let requests = load_result.requests as f64;
    Ok(Written {
        device: each(0),
        process: each(1),
        log: log as f64 / requests,
        puts_to_a_checkpoint: requests / checkpoints as f64,
    })
}
