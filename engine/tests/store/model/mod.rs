//! Random histories compared with a naive model.
//!
//! `GRAVEN_CRASH_SCALE` multiplies the number of seeds.

pub(crate) mod canaries;
mod check;
mod naive;
mod run;

use engine::BaseShape;
use harness::test_size;
use run::{Run, Shape};

use crate::campaign::{by_size, on_all_cores, scaled};

const SEEDS: u64 = 20;
const OPERATIONS: u64 = 100_000;

/// With the usual partitions, and with compactions that are so rare that keys have long histories.
#[test]
fn long_histories_agree_with_the_model() {
    let seeds = test_size::seeds(1..1 + scaled(SEEDS / 3).max(2));
    let length = by_size(OPERATIONS / 40, OPERATIONS / 5, OPERATIONS);
    let done = on_all_cores(seeds.clone(), |seed| {
        let shape = Shape {
            keys: [3, 40, 150][seed as usize % 3],
            long: [0.0, 0.7, 0.1, 0.0, 0.3][seed as usize % 5],
            hot: [0.0, 0.6, 0.2][seed as usize % 3],
            compact: [0.02, 0.0015, 0.1, 0.001][seed as usize % 4],
            checkpoint: 0.03,
            restart: 0.002,
            check_pinned_views: 0.004,
            // A short run needs a greater share of large values to compress any.
            large: [0.0, 0.0003, 0.001][seed as usize % 3] * by_size(10.0, 1.0, 1.0),
            earlier_entries: [0, 200][seed as usize % 2],
            base: BaseShape::default(),
            blind: 0.0,
            leased: 1.0,
        };
        let mut run = Run::new(seed, shape);
        run.operations(length).map_err(|error| format!("{shape:?}: {error}"))?;
        Ok((run.operations, run.compressed_views))
    })
    .unwrap();
    let (done, compressed): (Vec<u64>, Vec<u64>) = done.into_iter().unzip();
    println!("{} seeds, {} operations", done.len(), done.iter().sum::<u64>());
    println!("views with compressed values, by seed: {compressed:?}");
    if test_size::has_usual_seeds() {
        assert!(compressed.iter().sum::<u64>() > 0);
    }
    assert!(done.len() == seeds.count() && done.iter().all(|operations| *operations >= length));
}

/// Tiny partitions give each history deltas, folds, splits and windows. Some stores begin in an earlier release.
#[test]
fn random_histories_agree_with_the_model() {
    let seeds = test_size::seeds(1..1 + scaled(SEEDS).max(6));
    let length = by_size(OPERATIONS / 20, OPERATIONS / 5, OPERATIONS);
    on_all_cores(seeds, |seed| {
        let index = seed as usize;
        let wide =
            BaseShape { partition_bytes: 40 << 10, partition_entries: 64, max_deltas: 4, ..BaseShape::TINY };
        let shape = Shape {
            keys: [150, 40, 400, 3, 150][index % 5],
            long: [0.0, 0.1, 0.0, 0.5][index % 4],
            hot: [0.0, 0.3, 0.1][index % 3],
            compact: [0.05, 0.2, 0.01][index % 3],
            checkpoint: 0.03,
            restart: 0.002,
            check_pinned_views: 0.01,
            large: [0.0, 0.02][index % 2],
            earlier_entries: [0, 0, 300][index / 2 % 3],
            base: [BaseShape::TINY, wide][index / 3 % 2],
            blind: [0.9, 0.0, 0.5, 1.0][index % 4],
            leased: [0.0, 1.0, 0.02][index / 2 % 3],
        };
        Run::new(seed, shape).operations(length).map_err(|error| format!("{shape:?}: {error}"))
    })
    .unwrap();
}
