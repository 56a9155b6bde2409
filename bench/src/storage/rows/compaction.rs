//! The effect of a compaction on put latency.

use std::time::Duration;

use super::{RowKind, Space};
use crate::error::Result;
use crate::measure::Latencies;
use crate::storage::drive::{Pace, drive, flush, for_duration};
use crate::storage::load::{fill, random_puts};
use crate::storage::report::{Row, Spec};
use crate::storage::timings::Timings;
use crate::storage::{Bench, Repeat, measure};

pub(super) const KIND: RowKind = RowKind {
    name: "compaction",
    title: "compaction of 1 M revisions under 50 % load",
    minutes: 6.0,
    space: |sizes| {
        let puts = ((sizes.minute + 2 * sizes.round).as_secs_f64() * 150_000.0) as u64 + 5 * sizes.million;
        Space {
            written: sizes.long_rounds as u64 * (puts * 1024 + sizes.log_bytes()),
            at_once: puts * 700 + sizes.log_bytes(),
        }
    },
    run,
};

const VALUE: usize = 256;

const SPECS: [Spec; 11] = [
    Spec::at_most("put p99 during compaction / p99 before", "", 1.2),
    Spec::shown("p99 before", "us"),
    Spec::shown("p99 during compaction", "us"),
    Spec::shown("longest put before", "us"),
    Spec::shown("longest put during compaction", "us"),
    Spec::shown("longest durable write before", "us"),
    Spec::shown("longest durable write during compaction", "us"),
    Spec::shown("longest maintenance step before", "us"),
    Spec::shown("longest maintenance step during compaction", "us"),
    Spec::shown("duration", "s"),
    Spec::shown("load, half of the peak", "1/s"),
];

fn run(kind: &RowKind, bench: &mut Bench) -> Result<Row> {
    let (rounds, keys, minute) = (bench.sizes.long_rounds, bench.sizes.million, bench.sizes.minute);
    let mut seed = 20;
    let mut slices = Timings::default();
    let row = measure(kind, bench, SPECS, rounds, Repeat::No, |bench| {
        let scratch = bench.dir.scratch_dir(kind.name)?;
        let (store, timings) = bench.open_timed_store(scratch.path())?;
        let (stop, round) = (&bench.stop, bench.sizes.round);
        // Write each key twice, so that the compaction has one obsolete record per key.
        fill(stop, &store, 0, keys, VALUE)?;
        fill(stop, &store, 0, keys, VALUE)?;
        let compact_to = store.revision()?;
        flush(&store)?;
        seed += 1;
        let mut next = random_puts(keys, VALUE, seed);
        let peak = drive(&store, Pace::Callers(64), stop, &mut next, for_duration(round))?;
        let load = Pace::PerSecond(peak.per_second() / 2.0);
        timings.take();
        let before = drive(&store, load, stop, &mut next, for_duration(minute))?;
        let longest_before = timings.take();
        store.compact(compact_to)?;
        let is_compacted = |_| store.member().maintenance().compacted_revision >= compact_to;
        let during = drive(&store, load, stop, &mut next, is_compacted)?;
        let longest = timings.take();
        slices = longest;
        store.close()?;
        let micros = |time: Duration| time.as_nanos() as f64 / 1e3;
        let p99 = |latencies: &Latencies| latencies.micros(0.99);
        Ok([
            p99(&during.latencies) / p99(&before.latencies),
            p99(&before.latencies),
            p99(&during.latencies),
            micros(before.latencies.max()),
            micros(during.latencies.max()),
            micros(longest_before.write),
            micros(longest.write),
            micros(longest_before.step),
            micros(longest.step),
            during.took.as_secs_f64(),
            peak.per_second() / 2.0,
        ])
    })?;
    let Timings { swap, compact, .. } = slices;
    let conditions = format!(
        "{keys} keys of 48 B, 256-B values; open loop at half of the peak rate of 64 callers; {minute:?} of \
         load, then a compaction up to the revision before that load; in the last round, the longest compaction \
         slice took {:?} of CPU ({:?} of wall time), and the longest switch to a checkpoint {:?} ({:?})",
        compact.cpu, compact.time, swap.cpu, swap.time
    );
    Ok(Row { conditions, ..row })
}
