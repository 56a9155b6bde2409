//! Recovery after `kill -9`: opening the engine's file and replaying the WAL after the last checkpoint.

use super::{RowKind, Space};
use crate::error::{Error, Result};
use crate::storage::child::{Worker, recover};
use crate::storage::report::{Row, Spec};
use crate::storage::{Bench, Repeat, measure};

pub(super) const MILLION: RowKind = RowKind {
    name: "open-1m",
    title: "open after kill -9, 1 M keys",
    minutes: 0.5,
    space: |sizes| space(sizes.million, sizes.log_bytes()),
    run: |kind, bench| run(kind, bench, bench.sizes.million, specs(0.2)),
};

pub(super) const TEN_MILLION: RowKind = RowKind {
    name: "open-10m",
    title: "open after kill -9, 10 M keys",
    minutes: 2.5,
    space: |sizes| space(sizes.ten_million, sizes.log_bytes()),
    run: |kind, bench| run(kind, bench, bench.sizes.ten_million, specs(0.4)),
};

const fn specs(seconds: f64) -> [Spec; 6] {
    [
        Spec::at_most("engine open and first count of all keys", "s", seconds),
        Spec::at_least("log tail read and applied", "1/s", 500_000.0),
        Spec::shown("changes in the tail", ""),
        Spec::shown("time waiting for the log", "s"),
        Spec::shown("total", "s"),
        Spec::shown("total, first open with a cold cache", "s"),
    ]
}

fn space(keys: u64, log_bytes: u64) -> Space {
    // The WAL and checkpoints of the fill, plus a few seconds of puts.
    Space { written: 3 * keys * 400 + (6 << 30) + log_bytes, at_once: 2 * keys * 400 + (2 << 30) + log_bytes }
}

fn run(kind: &RowKind, bench: &mut Bench, keys: u64, specs: [Spec; 6]) -> Result<Row> {
    let scratch = bench.dir.scratch_dir(kind.name)?;
    let (rounds, work) = (bench.sizes.long_rounds, bench.sizes.round);
    let acknowledged = Worker::start(bench, scratch.path(), keys)?.kill_after(bench, work)?;
    // Checkpoints bypass the page cache, so the first recovery is cold and the measured rounds are warm.
    let first = recover(bench, scratch.path(), keys)?;
    let first = first.engine_seconds + first.tail_seconds;
    // A recovery only appends the empty entry of its term, so every round does the same work.
    let row = measure(kind, bench, specs, rounds, Repeat::Yes, |bench| {
        let recovery = recover(bench, scratch.path(), keys)?;
        if recovery.revision < acknowledged || recovery.keys != keys {
            return Err(Error::Wrong(format!(
                "acknowledged writes are lost: revision {} of {acknowledged}, {} of {keys} keys",
                recovery.revision, recovery.keys
            )));
        }
        Ok([
            recovery.engine_seconds,
            recovery.changes as f64 / recovery.tail_seconds,
            recovery.changes as f64,
            recovery.tail_seconds - recovery.applying_seconds,
            recovery.engine_seconds + recovery.tail_seconds,
            first,
        ])
    })?;
    let conditions = format!(
        "{keys} keys of 48 B, 256-B values; killed after {work:?} of random puts by 64 callers; each open is a \
         new process, and all but the first find the files in the page cache; no acknowledged write was lost"
    );
    Ok(Row { conditions, ..row })
}
