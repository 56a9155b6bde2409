//! A single writer. Each record waits for its own durable write, so the device limits the rate. The row compares the
//! WAL with the baseline probe and, if it is installed, with fio.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use wal::{Entry, Metadata, OsIo, Position, Wal};

use super::{RowKind, Space};
use crate::error::Result;
use crate::measure::{Probe, ScratchDir, fio};
use crate::storage::load::Values;
use crate::storage::report::{Row, Spec};
use crate::storage::writers::{Written, inline};
use crate::storage::{Bench, Repeat, measure};

pub(super) const KIND: RowKind = RowKind {
    name: "wal-1",
    title: "WAL alone, 1 writer, 300-byte records",
    minutes: 1.0,
    space: |sizes| Space {
        // One block per record, at most 20,000 per second. fio writes its file and then overwrites as much.
        written: sizes.log_bytes()
            + (sizes.rounds as f64 * sizes.round.as_secs_f64() * 3.0 * 20_000.0 * 4096.0) as u64,
        at_once: sizes.log_bytes() + sizes.baseline_bytes,
    },
    run,
};

const SLICES: u32 = 6;
pub(super) const RECORD: usize = 300;

const SPECS: [Spec; 9] = [
    Spec::shown("records/s", "1/s"),
    Spec::shown("p50", "us"),
    Spec::shown("p99", "us"),
    Spec::at_least("rate / baseline rate", "", 0.9),
    Spec::at_most("p99 / baseline p99", "", 1.5),
    Spec::shown("baseline, 4 KiB durable writes/s", "1/s"),
    Spec::at_least("rate / fio's rate", "", 0.9),
    Spec::at_most("p99 / fio's p99", "", 1.5),
    Spec::shown("fio, 4 KiB durable writes/s", "1/s"),
];

fn run(kind: &RowKind, bench: &mut Bench) -> Result<Row> {
    let scratch = bench.dir.scratch_dir(kind.name)?;
    let has_fio = fio::is_installed();
    let (rounds, round) = (bench.sizes.rounds, bench.sizes.round);
    let row = measure(kind, bench, SPECS, rounds, Repeat::Yes, |bench| {
        let dir = ScratchDir::create(scratch.path().join("log"))?;
        let (mut log, mut values) = (create_log(bench, dir.path())?, Values::new(1));
        let (mut floor, mut appends) = (Written::default(), Written::default());
        // Alternate in short slices, so that a disturbance affects both sides.
        for _ in 0..SLICES {
            let (latencies, took) = bench.baseline.overwrite(round / SLICES, &bench.stop)?;
            floor.add(&Written { latencies, took });
            let written = inline(1, round / SLICES, &bench.stop, |_| {
                let data = Bytes::copy_from_slice(values.next(RECORD));
                let entry = Entry { index: log.last_index() + 1, term: 1, kind: 0, data };
                log.append(&wal::Batch { entries: &[entry], hard_state: None })?;
                Ok(())
            })?;
            appends.add(&written);
        }
        log.close()?;
        drop(dir);
        let [floor, log] = [floor, appends].map(|side| Probe::of(&side.latencies, side.took));
        let fio = match has_fio {
            true => fio::durable_writes(scratch.path(), bench.sizes.baseline_bytes, round)?,
            false => Probe { per_second: f64::NAN, p50_us: f64::NAN, p99_us: f64::NAN },
        };
        Ok([
            log.per_second,
            log.p50_us,
            log.p99_us,
            log.per_second / floor.per_second,
            log.p99_us / floor.p99_us,
            floor.per_second,
            log.per_second / fio.per_second,
            log.p99_us / fio.p99_us,
            fio.per_second,
        ])
    })?;
    let beside = if has_fio { "fio" } else { "the baseline only, because fio is not installed" };
    let conditions = format!("{RECORD} B per record, rounds of {round:?}; compared with {beside}");
    Ok(Row { conditions, ..row })
}

pub(super) fn create_log(bench: &Bench, dir: &Path) -> Result<Wal> {
    let (metadata, options) = (Metadata("graven-bench".into()), bench.sizes.wal(bench.method));
    let all_zeros = wal::Fill::Zeros { pace: 0 };
    Ok(Wal::create_with_first_fill(
        dir,
        Arc::new(OsIo::new()),
        metadata,
        Position::default(),
        options,
        all_zeros,
    )?)
}
