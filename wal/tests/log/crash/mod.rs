//! Crash tests: generated workloads meet power cuts, I/O errors and corruption, and the log is then opened.
//!
//! The opened log must contain exactly the acknowledged batches, plus a prefix of those that were in flight. Corruption
//! must be rejected or harmless. Each kind of test also runs against planted faults, and must find them.
//!
//! `GRAVEN_CRASH_SCALE` multiplies the work: `GRAVEN_CRASH_SCALE=20 cargo test -p graven-wal crash::`.

mod corruption;
mod faults;
mod overlap;
mod power_cuts;
mod workload;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use base::mutants;
use base::thresholds::Draw;
use harness::test_size::{sized, variable};

/// Multiplies by `GRAVEN_CRASH_SCALE`, whose default depends on the size of the tests.
pub(crate) fn scaled(default: u64) -> u64 {
    let scale = variable("GRAVEN_CRASH_SCALE").unwrap_or(sized(0.02, 0.25));
    ((default as f64 * scale).ceil() as u64).max(1)
}

/// Runs the seeds on two threads, each with its own thresholds, and sums their counts. Panics at the first failure, with its seed.
fn each_seed<const N: usize>(
    seeds: Range<u64>,
    run: impl Fn(u64) -> Result<[u64; N], String> + Sync,
) -> [u64; N] {
    let next = AtomicU64::new(seeds.start);
    let work = || {
        let mut sums = [0; N];
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return sums;
            }
            let counts = Draw::new(seed).run(|| run(seed)).unwrap_or_else(|message| {
                next.store(seeds.end, Ordering::Relaxed);
                panic!("seed {seed}: {message}")
            });
            sums = std::array::from_fn(|at| sums[at] + counts[at]);
        }
    };
    thread::scope(|scope| {
        let other = scope.spawn(work);
        let ours = work();
        let theirs = other.join().expect("the other thread's seeds pass");
        std::array::from_fn(|at| ours[at] + theirs[at])
    })
}

/// Plants a fault, and asserts that `run` fails or panics for one of the seeds.
pub(crate) fn must_find<T>(
    fault: impl Into<mutants::Fault>,
    seeds: u64,
    run: impl Fn(u64) -> Result<T, String>,
) {
    let fault = fault.into();
    mutants::plant_fault(Some(fault));
    let found = catch_unwind(AssertUnwindSafe(|| {
        (0..seeds).try_for_each(|seed| {
            run(seed).map(drop).map_err(|message| format!("after {seed} other seeds: {message}"))
        })
    }));
    mutants::plant_fault(None);
    match found {
        Ok(Ok(())) => panic!("{fault:?} was not found"),
        Ok(Err(message)) => println!("{fault:?} is found: {message}"),
        Err(_) => println!("{fault:?} is found by an assertion"),
    }
}
