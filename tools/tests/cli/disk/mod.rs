//! Tests of `graven-disk`.

mod bad_input;
mod check;
mod cluster;
mod compare;
mod compare_ssd;
mod endure;
mod endure_page;
mod faults;
mod honesty;
mod matrix;
mod nodes;
mod prediction;
mod qualify;
mod saved;
mod size;
mod stack;
mod watch;

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use harness::test_support::TestCommand;

fn disk(arguments: &[&str]) -> Command {
    let mut command = Command::for_test(env!("CARGO_BIN_EXE_graven-disk"));
    command.args(arguments).stdin(Stdio::null());
    command
}

fn quick(dir: &Path, arguments: &[&str]) -> Output {
    disk(&["qualify", "--quick"]).args(arguments).arg(dir).output().unwrap()
}

fn entries(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Sends a signal by name, such as `INT` or `TERM`.
fn signal(child: &Child, name: &str) {
    let sent = Command::new("kill").arg(format!("-{name}")).arg(child.id().to_string()).status().unwrap();
    assert!(sent.success());
}

/// Asserts exit code 2, an empty stdout and one line on stderr that contains `expected`.
fn assert_rejected(output: &Output, expected: &str) {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{errors}");
    assert_eq!(errors.lines().count(), 1, "{errors}");
    assert!(errors.starts_with("graven-disk: ") && errors.contains(expected), "{expected} in {errors}");
    assert_eq!(output.stdout, b"");
}

/// Returns an error if one slow sync lasted through a whole load of the prediction phase, which ends the run.
fn ensure_puts_were_measured(errors: &str) -> anyhow::Result<()> {
    anyhow::ensure!(!errors.contains("no request succeeded"), "{errors}");
    Ok(())
}

/// Repeats a measurement whose figures a stall of the machine can distort. `measure` returns an error for implausible figures,
/// which a bug produces every time, and panics on any other failure.
#[expect(clippy::print_stderr, reason = "shown if the test fails")]
fn repeat_until_plausible(measure: impl Fn() -> anyhow::Result<()>) {
    if !(1..3).any(|_| measure().inspect_err(|error| eprintln!("measuring again: {error}")).is_ok()) {
        measure().unwrap();
    }
}
