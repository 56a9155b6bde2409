//! Writes of every shape, from a hundredth of the memory limit or the disk to ten times it.
//!
//! A seed draws the limits, the length of the keys, the writes, and the moment at which another file fills the disk
//! (`case.rs`). A write may be refused. After each, these must hold:
//!
//! | check | what it requires |
//! |---|---|
//! | `contents` | the store has the whole write if that was accepted, and nothing of it otherwise |
//! | `memory` | the changes and the process have stayed near the limit |
//! | `space` | a deletion and a compaction succeed, and so does the checkpoint that frees their pages |
//!
//! At the end, the steps of LIBRARY.md's "A full disk" must make the store accept puts.
//!
//! Each seed has a process of its own, whose memory is measured. Its disk is a tmpfs that only this process sees.

mod case;
mod contents;
mod machine;
mod writes;

use std::path::Path;
use std::process::Command;

use base::mutants::CommitFault;
use harness::test_size::sized;
use harness::test_support::{Process, TestCommand as _, child_argument, child_command, memory_dir};

/// Begins the line of a failed check.
const FAILED: &str = "failed check: ";

/// Each fault, the check that must find it, and the first seed to try.
const FAULTS: [(CommitFault, &str, u64); 2] =
    [(CommitFault::IgnoresRangesBesidePuts, "memory", 4), (CommitFault::LogsLargeLease, "memory", 26)];

#[test]
fn every_write_fits_or_is_refused() {
    match child_argument() {
        Some(argument) => run_in_child(&argument),
        None => check_seeds(sized(0..2, 0..8)),
    }
}

/// This seed clears keys of 3,000 bytes from a file whose only free pages are single ones.
#[test]
fn the_deletions_of_long_keys_fit_into_single_free_pages() {
    if can_mount_or_skip() {
        assert!(!run(26, None).contains(FAILED));
    }
}

fn check_seeds(usual: std::ops::Range<u64>) {
    if !can_mount_or_skip() {
        return;
    }
    let failed: Vec<_> =
        harness::test_size::seeds(usual).filter(|seed| run(*seed, None).contains(FAILED)).collect();
    assert!(failed.is_empty(), "the seeds {failed:?} have failed");
}

fn can_mount_or_skip() -> bool {
    let can_mount = in_own_namespace().arg("true").status().is_ok_and(|status| status.success());
    if !can_mount {
        harness::test_size::skip("a tmpfs needs `unshare --map-root-user --mount`");
    }
    can_mount
}

fn in_own_namespace() -> Command {
    let mut command = Command::for_test("unshare");
    command.args(["--map-root-user", "--mount"]);
    command
}

/// Returns the output of the seed's process.
#[expect(clippy::print_stdout, reason = "a failed test shows its seed and its writes")]
fn run(seed: u64, fault: Option<CommitFault>) -> String {
    println!("seed {seed}");
    let dir = memory_dir();
    let argument = format!("{seed} {fault:?} {}", dir.path().display());
    let test = child_command("model::large_writes::every_write_fits_or_is_refused", argument);

    let mut command = in_own_namespace();
    command.arg(test.get_program()).args(test.get_args());
    command.envs(test.get_envs().filter_map(|(name, value)| Some((name, value?))));
    // Freed memory then leaves the process, so it hides no later peak.
    command.env("MALLOC_MMAP_THRESHOLD_", "131072").env("MALLOC_TRIM_THRESHOLD_", "131072");

    let child = Process::spawn(&mut command).unwrap();
    let status = child.wait().unwrap();
    let output = child.log();
    println!("{output}");
    assert!(status.success() && output.contains("1 passed"), "seed {seed}: {status}");
    output
}

#[expect(clippy::print_stdout, reason = "the parent reads it")]
fn run_in_child(argument: &str) {
    let [seed, fault, dir] = argument.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{argument}") };
    for (known, ..) in FAULTS {
        if fault == format!("{:?}", Some(known)) {
            known.plant();
        }
    }
    for failure in case::run(seed.parse().unwrap(), Path::new(dir)).err().into_iter().flatten() {
        println!("{FAILED}{failure}");
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn every_write_of_many_seeds_fits_or_is_refused() {
        check_seeds(8..8 + 48 * crate::workload::scale().min(10));
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn the_planted_faults_are_found() {
        if !can_mount_or_skip() {
            return;
        }
        for (fault, check, first_seed) in FAULTS {
            let is_found = |seed| run(seed, Some(fault)).contains(&format!("{FAILED}{check}"));
            assert!((first_seed..first_seed + 100).any(is_found), "{fault:?} is not found");
        }
    }
}
