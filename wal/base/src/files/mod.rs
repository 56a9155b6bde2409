//! The layout of a data directory, and the marker file that identifies it as Graven's. Both the member and the offline
//! tools use it.

mod contents;
mod descriptors;
mod direct_access;
mod disk;
mod durable;
pub mod force;
mod lock;
mod optional_calls;
mod size_limit;
mod temporary;

use std::io::{self, Read};
use std::path::{Path, PathBuf};

pub use contents::{Contents, Unusable, log_files};
pub use descriptors::{occupy_stdio, open_above_stdio, open_to_read};
pub use direct_access::DirectAccess;
pub use disk::{Disk, OsDisk};
pub use durable::{
    create_dirs_on, create_synced, has_no_sync, private, rename_synced, sync_dir, sync_parent, write_atomic,
    write_atomic_on, write_synced,
};
pub use lock::{
    LockError, create_marker, lock_existing, lock_or_create, outside_locks, raise_marker, set_witness_format,
};
pub use optional_calls::OptionalCall;
pub use size_limit::{LimitedWriter, check_file_size, max_file_bytes};
pub use temporary::TemporaryDir;

/// For messages: replaces a directory's descriptor in `/proc` at the start of `path` by the path of that directory.
pub fn shown(path: &Path) -> String {
    let real = without_descriptor(path);
    let path = real.as_deref().unwrap_or(path);
    // This drops a slash at the end.
    path.components().as_path().display().to_string()
}

fn without_descriptor(path: &Path) -> Option<PathBuf> {
    let descriptor = path.ancestors().find(|dir| dir.parent() == Some(Path::new("/proc/self/fd")))?;
    let directory = descriptor.read_link().ok()?;
    let rest = path.strip_prefix(descriptor).ok()?;
    Some(directory.join(rest))
}

/// The marker's name. A member holds a lock on this file while it runs.
pub const MARKER: &str = "GRAVEN";
/// The format of each directory that this release writes to, unless its member has a witness.
pub const FORMAT: u32 = 6;
/// The newest format that this release reads.
pub const MAX_FORMAT: u32 = 7;
/// The format while the member has a witness.
const WITNESS_FORMAT: u32 = 7;
/// The lock file in a separate or linked log directory, which the marker's lock does not cover.
pub const WAL_LOCK: &str = "LOCK";

/// A file in the log directory of a restored or imported member. It records the revision up to which the database has
/// data that is in no log. Replaying the log into an empty database would not rebuild that member.
pub const RESTORED: &str = "RESTORED";

/// A file in `member/` while a restore or an import writes there. No member starts on such a directory.
pub const UNFINISHED: &str = "UNFINISHED";

const FIRST_LINE: &str = "graven data directory";
const MAX_MARKER_BYTES: u64 = 4096;

/// The offset of the format number in the marker. It is one byte, so that a crash during an upgrade leaves the old or
/// the new number.
pub(crate) const FORMAT_AT: u64 = (FIRST_LINE.len() + "\nformat ".len()) as u64;

const _: () = assert!(MAX_FORMAT < 10, "the format is one digit");

/// The directory with a member's whole state, except for a separate log.
pub fn member(data_dir: &Path) -> PathBuf {
    data_dir.join("member")
}

/// The marker that this release writes.
pub fn marker(data_dir: &Path) -> PathBuf {
    member(data_dir).join(MARKER)
}

/// The markers that exist, in the order in which to lock them. The last one states the format.
///
/// Earlier releases wrote the marker beside `member/`. That one is kept and locked too, so that such a release can open
/// the directory again, but not at the same time.
pub fn markers(data_dir: &Path) -> Vec<PathBuf> {
    let earlier = Some(data_dir.join(MARKER)).filter(|path| path.is_file());
    let current = Some(marker(data_dir)).filter(|path| contents::exists(path));
    earlier.into_iter().chain(current).collect()
}

/// The engine's file.
pub fn database(data_dir: &Path) -> PathBuf {
    data_dir.join("member/db")
}

/// The member's initial peers, used until its database has the membership.
pub fn first_peers(data_dir: &Path) -> PathBuf {
    member(data_dir).join(FIRST_PEERS)
}

/// The name of that file in `member/`.
pub const FIRST_PEERS: &str = "first-peers";

/// The values of `--max-learners` with which the member applied etcd's entries.
pub fn learner_limits(data_dir: &Path) -> PathBuf {
    data_dir.join("member/learner-limits")
}

/// The log's directory, unless `--wal-dir` names another.
pub fn wal(data_dir: &Path) -> PathBuf {
    data_dir.join("member/wal")
}

/// The revision in [`RESTORED`], or `None` if the log has the whole history.
///
/// # Errors
/// If the file can't be read or contains no revision.
pub fn restored(wal_dir: &Path) -> io::Result<Option<i64>> {
    let text = match std::fs::read_to_string(wal_dir.join(RESTORED)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    match text.trim().parse() {
        Ok(revision) => Ok(Some(revision)),
        Err(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "it contains no revision")),
    }
}

/// Whether a database comes from another restore than its log. Replaying that log would give a state that never was.
///
/// Only a restore or an import stores revisions in a database that has applied no entry. `restored` is the log's.
pub fn is_of_another_restore(applied_index: u64, revision: i64, restored: Option<i64>) -> bool {
    applied_index == 0 && revision > restored.unwrap_or(1)
}

/// Whether a member with this format has a witness.
pub fn is_witness_format(format: u32) -> bool {
    matches!(format, 4 | 5 | WITNESS_FORMAT)
}

/// The contents of a new directory's marker.
pub fn new_marker() -> String {
    marker_text(FORMAT)
}

fn marker_text(format: u32) -> String {
    format!("{FIRST_LINE}\nformat {format}\n")
}

/// Why a directory's marker is rejected.
#[derive(Debug, thiserror::Error)]
pub enum MarkerError {
    /// Reading it failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// It is corrupt.
    #[error("{0}")]
    Damaged(&'static str),
    /// A newer Graven wrote it.
    #[error("the directory has format {0}; this release reads up to {MAX_FORMAT}")]
    Newer(u32),
}

/// Reads a marker, and checks that this release supports the directory's format.
///
/// # Errors
/// If the marker is unreadable, corrupt or too new.
pub fn check_marker(marker: impl Read) -> Result<(), MarkerError> {
    read_format(marker).map(drop)
}

/// Like [`check_marker`], and returns the format.
pub fn read_format(marker: impl Read) -> Result<u32, MarkerError> {
    let mut text = Vec::new();
    marker.take(MAX_MARKER_BYTES).read_to_end(&mut text)?;
    let text = String::from_utf8(text).map_err(|_| MarkerError::Damaged("not text"))?;
    let mut lines = text.lines();
    if lines.next() != Some(FIRST_LINE) {
        return Err(MarkerError::Damaged("the first line is not \"graven data directory\""));
    }
    let format = lines.next().and_then(|line| line.strip_prefix("format "));
    match format.and_then(|number| number.parse::<u32>().ok()) {
        None | Some(0) => Err(MarkerError::Damaged("the second line is not \"format N\"")),
        Some(found) if found > MAX_FORMAT => Err(MarkerError::Newer(found)),
        Some(found) => Ok(found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_a_new_marker_and_reports_invalid_ones() {
        assert!(check_marker(new_marker().as_bytes()).is_ok());
        assert!(check_marker(&b"graven data directory\r\nformat 1\r\n"[..]).is_ok(), "an editor saved it");
        for (text, expected) in [
            (&b"\xff\xfe"[..], "not text"),
            (b"", "the first line"),
            (b"graven data directory\n", "the second line"),
            (b"graven data directory\nformat 0\n", "the second line"),
            (b"graven data directory\nformat 8\n", "has format 8"),
        ] {
            let message = check_marker(text).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
