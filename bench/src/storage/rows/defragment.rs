//! The effect of a defragmentation on put latency, and the disk space that it needs.

use std::thread;
use std::time::Duration;

use graven::{Batch, Store};

use super::{RowKind, Space};
use crate::error::Result;
use crate::measure::fio;
use crate::measure::machine::own_written_bytes;
use crate::storage::drive::{Pace, drive, flush, for_duration, for_requests};
use crate::storage::load::{fill, random_puts};
use crate::storage::report::{Row, Spec};
use crate::storage::{Bench, Repeat, load, measure};

pub(super) const KIND: RowKind = RowKind {
    name: "defragment",
    title: "defragment 4 GB with 75 % free under 50 % load",
    minutes: 5.0,
    space: |sizes| {
        let puts = (sizes.minute * 2 + sizes.round).as_secs_f64() * 150_000.0;
        Space {
            // fio writes as much as the member did during the defragmentation.
            written: sizes.defragment_bytes * 9 / 2 + puts as u64 * 1800 + sizes.log_bytes(),
            at_once: sizes.defragment_bytes * 5 / 4
                + puts as u64 * 400
                + sizes.log_bytes()
                + 2 * FIO_FILE_FACTOR * sizes.baseline_bytes,
        }
    },
    run,
};

/// The size of the values that fill the file, and of those in the concurrent puts.
const LARGE_VALUE: usize = 4096;
const VALUE: usize = 256;
/// The size of each fio file, as a multiple of the baseline file.
const FIO_FILE_FACTOR: u64 = 8;
/// Every nth key is kept.
const KEEP_EVERY: u64 = 4;

const SPECS: [Spec; 17] = [
    Spec::at_most("longest put during defragmentation minus p99.9 before", "us", 5_000.0),
    Spec::at_most("peak file size / size before", "", 2.0),
    Spec::shown("p99.9 before", "us"),
    Spec::shown("longest put before", "us"),
    Spec::shown("p99.9 during defragmentation", "us"),
    Spec::shown("longest put during defragmentation", "us"),
    Spec::shown("duration", "s"),
    Spec::shown("file before", "MB"),
    Spec::shown("file after", "MB"),
    Spec::shown("file after / live data", ""),
    Spec::shown("longest durable write before", "us"),
    Spec::shown("longest durable write during defragmentation", "us"),
    Spec::shown("longest durable write of fio under the same write load", "us"),
    Spec::shown("p99.9 of fio under the same write load", "us"),
    Spec::shown("longest maintenance step during defragmentation", "us"),
    Spec::shown("longest slice, CPU time", "us"),
    Spec::shown("longest slice, wall time", "us"),
];

fn run(kind: &RowKind, bench: &mut Bench) -> Result<Row> {
    let scratch = bench.dir.scratch_dir(kind.name)?;
    let keys = (bench.sizes.defragment_bytes / LARGE_VALUE as u64).max(KEEP_EVERY);
    let minute = bench.sizes.minute;
    let row = measure(kind, bench, SPECS, 1, Repeat::No, |bench| {
        let stop = &bench.stop;
        let (store, timings) = bench.open_timed_store(scratch.path())?;
        fill(stop, &store, 0, keys, LARGE_VALUE)?;
        delete_most(bench, &store, keys)?;
        store.compact(store.revision()?)?;
        flush(&store)?;

        let mut next = random_puts(keys / KEEP_EVERY, VALUE, 61);
        let peak = drive(&store, Pace::Callers(64), stop, &mut next, for_duration(bench.sizes.round))?;
        let load = Pace::PerSecond(peak.per_second() / 2.0);
        timings.take();
        let before = drive(&store, load, stop, &mut next, for_duration(minute))?;
        let (at_first, longest_before) = (store.member().sizes(), timings.take());
        let written = Written::by(&store);
        let mut largest = at_first.file_bytes;
        let during = thread::scope(|scope| {
            let defragmentation = scope.spawn(|| store.defragment());
            let during = drive(&store, load, stop, &mut next, |_| {
                largest = largest.max(store.member().sizes().file_bytes);
                defragmentation.is_finished()
            });
            if during.is_err() {
                // Ends the wait of the other thread.
                let _ = store.clone().close();
            }
            let defragmented =
                defragmentation.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            during.and_then(|during| Ok(defragmented.map(|()| during)?))
        })?;
        let (at_last, meanwhile) = (store.member().sizes(), timings.take());
        let steady = Written::by(&store).since(&written, during.took);
        store.close()?;
        let fio = match fio::is_installed() {
            true => fio::steady(
                scratch.path(),
                FIO_FILE_FACTOR * bench.sizes.baseline_bytes,
                &steady,
                during.took,
            )?,
            false => fio::TailLatency { p999_us: f64::NAN, longest_us: f64::NAN },
        };
        let micros = |time: Duration| time.as_nanos() as f64 / 1e3;
        let p999 = before.latencies.micros(0.999);
        let longest = micros(during.latencies.max());
        Ok([
            longest - p999,
            largest as f64 / at_first.file_bytes as f64,
            p999,
            micros(before.latencies.max()),
            during.latencies.micros(0.999),
            longest,
            during.took.as_secs_f64(),
            at_first.file_bytes as f64 / 1e6,
            at_last.file_bytes as f64 / 1e6,
            at_last.file_bytes as f64 / at_last.live_bytes as f64,
            micros(longest_before.write),
            micros(meanwhile.write),
            fio.longest_us,
            fio.p999_us,
            micros(meanwhile.step),
            micros(meanwhile.defragment.cpu.max(meanwhile.swap.cpu)),
            micros(meanwhile.defragment.time.max(meanwhile.swap.time)),
        ])
    })?;
    let conditions = format!(
        "{keys} values of 4 KiB, of which three quarters are deleted and compacted; then 256-B puts in an open \
         loop at half of the peak rate, from {minute:?} before the defragmentation"
    );
    Ok(Row { conditions, ..row })
}

/// The bytes and appends that a member has written since its WAL was opened.
struct Written {
    appends: u64,
    log: u64,
    all: u64,
}

impl Written {
    fn by(store: &Store) -> Written {
        let (appends, log) = store.member().log_stats().map_or((0, 0), |stats| (stats.batches, stats.bytes));
        Written { appends, log, all: own_written_bytes().unwrap_or_default() }
    }

    /// The writes since `before`, as a load for fio.
    fn since(&self, before: &Written, took: Duration) -> fio::SteadyLoad {
        let (appends, log) = ((self.appends - before.appends) as f64, (self.log - before.log) as f64);
        let all = self.all.saturating_sub(before.all) as f64;
        fio::SteadyLoad {
            write_bytes: log / appends.max(1.0),
            per_second: appends / took.as_secs_f64(),
            beside: (all - log).max(0.0) / took.as_secs_f64(),
        }
    }
}

fn delete_most(bench: &Bench, store: &Store, keys: u64) -> Result<()> {
    let deleted = keys - keys.div_ceil(KEEP_EVERY);
    let (mut number, mut key) = (0, Vec::new());
    let next = |request: &mut Batch| {
        number += 1;
        if number % KEEP_EVERY == 0 {
            number += 1;
        }
        // The last requests may run past the last key. Those deletes find nothing.
        load::key(number, &mut key);
        request.delete(&key);
    };
    drive(store, Pace::Callers(256), &bench.stop, next, for_requests(deleted)).map(drop)
}
