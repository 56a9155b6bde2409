//! Random histories compared with a naive model.
//!
//! `GRAVEN_CRASH_SCALE` multiplies the number of seeds.

pub(crate) mod canaries;
mod check;
mod inputs;
mod naive;
mod run;

use base::thresholds::Paths;
use engine::thresholds::{SORTER_BLOCK_BYTES, TABLE};
use harness::test_size;
use run::{Run, Shape};

use crate::campaign::{by_size, on_all_cores, on_all_cores_with_real_thresholds, scaled};

const SEEDS: u64 = 20;
/// Further seeds run only while a path or a bug is missing.
const MAX_SEEDS: u64 = 100;
const OPERATIONS: u64 = 100_000;

/// With the real thresholds, and with compactions that are so rare that keys have long histories.
#[test]
fn long_histories_agree_with_the_model() {
    let seeds = test_size::seeds(1..1 + scaled(SEEDS / 3).max(2));
    let length = by_size(OPERATIONS / 40, OPERATIONS / 5, OPERATIONS);
    let done = on_all_cores_with_real_thresholds(seeds.clone(), |seed| {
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
            base: None,
            blind: 0.0,
            leased: 1.0,
            exclusive: 0.0,
            spill: 0.0,
            memory_bytes: None,
            has_directory: false,
            is_scheduled: false,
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

/// Some stores begin in an earlier release.
fn random_history(seed: u64) -> Result<(), String> {
    let index = seed as usize;
    let shape = Shape {
        keys: [150, 40, 400, 3, 150][index % 5],
        long: [0.0, 0.1, 0.0, 0.5][index % 4],
        hot: [0.0, 0.3, 0.1][index % 3],
        compact: [0.05, 0.2, 0.01][index % 3],
        checkpoint: 0.03,
        restart: 0.002,
        check_pinned_views: 0.01,
        large: [0.0, 0.01][index % 2],
        earlier_entries: [0, 0, 200][index / 2 % 3],
        base: None,
        blind: [0.9, 0.0, 0.5, 1.0][index % 4],
        leased: [1.0, 0.0, 0.02][index / 2 % 3],
        exclusive: [0.02, 0.0, 0.05, 0.01, 0.02][index / 2 % 5],
        spill: [0.0, 0.05][index / 3 % 2],
        memory_bytes: [None, None, Some(96 << 10)][index / 4 % 3],
        has_directory: index % 3 != 1,
        is_scheduled: [false, true, true, false, false, true, false][index % 7],
    };
    let length = by_size(OPERATIONS / 40, OPERATIONS / 5, OPERATIONS);
    Run::new(seed, shape).operations(length).map_err(|error| format!("{shape:?}: {error}"))
}

#[test]
fn random_histories_agree_with_the_model_on_every_path() {
    let paths = Paths::default();
    let run_seeds = |seeds| on_all_cores(seeds, |seed| paths.run(seed, || random_history(seed))).unwrap();
    let count = scaled(SEEDS).max(12);
    run_seeds(test_size::seeds(1..1 + count));
    if !test_size::has_usual_seeds() {
        return;
    }

    // Only Linux has the unnamed files in which an export sorts.
    let has_unnamed_files = cfg!(all(target_os = "linux", not(feature = "portable")));
    let mut rows = TABLE.to_vec();
    rows.retain(|row| has_unnamed_files || *row != SORTER_BLOCK_BYTES.row());
    let further_runs = (1 + count..MAX_SEEDS).map(|seed| _ = run_seeds(seed..seed + 1));
    paths.assert_complete(rows, |seed| random_history(seed).is_ok(), further_runs);
}
