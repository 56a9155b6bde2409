//! Planted faults that the checks must detect.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::*;

/// Whether the checks fail, or raft panics, in a run with this fault.
fn found(seed: u64, planted: Planted) -> bool {
    let run = || {
        let mut cluster = Cluster::new(seed, 3);
        cluster.planted = planted;
        cluster.run(6000)
    };
    catch_unwind(AssertUnwindSafe(run)).map_or(true, |result| result.is_err())
}

#[test]
fn detects_acknowledgments_before_durability() {
    let seeds = 0..harness::test_size::sized(2, 20);
    let found = seeds.clone().filter(|seed| found(*seed, Planted::AckBeforeDurable)).count();
    assert!(found as u64 >= seeds.end / 2, "found with {found} of {} seeds", seeds.end);
    assert!(!self::found(0, Planted::Nothing), "a run without the fault passes");
}
