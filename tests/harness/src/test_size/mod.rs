//! The sizes and the seeds of the tests.
//!
//! `cargo test` runs the quick size; `.ci/run release` sets `GRAVEN_TEST_SIZE=full`.
//!
//! `GRAVEN_SEED` is the first seed of every randomized test, and `GRAVEN_SEEDS` is the number of its seeds. Without
//! them a test runs its usual seeds. A search for a planted fault ignores both, because other seeds may miss the fault.

use std::env;
use std::io::Write;
use std::num::NonZeroU64;
use std::ops::Range;
use std::str::FromStr;

/// Whether the tests run at their full size.
///
/// # Panics
/// If `GRAVEN_TEST_SIZE` is neither `quick` nor `full`.
pub fn is_full() -> bool {
    match variable::<String>("GRAVEN_TEST_SIZE").as_deref() {
        None | Some("quick") => false,
        Some("full") => true,
        Some(other) => panic!("GRAVEN_TEST_SIZE is {other:?}; the sizes are quick and full"),
    }
}

/// The value for the size of this run.
pub fn sized<T>(quick: T, full: T) -> T {
    if is_full() { full } else { quick }
}

/// The seed of a test that has only one: `GRAVEN_SEED`, or else `usual`.
pub fn seed(usual: u64) -> u64 {
    chosen_seed().unwrap_or(usual)
}

/// The seeds of a test. `GRAVEN_SEED` replaces the start of `usual`, and `GRAVEN_SEEDS` replaces its length.
///
/// # Panics
/// If the seeds do not fit a `u64`.
pub fn seeds(usual: Range<u64>) -> Range<u64> {
    let first = seed(usual.start);
    let count = chosen_seed_count().unwrap_or(usual.end - usual.start);
    first..first.checked_add(count).expect("GRAVEN_SEED or GRAVEN_SEEDS is too large")
}

/// Whether neither variable is set. Only the usual seeds are known to reach every case that a test is meant to cover.
pub fn has_usual_seeds() -> bool {
    chosen_seed().is_none() && chosen_seed_count().is_none()
}

/// The value of `GRAVEN_SEED`, if it is set.
pub fn chosen_seed() -> Option<u64> {
    variable("GRAVEN_SEED")
}

/// The value of `GRAVEN_SEEDS`, if it is set.
///
/// # Panics
/// If it is 0, because a test without a seed would pass without checking anything.
pub fn chosen_seed_count() -> Option<u64> {
    variable("GRAVEN_SEEDS").map(NonZeroU64::get)
}

/// The value of an environment variable of the tests, if it is set.
///
/// # Panics
/// If it is malformed. A default would run another test than the one that was asked for.
pub fn variable<T: FromStr>(name: &str) -> Option<T> {
    let text = env::var_os(name)?;
    let value = text.to_str().and_then(|text| text.parse().ok());
    Some(value.unwrap_or_else(|| panic!("{name} has the invalid value {text:?}")))
}

/// Reports that this machine cannot run the calling test, or a part of it.
///
/// # Panics
/// At the full size, where every test must run.
#[track_caller]
pub fn skip(reason: &str) {
    assert!(!is_full(), "this test cannot run here: {reason}");
    let thread = std::thread::current();
    // The test harness would capture `eprintln!`, and show it only after a failure.
    _ = writeln!(std::io::stderr(), "skipped: {}: {reason}", thread.name().unwrap_or("a test"));
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    #[ignore = "the entry point of a child process"]
    fn child() {
        skip("no such device");
    }

    #[test]
    #[ignore = "the entry point of a child process"]
    fn child_with_seeds() {
        writeln!(std::io::stderr(), "{} {:?} {}", seed(9), seeds(3..5), has_usual_seeds()).unwrap();
    }

    #[test]
    fn the_variables_replace_the_first_seed_and_the_number_of_seeds() {
        for (variables, expected) in [
            (&[][..], "9 3..5 true"),
            (&[("GRAVEN_SEED", "70")], "70 70..72 false"),
            (&[("GRAVEN_SEEDS", "10")], "9 3..13 false"),
            (&[("GRAVEN_SEED", "0"), ("GRAVEN_SEEDS", "1")], "0 0..1 false"),
            (&[("GRAVEN_SEED", "-1")], "GRAVEN_SEED has the invalid value"),
            (&[("GRAVEN_SEEDS", "0")], "GRAVEN_SEEDS has the invalid value"),
            (&[("GRAVEN_SEED", "18446744073709551615")], "is too large"),
        ] {
            let mut child = Command::new(env::current_exe().unwrap());
            child.args(["--ignored", "--exact", "test_size::tests::child_with_seeds"]);
            child.env_remove("GRAVEN_SEED").env_remove("GRAVEN_SEEDS").envs(variables.iter().copied());
            let output = child.output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(text.contains(expected), "{variables:?}: {text}");
        }
    }

    #[test]
    fn a_skip_is_printed_at_the_quick_size_and_fails_at_the_full_size() {
        for (size, passes, message) in [
            ("quick", true, "skipped: test_size::tests::child: no such device"),
            ("full", false, "this test cannot run here: no such device"),
            ("ful", false, "the sizes are quick and full"),
        ] {
            let mut child = Command::new(env::current_exe().unwrap());
            child.args(["--ignored", "--exact", "test_size::tests::child"]).env("GRAVEN_TEST_SIZE", size);
            let output = child.output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(output.status.success() == passes && text.contains(message), "{size}: {text}");
        }
    }
}
