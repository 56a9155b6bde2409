//! A memory limit that needs no privileges: the member reads it as its cgroup's, and the trial checks its peak.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

/// Writes a script into `dir` that runs `program` in a mount namespace whose only cgroup has this limit.
pub(super) fn limited_program(dir: &Path, program: &Path, bytes: u64) -> anyhow::Result<PathBuf> {
    let script = dir.join("limited");
    std::os::unix::fs::symlink(fs::canonicalize(program)?, dir.join("limited.program"))?;
    let text = format!(
        r#"#!/bin/sh
exec unshare --mount sh -ec 'mount -t tmpfs tmpfs /sys/fs/cgroup; mkdir /sys/fs/cgroup/memory
echo {bytes} | tee /sys/fs/cgroup/memory.max >/sys/fs/cgroup/memory/memory.limit_in_bytes
exec "$@"' sh "$0.program" "$@"
"#
    );
    fs::write(&script, text)?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    Ok(script)
}

/// The memory of a process that the kernel cannot reclaim without swap.
pub(crate) fn anonymous_bytes(pid: u32) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let field = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("no RssAnon")?;
    Ok(field.trim_end_matches("kB").trim().parse::<u64>()? << 10)
}

/// The highest anonymous memory of a process, which a thread samples until this is dropped.
#[derive(Default)]
pub(super) struct Peak {
    pid: AtomicU32,
    bytes: AtomicU64,
}

impl Peak {
    pub(super) fn start() -> Arc<Self> {
        let peak = Arc::new(Self::default());
        let weak = Arc::downgrade(&peak);
        std::thread::spawn(move || {
            while let Some(peak) = Weak::upgrade(&weak) {
                let bytes = anonymous_bytes(peak.pid.load(Ordering::Relaxed)).unwrap_or(0);
                peak.bytes.fetch_max(bytes, Ordering::Relaxed);
                std::thread::sleep(SAMPLE_INTERVAL);
            }
        });
        peak
    }

    pub(super) fn follow(&self, pid: u32) {
        self.pid.store(pid, Ordering::Relaxed);
    }

    /// The peak since the last call.
    pub(super) fn take(&self) -> u64 {
        self.bytes.swap(0, Ordering::Relaxed)
    }
}
