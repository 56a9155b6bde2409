//! The reaper: a helper process that kills the servers if `graven-bench` is killed.
//!
//! The servers run in their own process groups, so a signal that stops `graven-bench` does not reach them. The reaper
//! is the same binary, also in its own group. It reads the server groups from a pipe. The pipe closes when the parent
//! exits for any reason, and the reaper then kills the remaining groups.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::error::{Error, Result};

/// The hidden subcommand that runs the reaper.
pub(crate) const REAPER_COMMAND: &str = "compare-heir";

/// A handle to the reaper process, which exits when the handle is dropped.
pub(crate) struct Reaper {
    child: Child,
    /// `None` after it is closed.
    pipe: Option<ChildStdin>,
}

impl Reaper {
    pub(crate) fn start() -> Result<Reaper> {
        let failed = |error: io::Error| Error::Wrong(format!("cannot start the reaper process: {error}"));
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        command
            .arg(REAPER_COMMAND)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let mut child = command.spawn().map_err(failed)?;
        let pipe = child.stdin.take();
        Ok(Reaper { child, pipe })
    }

    pub(super) fn add(&self, group: Pid) {
        self.notify('+', group);
    }

    pub(super) fn remove(&self, group: Pid) {
        self.notify('-', group);
    }

    fn notify(&self, what: char, group: Pid) {
        // Errors are ignored, because the measurement works without a reaper.
        if let Some(mut pipe) = self.pipe.as_ref() {
            let _ = pipe.write_all(format!("{what}{}\n", group.as_raw_pid()).as_bytes());
        }
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        self.pipe = None;
        let _ = self.child.wait();
    }
}

pub(crate) fn run_reaper() {
    for group in groups(io::stdin().lock()) {
        // The group may have just exited.
        let _ = kill_process_group(group, Signal::KILL);
    }
}

/// Reads the pipe to its end and returns the groups that are still registered.
fn groups(pipe: impl BufRead) -> Vec<Pid> {
    let mut left = BTreeSet::new();
    for line in pipe.lines().map_while(std::result::Result::ok) {
        let (what, number) = line.split_at_checked(1).unwrap_or_default();
        // Killing group 1 would signal every process.
        let Some(number) = number.parse::<i32>().ok().filter(|number| *number > 1) else { continue };
        match what {
            "+" => left.insert(number),
            _ => left.remove(&number),
        };
    }
    left.into_iter().filter_map(Pid::from_raw).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_removed_groups_and_group_1() {
        let left =
            |pipe: &str| -> Vec<i32> { groups(pipe.as_bytes()).into_iter().map(Pid::as_raw_pid).collect() };
        assert_eq!(left("+70\n+80\n-70\n+90\n"), [80, 90]);
        assert_eq!(left("+1\n+0\n+-5\n+x\n\n-9\n"), [0; 0]);
    }
}
