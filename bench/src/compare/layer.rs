//! A disk with a chosen sync latency: a mount of `graven-layer`, which runs as a child process.
//!
//! The layer unmounts on SIGTERM, which it also gets when its parent dies. If the layer dies instead, dropping the
//! handle removes its mount.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, kill_process};

use crate::error::{Error, Result};
use crate::measure::machine::Counters;
use crate::measure::{PanicCleanup, Stop};

/// The file in the root of a mount that takes settings and shows counters.
const CONTROL_FILE: &str = ".layer";
/// How long the layer may take to mount, and to exit.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A mounted layer. It is unmounted when dropped.
pub(super) struct Layer {
    child: Child,
    path: PathBuf,
    /// Unmounts after a panic.
    _cleanup: PanicCleanup,
}

impl Layer {
    /// Creates the mount point `path` and a backing directory next to it, and mounts. Syncs do not reach the disk below,
    /// so they take only `sync_latency` and the layer's own time.
    pub(super) fn mount(program: &Path, path: PathBuf, sync_latency: Duration, stop: &Stop) -> Result<Layer> {
        let rejected = |what: String| Error::Usage(format!("--layer {}: {what}", program.display()));
        let backing = path.with_extension("backing");
        for dir in [&path, &backing] {
            fs::create_dir(dir).map_err(Error::io("create", dir))?;
        }
        // With its own group, the layer does not get the terminal's Ctrl-C and outlives the servers.
        let child = Command::new(program)
            .arg("mount")
            .args([&backing, &path])
            .args(["--backing-sync", "no", "--sync-latency", &duration_text(sync_latency)])
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| {
                rejected(format!("cannot be started: {error}; build it with cargo build -p graven-layer"))
            })?;
        let mount_point = path.clone();
        let mut layer = Layer { child, path, _cleanup: PanicCleanup::new(move || detach(&mount_point)) };
        let begun = Instant::now();
        while !layer.path.join(CONTROL_FILE).exists() {
            if let Ok(Some(status)) = layer.child.try_wait() {
                return Err(rejected(format!(
                    "exited before it mounted the disk ({status}): {}",
                    layer.last_error()
                )));
            }
            if begun.elapsed() > TIMEOUT {
                return Err(rejected(format!("did not mount the disk within {} s", TIMEOUT.as_secs())));
            }
            stop.sleep(POLL_INTERVAL)?;
        }
        Ok(layer)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn set_sync_latency(&self, latency: Duration) -> Result<()> {
        self.set(&format!("sync-latency {}\n", duration_text(latency)))
    }

    pub(super) fn set_byte_rate(&self, bytes_per_second: u64) -> Result<()> {
        self.set(&format!("byte-rate {}KiB/s\n", bytes_per_second >> 10))
    }

    /// The bytes that have reached the device since the mount.
    pub(super) fn written_bytes(&self) -> Option<u64> {
        let status = fs::read_to_string(self.path.join(CONTROL_FILE)).ok()?;
        status.lines().find_map(|line| line.strip_prefix("# bytes ")?.parse().ok())
    }

    fn set(&self, line: &str) -> Result<()> {
        let control = self.path.join(CONTROL_FILE);
        let file = fs::OpenOptions::new().write(true).open(&control);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.map_err(Error::io("write", &control))
    }

    /// The operations since the mount. Syncs and durable writes both count as flushes.
    pub(super) fn counters(&self) -> Option<Counters> {
        let status = fs::read_to_string(self.path.join(CONTROL_FILE)).ok()?;
        let count = |prefix| status.lines().find_map(|line| line.strip_prefix(prefix)?.parse::<u64>().ok());
        Some(Counters {
            writes: count("# writes ")?,
            flushes: count("# syncs ")? + count("# durable-writes ")?,
        })
    }

    /// The last line of stderr, after the layer has exited.
    fn last_error(&mut self) -> String {
        let mut text = String::new();
        if let Some(mut stderr) = self.child.stderr.take() {
            let _ = stderr.read_to_string(&mut text);
        }
        text.lines().last().unwrap_or("no message").to_owned()
    }

    fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for Layer {
    fn drop(&mut self) {
        if self.is_running() {
            let _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
        }
        let begun = Instant::now();
        while self.is_running() && begun.elapsed() < TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
        detach(&self.path);
    }
}

fn detach(path: &Path) {
    // This fails if the layer has already unmounted.
    let _ = unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
}

fn duration_text(duration: Duration) -> String {
    format!("{}ns", duration.as_nanos())
}
