//! Gives the files and directories of a store the mode of [`Options::file_mode`](crate::Options::file_mode).
//!
//! They are created private, and changed once the store is open. The member sets the mode of the files that it creates
//! later.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use state::local::{self, OpenMode};

use crate::{Error, Result};

const PERMISSION_BITS: u32 = 0o777;

pub(crate) fn check(mode: u32) -> Result<()> {
    if mode & 0o600 == 0o600 && mode & !0o666 == 0 {
        return Ok(());
    }
    let reason = format!(
        "the file mode must let the owner read and write, and have no other bits than 0o666, such as 0o640; not {mode:#o}"
    );
    Err(Error::InvalidArgument { reason })
}

/// What to change after a store is opened or restored.
#[derive(Default)]
pub(crate) struct FileModes {
    mode: u32,
    /// Their files are the store's.
    with_files: Vec<PathBuf>,
    /// `member/` and its log, and all others that did not exist. The program's own directories keep their modes.
    directories: Vec<PathBuf>,
}

impl FileModes {
    /// Call it before any directory is created.
    pub(crate) fn plan(dir: &Path, options: &local::Options) -> FileModes {
        let Some(mode) = options.file_mode.filter(|_| options.mode != OpenMode::ReadOnly) else {
            return FileModes::default();
        };
        let with_files = vec![files::member(dir), options.wal_dir.clone().unwrap_or_else(|| files::wal(dir))];
        let new = with_files.iter().flat_map(|dir| dir.ancestors().take_while(|dir| !dir.exists()));
        let own = with_files.iter().filter(|own| own.starts_with(&with_files[0])).map(PathBuf::as_path);
        let directories = new.chain(own).map(Path::to_owned).collect();
        FileModes { mode, with_files, directories }
    }

    pub(crate) fn apply(&self) -> Result<()> {
        for (dir, is_member) in self.with_files.iter().zip([true, false]) {
            // The log's directory may have files of others.
            let log_files = files::log_files(dir);
            let is_own = |entry: &fs::DirEntry| {
                is_member
                    || log_files.contains(&entry.path())
                    || [files::WAL_LOCK, crate::directories::ID_FILE]
                        .iter()
                        .any(|name| entry.file_name() == *name)
            };
            let entries = fs::read_dir(dir).map_err(|error| Error::io(dir.clone(), &error))?;
            for entry in entries.flatten().filter(is_own) {
                if entry.file_type().is_ok_and(|found| found.is_file()) {
                    set_mode(&entry.path(), self.mode)?;
                }
            }
        }
        let searchable = self.mode | (self.mode & 0o444) >> 2;
        self.directories.iter().try_for_each(|dir| set_mode(dir, searchable))
    }
}

fn set_mode(path: &Path, mode: u32) -> Result<()> {
    let set = fs::metadata(path).and_then(|found| match found.permissions().mode() {
        old if old & PERMISSION_BITS == mode => Ok(()),
        old => fs::set_permissions(path, Permissions::from_mode(old & !PERMISSION_BITS | mode)),
    });
    match set {
        // The log renames its files in the background, and sets their modes when it opens them.
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            let reason =
                format!("cannot set the mode {mode:#o}: {error}; change the owner, or omit the file mode");
            Err(Error::Io { path: path.to_owned(), kind: error.kind(), reason })
        }
        _ => Ok(()),
    }
}
