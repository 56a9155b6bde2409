//! Point reads and long ranges on a checkpointed store that is in memory or in the page cache. The records are copied,
//! as for a response.

use std::hint::black_box;
use std::time::{Duration, Instant};

use engine::{End, KeyRange, View};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::{RowKind, Space};
use crate::error::{Error, Result};
use crate::storage::report::{Row, Spec};
use crate::storage::{Bench, Repeat, load, measure};

pub(super) const KIND: RowKind = RowKind {
    name: "read",
    title: "point get at latest; range of 10,000 x 256 B",
    minutes: 1.0,
    space: |sizes| Space {
        written: 3 * sizes.million * 400 + sizes.log_bytes(),
        at_once: 2 * sizes.million * 400 + sizes.log_bytes(),
    },
    run,
};

const VALUE: usize = 256;
const RANGE: usize = 10_000;
/// The number of reads between two clock readings.
const GETS: usize = 1_000;

const SPECS: [Spec; 2] = [
    Spec::at_most("point get with its record", "us", 2.0),
    Spec::at_least("keys/s of a range", "1/s", 5_000_000.0),
];

fn run(kind: &RowKind, bench: &mut Bench) -> Result<Row> {
    let scratch = bench.dir.scratch_dir(kind.name)?;
    let (rounds, round, keys) = (bench.sizes.rounds, bench.sizes.round, bench.sizes.million);
    let store = bench.open_filled_store(scratch.path(), keys, VALUE)?;
    let view = store.member().reader().view();
    warm(&view)?;
    let mut rng = ChaCha8Rng::seed_from_u64(5);
    let row = measure(kind, bench, SPECS, rounds, Repeat::Yes, |bench| {
        let get = gets(bench, &view, keys, round, &mut rng)?;
        let range = ranges(bench, &view, keys, round, &mut rng)?;
        Ok([get, range])
    })?;
    drop(view);
    store.close()?;
    let conditions = format!("{keys} keys of 48 B, random keys and starts, one thread, rounds of {round:?}");
    Ok(Row { conditions, ..row })
}

/// Reads all keys once, because checkpoints bypass the page cache.
pub(super) fn warm(view: &View) -> Result<()> {
    let mut items = view.range(&KeyRange::prefix(load::PREFIX), 0);
    while let Some(item) = items.try_next()? {
        black_box(item.record()?);
    }
    Ok(())
}

/// The mean duration of a point read, in microseconds.
fn gets(bench: &Bench, view: &View, keys: u64, duration: Duration, rng: &mut ChaCha8Rng) -> Result<f64> {
    let mut key = Vec::new();
    let mut response = Vec::new();
    let (mut count, mut took) = (0, Duration::ZERO);
    while took < duration {
        bench.stop.check()?;
        let wanted: Vec<Vec<u8>> = (0..GETS)
            .map(|_| {
                load::key(rng.random_range(0..keys), &mut key);
                key.clone()
            })
            .collect();
        let begun = Instant::now();
        for key in &wanted {
            let item = view
                .get(key, 0)?
                .ok_or_else(|| Error::Wrong("a key that was written is missing".to_owned()))?;
            response.clear();
            response.extend_from_slice(item.record()?);
            black_box(&response);
        }
        took += begun.elapsed();
        count += GETS;
    }
    Ok(took.as_secs_f64() * 1e6 / count as f64)
}

fn ranges(bench: &Bench, view: &View, keys: u64, duration: Duration, rng: &mut ChaCha8Rng) -> Result<f64> {
    let mut key = Vec::new();
    let mut response = Vec::new();
    let (mut count, mut took) = (0, Duration::ZERO);
    while took < duration {
        bench.stop.check()?;
        load::key(rng.random_range(0..keys), &mut key);
        let range = KeyRange { start: key.clone().into(), end: End::Unbounded };
        let begun = Instant::now();
        count += page(view, &range, 0, RANGE, &mut response)?;
        took += begun.elapsed();
        black_box(&response);
    }
    Ok(count as f64 / took.as_secs_f64())
}

/// Copies the records of the first `limit` keys of a range, and returns their number.
pub(super) fn page(
    view: &View,
    range: &KeyRange,
    at: i64,
    limit: usize,
    response: &mut Vec<u8>,
) -> Result<usize> {
    response.clear();
    let mut items = view.range(range, at);
    let mut count = 0;
    while count < limit
        && let Some(item) = items.try_next()?
    {
        response.extend_from_slice(item.record()?);
        count += 1;
    }
    Ok(count)
}
