//! The guards of every command that writes: of the directory beforehand, and of the free space also during the run.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::{fs, io};

use base::files;
use rustix::fs::Access;

use super::free_space::{Reserve, SpaceGuard, SpaceNeed};
use super::storage::Storage;
use super::work_dir::usage;
use crate::error::Result;

/// Checks that `dir` is a writable directory, and not stored in memory at any layer unless `allow_tmpfs` is set.
pub fn check_dir(dir: &Path, allow_tmpfs: bool) -> Result<()> {
    let found = fs::metadata(dir).map_err(|error| {
        usage(dir, &format!("cannot be used: {error}: give an existing directory on the disk to measure"))
    })?;
    if found.file_type().is_block_device() {
        let what = "is a block device, and writing to it would destroy its data: mount its file system, and give a \
             directory there";
        return Err(usage(dir, what));
    }
    if !found.is_dir() {
        return Err(usage(dir, "is not a directory: give one on the disk to measure"));
    }
    // `access` honors root's privileges, and fails on a read-only mount even for root.
    rustix::fs::access(dir, Access::WRITE_OK | Access::EXEC_OK).map_err(|error| {
        let error = io::Error::from(error);
        usage(dir, &format!("cannot be written to: {error}: give a writable directory"))
    })?;
    let storage = Storage::of(dir);
    match storage.memory {
        Some(memory) if !allow_tmpfs => {
            let layers =
                if memory.ends_with(&storage.text) { String::new() } else { format!(" ({})", storage.text) };
            let what = format!(
                "is on {memory}, which is in memory{layers}: give a directory on a disk, or --allow-tmpfs"
            );
            Err(usage(dir, &what))
        }
        _ => Ok(()),
    }
}

/// Rejects a path inside a member's data directory, because other tools count, copy or replace the files there.
pub fn check_no_member(dir: &Path) -> Result<()> {
    let whole = fs::canonicalize(dir).map_err(|error| usage(dir, &format!("cannot be used: {error}")))?;
    // Graven's marker file, or the WAL directory that etcd has too.
    let is_data_dir = |dir: &&Path| !files::markers(dir).is_empty() || files::wal(dir).is_dir();
    match whole.ancestors().find(is_data_dir) {
        Some(data) => {
            let beside = data.parent().unwrap_or(data).display();
            let what = format!(
                "is in the data directory of a member, {}: give a directory outside it, for example in {beside}",
                data.display()
            );
            Err(usage(dir, &what))
        }
        None => Ok(()),
    }
}

/// Checks that `at_once` bytes plus a reserve are free, also below a sparse image. `remedy` is appended to the error.
pub fn check_space(dir: &Path, at_once: u64, remedy: &str) -> Result<()> {
    SpaceGuard::new(dir, Reserve::Small).check(SpaceNeed::overwrites(at_once, at_once), remedy)
}

/// Like [`check_space`], for files that are created and removed during the run. `written` is their total.
pub fn check_space_for_new_files(dir: &Path, at_once: u64, written: u64, remedy: &str) -> Result<()> {
    SpaceGuard::new(dir, Reserve::Small).check(SpaceNeed::new_files(at_once, written), remedy)
}
