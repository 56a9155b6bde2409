//! Gives the files and directories of a store the mode of [`Options::file_mode`](crate::Options::file_mode).
//!
//! They are created private, and changed once the store is open. The member sets the mode of the files that it creates
//! later.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use base::files;
use state::data_dir::ID_FILE;

use crate::member::Settings;
use crate::{Error, Result};

const PERMISSION_BITS: u32 = 0o777;
const ALL_READ: u32 = 0o444;

/// What to change after a store is opened for writing or restored.
pub(crate) struct FileModes {
    /// Whether the program has named the mode. Otherwise it is the store's, and the process may not own the files.
    is_named: bool,
    member_dir: PathBuf,
    log_dir: PathBuf,
    /// `member/` and its log, and all others that did not exist. The program's own directories keep their modes.
    directories: Vec<PathBuf>,
}

impl FileModes {
    /// Call it before any directory is created.
    pub(crate) fn plan(dir: &Path, options: &Settings) -> FileModes {
        let member_dir = files::member(dir);
        let log_dir = options.wal_dir.clone().unwrap_or_else(|| files::wal(dir));

        let mut directories = Vec::new();
        for dir in [&member_dir, &log_dir] {
            let missing = dir.ancestors().take_while(|dir| !dir.exists());
            directories.extend(missing.map(Path::to_owned));
        }
        directories.push(member_dir.clone());
        if log_dir.starts_with(&member_dir) {
            directories.push(log_dir.clone());
        }
        FileModes { is_named: options.file_mode.is_some(), member_dir, log_dir, directories }
    }

    /// `mode` is that of the open store.
    pub(crate) fn apply(&self, mode: Option<u32>) -> Result<()> {
        let applied = mode.map_or(Ok(()), |mode| self.set_all(mode));
        if self.is_named { applied } else { Ok(()) }
    }

    fn set_all(&self, mode: u32) -> Result<()> {
        let FileModes { member_dir, log_dir, directories, .. } = self;
        set_file_modes(member_dir, mode, |_| true)?;

        // The log's directory may have files of others.
        let log_files = files::log_files(log_dir);
        set_file_modes(log_dir, mode, |entry| {
            let name = entry.file_name();
            log_files.contains(&entry.path()) || name == files::WAL_LOCK || name == ID_FILE
        })?;

        // Those who may read the files may search the directories. A search bit is two below its read bit.
        let search_bits = (mode & ALL_READ) >> 2;
        for dir in directories {
            set_mode(dir, mode | search_bits)?;
        }
        Ok(())
    }
}

/// Sets the mode of the store's own regular files in `dir`.
fn set_file_modes(dir: &Path, mode: u32, is_own: impl Fn(&fs::DirEntry) -> bool) -> Result<()> {
    let entries = fs::read_dir(dir).map_err(|error| Error::io(dir, &error))?;
    for entry in entries.flatten() {
        if is_own(&entry) && entry.file_type().is_ok_and(|found| found.is_file()) {
            set_mode(&entry.path(), mode)?;
        }
    }
    Ok(())
}

fn change_permission_bits(path: &Path, mode: u32) -> io::Result<()> {
    let old = fs::metadata(path)?.permissions().mode();
    if old & PERMISSION_BITS == mode {
        return Ok(());
    }
    let other_bits = old & !PERMISSION_BITS;
    fs::set_permissions(path, Permissions::from_mode(other_bits | mode))
}

fn set_mode(path: &Path, mode: u32) -> Result<()> {
    match change_permission_bits(path, mode) {
        // The log renames its files in the background, and sets their modes when it opens them.
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            let reason =
                format!("cannot set the mode {mode:#o}: {error}; change the owner, or omit the file mode");
            Err(Error::Io { path: path.to_owned(), kind: error.kind(), reason })
        }
        _ => Ok(()),
    }
}
