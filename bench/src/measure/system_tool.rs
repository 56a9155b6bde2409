//! Asks an installed tool about a device, where `/sys` does not have the answer.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{io, thread};

const DIRECTORIES: [&str; 6] = ["usr/local/sbin", "usr/local/bin", "usr/sbin", "usr/bin", "sbin", "bin"];
const TIMEOUT: Duration = Duration::from_secs(5);

/// The standard output, whatever the exit code. `None` if the tool is missing or times out. `root` is `/` except in
/// tests.
pub(crate) fn output(root: &Path, tool: &str, flags: &[&str], device: &Path) -> Option<String> {
    let program = DIRECTORIES.iter().map(|dir| root.join(dir).join(tool)).find(|path| path.exists())?;
    let mut command = Command::new(program);
    command.args(flags).arg(device).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().ok()?;
    let stdout = child.stdout.take().expect("stdout is piped");
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(io::read_to_string(stdout)));
    let text = receiver.recv_timeout(TIMEOUT);
    let _ = child.kill();
    // A process that waits for a device ends only when the device responds.
    thread::spawn(move || child.wait());
    text.ok()?.ok()
}
