//! What lies where in a data directory, and the file that marks one as Graven's: for the member that runs on it, and for
//! programs that look at it while none does.

mod durable;

use std::io::{self, Read};
use std::path::{Path, PathBuf};

pub use durable::{rename_synced, sync_dir, sync_parent, write_atomic, write_synced};

/// The marker's name. A member holds a lock on this file while it runs.
pub const MARKER: &str = "GRAVEN";
/// The newest format of the directory that can be read, and the one that is written.
pub const FORMAT: u32 = 2;
/// In a log directory of its own, which the marker's lock does not cover: the file that is locked there.
pub const WAL_LOCK: &str = "LOCK";

/// In the log's directory of a member that was restored or imported: up to which revision its database has what is in no
/// log. Without that database, what the log would make of an empty one is not the member.
pub const RESTORED: &str = "RESTORED";

const FIRST_LINE: &str = "graven data directory";
const LONGEST_MARKER: u64 = 4096;

/// Where the marker has its format: one byte, so that a crash while it is raised leaves the old number or the new one.
pub const FORMAT_AT: u64 = (FIRST_LINE.len() + "\nformat ".len()) as u64;

const _: () = assert!(FORMAT < 10, "one byte holds it");

/// The engine's file.
pub fn database(data_dir: &Path) -> PathBuf {
    data_dir.join("member/db")
}

/// What a member knows of its cluster until its database does.
pub fn first_peers(data_dir: &Path) -> PathBuf {
    data_dir.join("member/first-peers")
}

/// The log's directory, unless `--wal-dir` names another.
pub fn wal(data_dir: &Path) -> PathBuf {
    data_dir.join("member/wal")
}

/// What [`RESTORED`] says; `None` where the log has all from its beginning.
///
/// # Errors
/// It can't be read, or does not say a revision.
pub fn restored(wal_dir: &Path) -> io::Result<Option<i64>> {
    match std::fs::read_to_string(wal_dir.join(RESTORED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => match text?.trim().parse() {
            Ok(revision) => Ok(Some(revision)),
            Err(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "it does not say a revision")),
        },
    }
}

/// What stands in the marker of a new directory.
pub fn new_marker() -> String {
    format!("{FIRST_LINE}\nformat {FORMAT}\n")
}

/// Why a directory can't be used by what its marker says.
#[derive(Debug, thiserror::Error)]
pub enum MarkerError {
    /// The operating system refused to read it.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Nobody wrote it so.
    #[error("{0}")]
    Damaged(&'static str),
    /// A newer Graven wrote it.
    #[error("the directory has format {0}; this release reads up to {FORMAT}")]
    Newer(u32),
}

/// Reads a marker from its beginning and makes sure that this release understands the directory.
///
/// # Errors
/// [`MarkerError`] says why it does not.
pub fn check_marker(marker: impl Read) -> Result<(), MarkerError> {
    let mut text = Vec::new();
    marker.take(LONGEST_MARKER).read_to_end(&mut text)?;
    let text = String::from_utf8(text).map_err(|_| MarkerError::Damaged("not text"))?;
    let mut lines = text.lines();
    if lines.next() != Some(FIRST_LINE) {
        return Err(MarkerError::Damaged("the first line is not \"graven data directory\""));
    }
    let format = lines.next().and_then(|line| line.strip_prefix("format "));
    match format.and_then(|number| number.parse::<u32>().ok()) {
        None | Some(0) => Err(MarkerError::Damaged("the second line is not \"format N\"")),
        Some(found) if found > FORMAT => Err(MarkerError::Newer(found)),
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_marker_is_understood_and_others_are_told_apart() {
        assert!(check_marker(new_marker().as_bytes()).is_ok());
        assert!(check_marker(&b"graven data directory\r\nformat 1\r\n"[..]).is_ok(), "an editor saved it");
        for (text, says) in [
            (&b"\xff\xfe"[..], "not text"),
            (b"", "the first line"),
            (b"graven data directory\n", "the second line"),
            (b"graven data directory\nformat 0\n", "the second line"),
            (b"graven data directory\nformat 3\n", "has format 3"),
        ] {
            let said = check_marker(text).unwrap_err().to_string();
            assert!(said.contains(says), "{said}");
        }
    }
}
