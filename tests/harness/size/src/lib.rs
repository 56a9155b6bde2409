//! The two sizes of the tests. `cargo test` runs the quick size; `.ci/run release` sets `GRAVEN_TEST_SIZE=full`.

use std::env;
use std::io::Write;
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
    fn a_skip_is_printed_at_the_quick_size_and_fails_at_the_full_size() {
        for (size, passes, message) in [
            ("quick", true, "skipped: tests::child: no such device"),
            ("full", false, "this test cannot run here: no such device"),
            ("ful", false, "the sizes are quick and full"),
        ] {
            let mut child = Command::new(env::current_exe().unwrap());
            child.args(["--ignored", "--exact", "tests::child"]).env("GRAVEN_TEST_SIZE", size);
            let output = child.output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(output.status.success() == passes && text.contains(message), "{size}: {text}");
        }
    }
}
