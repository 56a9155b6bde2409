//! Put latency and memory use with 30 times the data.

use base::host::{self, Status};
use graven::Store;

use super::{RowKind, Space};
use crate::error::Result;
use crate::storage::drive::{LoadResult, Pace, drive, flush, for_duration};
use crate::storage::load::{fill, random_puts};
use crate::storage::report::{Row, Spec};
use crate::storage::{Bench, Repeat, measure};

pub(super) const KIND: RowKind = RowKind {
    name: "large",
    title: "30 GB of 4 KiB values: put p99 against that at 1 GB; anonymous memory",
    minutes: 11.0,
    space: |sizes| {
        // Three phases of half a minute: one at up to 40,000 puts per second, two at half that. Nothing is compacted.
        let puts = sizes.minute.as_secs_f64() * 40_000.0 * 4300.0;
        Space {
            written: sizes.large_set_bytes * 5 / 2 + puts as u64 * 2 + sizes.log_bytes(),
            at_once: sizes.large_set_bytes * 11 / 10 + puts as u64 + sizes.log_bytes(),
        }
    },
    run,
};

const VALUE: usize = 4096;
/// The normal variation of memory use under load.
const MEMORY_NOISE_MB: f64 = 32.0;

const SPECS: [Spec; 7] = [
    Spec::at_most("put p99, large set / small set", "", 1.5),
    Spec::at_most("anonymous memory, large set minus small set", "MB", MEMORY_NOISE_MB),
    Spec::shown("p99, small set", "us"),
    Spec::shown("p99, large set", "us"),
    Spec::shown("anonymous memory, small set", "MB"),
    Spec::shown("anonymous memory, large set", "MB"),
    Spec::shown("load, half of the sustained peak of the small set", "1/s"),
];

fn run(kind: &RowKind, bench: &mut Bench) -> Result<Row> {
    let scratch = bench.dir.scratch_dir(kind.name)?;
    let small = (bench.sizes.small_set_bytes / VALUE as u64).max(1);
    let large = (bench.sizes.large_set_bytes / VALUE as u64).max(small + 1);
    let each = bench.sizes.minute / 2;
    let row = measure(kind, bench, SPECS, 1, Repeat::No, |bench| {
        let store = bench.open_store(scratch.path())?;
        fill(&bench.stop, &store, 0, small, VALUE)?;
        let next = random_puts(small, VALUE, 50);
        // Measure the peak for as long as the other phases. A short burst goes only to memory, and half of that peak
        // could exceed what the disk sustains.
        let peak = drive(&store, Pace::Callers(64), &bench.stop, next, for_duration(each))?;
        let load = peak.per_second() / 2.0;
        let (at_small, small_memory) = part(bench, &store, small, load)?;
        fill(&bench.stop, &store, small, large - small, VALUE)?;
        let (at_large, large_memory) = part(bench, &store, large, load)?;
        store.close()?;
        let p99 = |load_result: &LoadResult| load_result.latencies.micros(0.99);
        Ok([
            p99(&at_large) / p99(&at_small),
            large_memory - small_memory,
            p99(&at_small),
            p99(&at_large),
            small_memory,
            large_memory,
            load,
        ])
    })?;
    let conditions = format!(
        "{small} and {large} values of 4 KiB, random puts in an open loop for {each:?} each; memory of the \
         process after a checkpoint"
    );
    Ok(Row { conditions, ..row })
}

/// Runs the load on `keys` keys. Also returns the anonymous memory in MB after a flush.
fn part(bench: &Bench, store: &Store, keys: u64, load: f64) -> Result<(LoadResult, f64)> {
    flush(store)?;
    let next = random_puts(keys, VALUE, 51);
    let load_result =
        drive(store, Pace::PerSecond(load), &bench.stop, next, for_duration(bench.sizes.minute / 2))?;
    flush(store)?;
    // Maintenance returns the memory in slices.
    bench.stop.sleep(bench.sizes.probe)?;
    let kibibytes = host::read::<Status>("/proc/self/status").and_then(|status| status.rssanon);
    let memory = kibibytes.map_or(f64::NAN, |kibibytes| (kibibytes << 10) as f64 / 1e6);
    Ok((load_result, memory))
}
