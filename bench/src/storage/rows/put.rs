//! The cost of a put in a member without a network, with checkpoints.

use std::time::Duration;

use super::{RowKind, Space};
use crate::error::Result;
use crate::measure::machine::own_major_faults;
use crate::storage::drive::{Pace, drive, for_duration};
use crate::storage::load::{random_puts, random_txns};
use crate::storage::report::{Row, Spec};
use crate::storage::{Bench, Repeat, measure};

pub(super) const KIND: RowKind = RowKind {
    name: "put",
    title: "engine + WAL put (no network), 64 callers, 256 B",
    minutes: 1.5,
    space: |sizes| {
        let data = sizes.million * 400;
        // At most 400,000 puts per second, each writing 1 KiB to the WAL and checkpoints.
        let puts = (sizes.rounds as f64 * 3.0 * sizes.round.as_secs_f64() * 400_000.0) as u64;
        Space {
            written: 3 * data + puts * 1024 + sizes.log_bytes(),
            at_once: 2 * data + puts * 400 + sizes.log_bytes(),
        }
    },
    run,
};

const CALLERS: usize = 64;
const VALUE: usize = 256;

const SPECS: [Spec; 13] = [
    Spec::at_least("puts/s, batched on the committing thread", "1/s", 250_000.0),
    Spec::at_most("CPU per put on the committing thread", "us", 4.0),
    Spec::shown("CPU per put, all threads", "us"),
    Spec::shown("p50", "us"),
    Spec::shown("p99", "us"),
    Spec::shown("p99.9", "us"),
    Spec::shown("major page faults per 1,000 puts", ""),
    Spec::shown("puts/s, callers on a separate thread", "1/s"),
    Spec::shown("p50 of these", "us"),
    Spec::shown("p99 of these", "us"),
    Spec::shown("puts/s, batched, without early apply", "1/s"),
    Spec::shown("p50 of these", "us"),
    Spec::shown("p99 of these", "us"),
];

fn run(kind: &RowKind, bench: &mut Bench) -> Result<Row> {
    let scratch = bench.dir.scratch_dir(kind.name)?;
    let (rounds, round, keys) = (bench.sizes.rounds, bench.sizes.round, bench.sizes.million);
    let store = bench.open_filled_store(scratch.path(), keys, VALUE)?;
    let mut seed = 0;
    let row = measure(kind, bench, SPECS, rounds, Repeat::Yes, |bench| {
        seed += 1;
        let gathered = |seed| {
            let next = random_txns(keys, CALLERS, VALUE, seed);
            drive(&store, Pace::Blocking, &bench.stop, next, for_duration(round))
        };
        let faults = own_major_faults();
        let own = gathered(seed)?;
        let puts = (own.requests * CALLERS as u64) as f64;
        let faults = match (own_major_faults(), faults) {
            (Some(after), Some(before)) => (after - before) as f64 * 1000.0 / puts,
            _ => f64::NAN,
        };
        let next = random_puts(keys, VALUE, seed + 1000);
        let other = drive(&store, Pace::Callers(CALLERS), &bench.stop, next, for_duration(round))?;
        store.member().set_early_apply(false);
        let after = gathered(seed + 2000)?;
        store.member().set_early_apply(true);
        let micros_each = |cpu: Duration| cpu.as_secs_f64() * 1e6 / puts;
        Ok([
            own.per_second() * CALLERS as f64,
            micros_each(own.cpu),
            micros_each(own.cpu_of_all),
            own.latencies.micros(0.5),
            own.latencies.micros(0.99),
            own.latencies.micros(0.999),
            faults,
            other.per_second(),
            other.latencies.micros(0.5),
            other.latencies.micros(0.99),
            after.per_second() * CALLERS as f64,
            after.latencies.micros(0.5),
            after.latencies.micros(0.99),
        ])
    })?;
    let checkpoints = store.member().maintenance().checkpoints;
    store.close()?;
    let conditions = format!(
        "random puts on {keys} keys of 48 B, each batch as one transaction, rounds of {round:?}, {checkpoints} \
         checkpoints in total"
    );
    Ok(Row { conditions, ..row })
}
