//! The copies of a member's data that no erasure reaches. Each may be the last one of something, so only an operator
//! deletes it.

use std::fs;
use std::path::{Path, PathBuf};

use base::files;

use super::DataDir;

/// What `--auto-join`, a conversion, a self-repair and an interrupted conversion leave. A name may have an extension.
const OLD_COPY_NAMES: [&str; 4] = ["set-aside", "replaced", "damaged", "converting"];

impl DataDir {
    /// See [`old_copies`]. The paths are absolute.
    pub fn old_copies(&self) -> Vec<PathBuf> {
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        old_copies(&absolute(&self.path), &absolute(self.wal_dir()))
    }
}

/// The old copies in a data directory and in `log`, the directory of its log.
pub fn old_copies(data_dir: &Path, log: &Path) -> Vec<PathBuf> {
    let (member, default_log) = (files::member(data_dir), files::wal(data_dir));
    let is_default = log.canonicalize().ok() == default_log.canonicalize().ok();
    let dirs = [data_dir, &member, if is_default { &default_log } else { log }].map(fs::read_dir);
    let entries = dirs.into_iter().flatten().flatten().flatten().map(|entry| entry.path());
    let is_copy = |path: &PathBuf| {
        let is_empty = || fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
        path.file_stem().is_some_and(|stem| OLD_COPY_NAMES.iter().any(|name| stem == *name)) && !is_empty()
    };
    let mut copies: Vec<_> = entries.filter(is_copy).collect();
    // The log was copied to another disk.
    if !is_default && !files::log_files(&default_log).is_empty() {
        copies.push(default_log);
    }
    copies.sort();
    copies.dedup();
    copies
}
