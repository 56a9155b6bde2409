//! Runs a part of a test in a process of its own: to kill it, or to see what it does to its process.

use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;
use std::{env, fs};

use signal_hook::consts::{SIGBUS, SIGXFSZ};

use crate::test_support::{Process, TIMEOUT, TestCommand, poll, wait_until};

const ARGUMENT: &str = "GRAVEN_TEST_CHILD";
const BEGIN: &str = "\nthe body begins\n";
const END: &str = "the body has ended\n";

/// A command that runs only the test with this full name. There, [`child_argument`] returns `argument`.
///
/// # Panics
/// If the running executable is not found.
pub fn child_command(test: &str, argument: impl AsRef<OsStr>) -> Command {
    let mut command = Command::for_test(env::current_exe().expect("the test's executable"));
    command
        .args([test, "--exact", "--include-ignored", "--nocapture", "--test-threads=1"])
        .env(ARGUMENT, argument)
        .env("GRAVEN_TEST_CORES", crate::test_support::cores().to_string());
    command
}

/// `None` unless [`child_command`] has started this process.
pub fn child_argument() -> Option<String> {
    env::var(ARGUMENT).ok()
}

/// Runs `body` alone in a new process with these variables, and asserts that it leaves that process as it was: running,
/// without output, and with the same signal handlers, resource limits, threads and file descriptors. `test` is the full
/// name of the calling test. SIGXFSZ has no effect there, so that the body can make writes fail by a file size limit.
///
/// # Panics
/// If the body fails or changes the process.
pub fn assert_process_unchanged(test: &str, variables: &[(&str, &str)], body: impl FnOnce()) {
    if child_argument().is_some() {
        return observe(body).expect("the process can observe itself");
    }
    let process = Process::spawn(child_command(test, "").envs(variables.iter().copied())).expect("it starts");
    let (status, log) = (process.wait().expect("it ends"), process.log());
    assert!(status.success() && log.contains(&format!("{BEGIN}{END}")), "{status}:\n{log}");
}

fn observe(body: impl FnOnce()) -> io::Result<()> {
    // The standard library handles SIGBUS too, so the masks in /proc would not show a new handler.
    let is_handled = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(SIGBUS, Arc::clone(&is_handled))?;
    signal_hook::flag::register(SIGXFSZ, Arc::default())?;
    // The C library sets up signals of its own with the first thread.
    let thread = std::thread::spawn(|| fs::canonicalize("/proc/thread-self")).join().expect("it ends")?;
    // The kernel lists a thread for a moment after it was joined.
    wait_until("the thread is gone", || !thread.exists());
    let before = describe()?;
    io::stdout().write_all(BEGIN.as_bytes())?;
    body();
    io::stdout().write_all(END.as_bytes())?;
    // This ends before the parent's wait does, so that the difference is shown.
    let deadline = Instant::now() + TIMEOUT / 8;
    poll(|| (describe().is_ok_and(|now| now == before) || Instant::now() > deadline).then_some(()));
    assert_eq!(describe()?, before);
    signal_hook::low_level::raise(SIGBUS)?;
    assert!(is_handled.load(Ordering::SeqCst), "the handler of SIGBUS was replaced");
    Ok(())
}

fn describe() -> io::Result<Vec<String>> {
    let text = fs::read_to_string("/proc/thread-self/status")? + &fs::read_to_string("/proc/self/limits")?;
    let names = ["Umask:", "Threads:", "SigBlk:", "SigIgn:", "SigCgt:", "Max "];
    let lines = text.lines().filter(|line| names.iter().any(|name| line.starts_with(name)));
    let mut lines: Vec<_> = lines.map(str::to_owned).collect();
    for descriptor in fs::read_dir("/proc/self/fd")? {
        lines.push(fs::read_link(descriptor?.path())?.display().to_string());
    }
    Ok(lines)
}
