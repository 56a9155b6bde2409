//! Group commit with many writers: all requests that queue during one durable write go into the next.

use std::path::Path;

use bytes::{BufMut, BytesMut};
use wal::Entry;

use super::log_one::{RECORD, create_log};
use super::{RowKind, Space};
use crate::error::Result;
use crate::measure::ScratchDir;
use crate::storage::load::Values;
use crate::storage::report::{Row, Spec};
use crate::storage::writers::{Written, inline, with_handoff};
use crate::storage::{Bench, Repeat, measure};

pub(super) const KIND: RowKind = RowKind {
    name: "wal-64",
    title: "WAL alone, 64 writers",
    minutes: 1.0,
    space: |sizes| Space {
        // Batches of at most 24 KiB, at most 20,000 per second.
        written: sizes.log_bytes()
            + (sizes.rounds as f64 * sizes.round.as_secs_f64() * 2.0 * 20_000.0 * 24_576.0) as u64,
        at_once: sizes.log_bytes(),
    },
    run,
};

const WRITERS: usize = 64;
/// Old segments are released after this many batches, as after a checkpoint.
const RELEASE_AFTER: u64 = 2_000;

const SPECS: [Spec; 5] = [
    Spec::at_least("durable records/s, writers on the log's thread", "1/s", 400_000.0),
    Spec::at_most("p99 of these", "us", 2_000.0),
    Spec::shown("durable records/s, writers on a separate thread", "1/s"),
    Spec::shown("p50 of these", "us"),
    Spec::at_most("p99 of these", "us", 2_000.0),
];

fn run(kind: &RowKind, bench: &mut Bench) -> Result<Row> {
    let scratch = bench.dir.scratch_dir(kind.name)?;
    let (rounds, round) = (bench.sizes.rounds, bench.sizes.round);
    let row = measure(kind, bench, SPECS, rounds, Repeat::Yes, |bench| {
        let own = with_log(bench, scratch.path(), |commit| inline(WRITERS, round, &bench.stop, commit))?;
        let other =
            with_log(bench, scratch.path(), |commit| with_handoff(WRITERS, round, &bench.stop, commit))?;
        Ok([
            own.per_second(),
            own.latencies.micros(0.99),
            other.per_second(),
            other.latencies.micros(0.5),
            other.latencies.micros(0.99),
        ])
    })?;
    let conditions = format!("{WRITERS} requests outstanding, {RECORD} B per record, rounds of {round:?}");
    Ok(Row { conditions, ..row })
}

/// Runs `writers` on a new WAL. Each batch is one entry, as in the server.
fn with_log(
    bench: &Bench,
    dir: &Path,
    writers: impl FnOnce(&mut dyn FnMut(usize) -> Result<()>) -> Result<Written>,
) -> Result<Written> {
    let dir = ScratchDir::create(dir.join("log"))?;
    let mut log = create_log(bench, dir.path())?;
    let mut values = Values::new(2);
    let mut index = 0;
    let written = writers(&mut |count| {
        let mut data = BytesMut::with_capacity(count * (RECORD + 4));
        for _ in 0..count {
            data.put_u32_le(RECORD as u32);
            data.put_slice(values.next(RECORD));
        }
        index += 1;
        let entry = Entry { index, term: 1, kind: 0, data: data.freeze() };
        log.append(&wal::Batch { entries: &[entry], hard_state: None })?;
        if index % RELEASE_AFTER == 0 {
            log.release_before(index)?;
        }
        Ok(())
    })?;
    log.close()?;
    Ok(written)
}
