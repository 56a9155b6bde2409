//! The conditions under which the harness runs a member, so that the speed of the machine does not decide a test.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

/// Enough for the members of six tests at once.
const MIN_FREE_BYTES: u64 = 1 << 30;

/// A member fills each segment with zeros first, which for the default of 64 MiB takes most of its start.
pub(crate) const SEGMENT_BYTES: u64 = 8 << 20;

/// A leader transfers leadership after a write that took five times this long.
const STALL_WARNING: &str = "30s";

/// The timers of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Timers {
    /// A busy machine causes no election, request timeout or leader transfer. The minimum TTL of a lease is one and a
    /// half election timeouts.
    #[default]
    Long,
    /// The defaults of the product.
    Real,
}

/// Where a member keeps its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Storage {
    /// In a [`memory_dir`], with small log segments.
    #[default]
    Memory,
    /// In the system's temporary directory, with the default segments.
    Disk,
}

impl Timers {
    /// Sets the timers that the flags and variables of `command` do not set. Call it after adding those.
    pub fn apply(self, command: &mut Command, long_election: Duration) {
        if self == Timers::Long {
            set_default(command, "election-timeout", &long_election.as_millis().to_string());
            set_default(command, "disk-stall-warning", STALL_WARNING);
        }
    }
}

impl Storage {
    /// The directory in which to create a member's directory.
    pub fn parent_dir(self) -> PathBuf {
        let memory = Path::new("/dev/shm");
        let has_space =
            rustix::fs::statvfs(memory).is_ok_and(|fs| fs.f_bavail * fs.f_frsize >= MIN_FREE_BYTES);
        let is_usable = has_space && rustix::fs::access(memory, rustix::fs::Access::WRITE_OK).is_ok();
        if self == Storage::Memory && is_usable { memory.to_owned() } else { std::env::temp_dir() }
    }

    /// Sets the length of segments, unless `command` sets it or the size of requests, which a segment must hold.
    pub fn apply(self, command: &mut Command) {
        if self == Storage::Memory && !is_set(command, "max-request-bytes") {
            set_default(command, "wal-segment-bytes", &SEGMENT_BYTES.to_string());
        }
    }
}

/// A temporary directory for files whose durability is not under test. It is in memory if `/dev/shm` has 1 GiB free.
///
/// # Panics
/// If no directory can be created.
pub fn memory_dir() -> TempDir {
    tempfile::tempdir_in(Storage::Memory.parent_dir()).expect("a temporary directory")
}

/// Uses the flag's variable, because etcd rejects an unknown flag but only logs an unknown variable.
fn set_default(command: &mut Command, flag: &str, value: &str) {
    if !is_set(command, flag) {
        command.env(variable(flag), value);
    }
}

fn is_set(command: &Command, flag: &str) -> bool {
    let mut names =
        command.get_args().filter_map(|word| word.to_str()?.strip_prefix("--")?.split('=').next());
    names.any(|name| name == flag) || command.get_envs().any(|(name, _)| *name == *variable(flag))
}

fn variable(flag: &str) -> String {
    format!("ETCD_{}", flag.to_uppercase().replace('-', "_"))
}
