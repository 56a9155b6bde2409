//! Access to `/sys`, `/proc` and the installed tools below a replaceable root, and the devices in `/sys`.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, io, thread};

use rustix::fs::{major, minor};

/// The directory that contains `sys` and `proc`. It is `/` except in tests.
#[derive(Clone, Debug)]
pub struct Root(pub PathBuf);

impl Root {
    /// The root of this machine.
    pub fn real() -> Root {
        Root(PathBuf::from("/"))
    }

    /// The path of `path` below the root.
    pub fn path(&self, path: &str) -> PathBuf {
        self.0.join(path.trim_start_matches('/'))
    }

    /// Reads a file below the root with [`read_trimmed`].
    pub fn read(&self, path: &str) -> Option<String> {
        read_trimmed(&self.path(path))
    }
}

/// Reads a file and trims white space. `None` if it is missing, unreadable or empty.
pub fn read_trimmed(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let text = text.trim();
    (!text.is_empty()).then(|| text.to_owned())
}

/// The canonical path and the device of a directory.
#[derive(Clone, Debug)]
pub struct DirLocation {
    /// The path with all symlinks resolved.
    pub path: PathBuf,
    /// The major and minor number of the device.
    pub device: (u32, u32),
}

impl DirLocation {
    /// Inspects `dir`.
    pub fn of(dir: &Path) -> DirLocation {
        let device = fs::metadata(dir).map_or(0, |found| found.dev());
        // A link such as `/proc/PID/root` leads to another place than its text says.
        let is_same = |path: &PathBuf| fs::metadata(path).is_ok_and(|found| found.dev() == device);
        let path = dir.canonicalize().ok().filter(is_same).unwrap_or_else(|| dir.to_owned());
        DirLocation { path, device: (major(device), minor(device)) }
    }
}

/// The sorted entries of a directory in `/sys`, with links resolved.
pub(crate) fn entries(dir: &Path) -> Vec<PathBuf> {
    let found = fs::read_dir(dir).into_iter().flatten();
    let mut paths: Vec<_> = found.filter_map(|entry| entry.ok()?.path().canonicalize().ok()).collect();
    paths.sort();
    paths
}

/// The `/sys` path of a device in `/dev`.
pub(crate) fn named_device(root: &Path, node: &str) -> Option<PathBuf> {
    let name = node.strip_prefix("/dev/")?;
    // A device mapper name is a symlink in /dev, and its target is the kernel's name.
    let link = fs::read_link(root.join(format!("dev/{name}"))).ok();
    let kernel = link.as_ref().and_then(|link| link.file_name()?.to_str()).unwrap_or(name).replace('/', "!");
    let devices = root.join("sys/class/block");
    devices.join(kernel).canonicalize().ok().or_else(|| {
        // A container has no such symlink.
        let volume = name.strip_prefix("mapper/")?;
        entries(&devices)
            .into_iter()
            .find(|device| read_trimmed(&device.join("dm/name")).as_deref() == Some(volume))
    })
}

const TOOL_DIRECTORIES: [&str; 6] = ["usr/local/sbin", "usr/local/bin", "usr/sbin", "usr/bin", "sbin", "bin"];
const TOOL_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks an installed tool about a device, where `/sys` does not have the answer.
///
/// The standard output, whatever the exit code. `None` if the tool is missing or times out. `root` is `/` except in
/// tests.
pub(crate) fn tool_output(root: &Path, tool: &str, flags: &[&str], device: &Path) -> Option<String> {
    let program = TOOL_DIRECTORIES.iter().map(|dir| root.join(dir).join(tool)).find(|path| path.exists())?;
    let mut command = Command::new(program);
    command.args(flags).arg(device).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().ok()?;
    let stdout = child.stdout.take().expect("stdout is piped");
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(io::read_to_string(stdout)));
    let text = receiver.recv_timeout(TOOL_TIMEOUT);
    let _ = child.kill();
    // A process that waits for a device ends only when the device responds.
    thread::spawn(move || child.wait());
    text.ok()?.ok()
}
