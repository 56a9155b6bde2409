//! Rejects paths at which a new store would hide or take over an existing one.

use std::io;
use std::path::{Path, PathBuf};

use crate::{Error, Result};

/// The working directory may change while the store is open.
pub(crate) fn absolute(path: &Path) -> Result<PathBuf> {
    if path.as_os_str().is_empty() {
        return Err(Error::InvalidArgument { reason: "the path is empty".into() });
    }
    std::path::absolute(path).map_err(|error| Error::io(path.to_owned(), &error))
}

pub(crate) fn check_new(dir: &Path, wal_dir: Option<&Path>) -> Result<()> {
    let member = files::member(dir).symlink_metadata();
    if !member.is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        return Ok(());
    }
    let unusable = |reason| Err(Error::Unusable { path: dir.to_owned(), reason });
    if let Some(parent) = dir.parent().filter(|parent| files::member(parent) == dir)
        && files::database(parent).exists()
    {
        return unusable(format!("it is a part of the store in {}; open that directory", parent.display()));
    }
    // A store creates its directory before its log, so this log is another store's.
    match wal_dir.filter(|wal_dir| state::data_dir::has_wal(dir, Some(wal_dir)) && wal_dir.is_dir()) {
        Some(wal_dir) => unusable(format!(
            "it holds no store, but {} holds the log of one; give each store its own log directory",
            wal_dir.display()
        )),
        None => Ok(()),
    }
}
