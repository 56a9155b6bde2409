//! Kills the members of a test even if the test process is killed.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use harness::test_support::TestCommand;

/// A shell that leads a new process group, and kills that group when its stdin closes.
#[derive(Debug)]
pub struct Reaper(Child);

impl Reaper {
    /// Starts the shell.
    pub fn start() -> io::Result<Self> {
        let mut shell = Command::for_test("sh");
        shell.args(["-c", "trap '' HUP; read -r _; kill -s KILL -- -$$"]).process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Self)
    }

    /// Makes `command` start in the process group.
    pub fn adopt<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        command.process_group(self.0.id().cast_signed())
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        // `wait` closes the shell's stdin first.
        _ = self.0.wait();
    }
}
