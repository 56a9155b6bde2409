//! No member outlives its test, not even one that is killed.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// A shell that leads a new process group, and kills that group when our end of its input closes.
#[derive(Debug)]
pub struct Reaper(Child);

impl Reaper {
    /// With nobody in its group yet.
    pub fn start() -> io::Result<Self> {
        let mut shell = Command::new("sh");
        shell.args(["-c", "trap '' HUP; read -r _; kill -s KILL -- -$$"]).process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Self)
    }

    /// Starts a process in the group.
    pub fn adopt<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        command.process_group(self.0.id().cast_signed())
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        // Waiting closes its input first.
        _ = self.0.wait();
    }
}
