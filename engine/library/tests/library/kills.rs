//! `kill -9` of a process that writes through the library loses nothing that was acknowledged.

use std::io::Write as _;

use harness::test_support::{Process, child_argument, child_command, wait_until};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::workload::{self, Record};

fn write_until_killed(dir: &str) {
    let store = workload::with_tiny_base(workload::options()).open(dir).unwrap();
    // One write for each line, so that the kill cannot cut it. The harness does not end its own line.
    let print = |record| std::io::stdout().write_all(format!("\n{record:?}\n").as_bytes()).unwrap();
    // Bounded, in case the parent is killed first.
    assert_eq!(workload::run(&store, 10_000, &print), []);
    std::thread::sleep(harness::test_support::TIMEOUT);
}

fn records_of(process: &Process) -> Vec<Record> {
    let log = process.log();
    log.split_inclusive('\n').filter(|line| line.ends_with('\n')).filter_map(Record::parse).collect()
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn nothing_acknowledged_is_lost() {
        if let Some(dir) = child_argument() {
            return write_until_killed(&dir);
        }
        for seed in harness::test_size::seeds(0..workload::scale()) {
            println!("seed {seed}");
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let dir = tempfile::tempdir().unwrap();
            let mut records = Vec::new();
            for round in 0..12 {
                let child = Process::spawn(&mut child_command(
                    "kills::timed::nothing_acknowledged_is_lost",
                    dir.path(),
                ))
                .unwrap();
                if round % 4 == 0 {
                    // Hits the creation of the directory, or the replay of the log.
                    wait_until("the child starts", || child.log().contains("test kills::"));
                    std::thread::sleep(std::time::Duration::from_micros(rng.random_range(0..10_000)));
                } else {
                    let wanted = rng.random_range(10..400);
                    wait_until("the child writes", || {
                        child.exit_status().is_some() || records_of(&child).len() >= wanted
                    });
                }
                assert_eq!(child.exit_status(), None, "{}", child.log());
                child.kill().unwrap();
                records.extend(records_of(&child));
                // A check closes the store cleanly. In the other rounds, the next child finds what the kill has left.
                if round % 3 == 2 {
                    let found = workload::check(
                        &workload::with_tiny_base(workload::options()).open(&dir).unwrap(),
                        &records,
                    )
                    .unwrap();
                    records.extend(found);
                }
            }
        }
    }
}
