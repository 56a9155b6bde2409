//! Rejects paths at which a store would hide another one, or take over its log.

use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use base::files;
use state::data_dir::ID_FILE;
use wal::Unavailable;

use crate::{Error, Result};

/// The working directory may change while the store is open.
pub(crate) fn absolute(path: &Path) -> Result<PathBuf> {
    if path.as_os_str().is_empty() {
        return Err(Error::InvalidArgument { reason: "the path is empty".into() });
    }
    std::path::absolute(path).map_err(|error| Error::io(path, &error))
}

/// Rejects a directory without a store if a new store there would lie within another, or take over its log.
pub(crate) fn check_new(dir: &Path, wal_dir: Option<&Path>) -> Result<()> {
    let unusable = |reason| Err(Error::Unusable { path: dir.to_owned(), reason });
    if dir.exists() && !dir.is_dir() {
        return unusable("it is not a directory".into());
    }
    let member = files::member(dir);
    let is_new = || member.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    if !is_new() {
        return Ok(());
    }

    if let Some(parent) = dir.parent()
        && files::member(parent) == dir
        && files::database(parent).exists()
    {
        return unusable(format!("it is a part of the store in {}; open that directory", parent.display()));
    }
    // A store creates its directory before its log, so this log is another store's. Another process may
    // have created both meanwhile.
    if let Some(wal_dir) = wal_dir
        && state::data_dir::has_wal(dir, Some(wal_dir))
        && wal_dir.is_dir()
        && is_new()
    {
        // `has_wal` is also true if the directory cannot be listed.
        fs::read_dir(wal_dir).map_err(|error| Error::io(wal_dir, &error))?;
        return unusable(format!(
            "it holds no store, but {} holds the log of one; give each store its own log directory",
            wal_dir.display()
        ));
    }
    Ok(())
}

/// Rejects a log directory that belongs to another store. The logs of all stores have the same member id, so replaying
/// the wrong one would mix their data.
pub(crate) fn check_log_owner(dir: &Path, wal_dir: &Path) -> Result<()> {
    let unusable = |reason| Err(Error::Unusable { path: dir.to_owned(), reason });
    // A log in the default place, `member/wal`, has no id, but its path shows its store.
    if let Ok(log) = wal_dir.canonicalize()
        && let Some(owner) = log.ancestors().nth(2)
        && files::wal(owner) == log
        && files::database(owner).exists()
        && files::member(owner).canonicalize().ok() != files::member(dir).canonicalize().ok()
    {
        return unusable(format!("{} is the log of the store in {}", wal_dir.display(), owner.display()));
    }

    forget_log_owner(wal_dir);
    let log_id_file = wal_dir.join(ID_FILE);
    let Some(log_id) = read_id(&log_id_file)? else { return Ok(()) };
    if read_id(&own_id_file(dir))? == Some(log_id) {
        return Ok(());
    }
    unusable(format!(
        "{} holds the log of another store; name this store's log directory, or remove {} if the log was \
         restored together with this store",
        wal_dir.display(),
        log_id_file.display()
    ))
}

/// Gives an open store and its log the same random id, the store first. After an error, such as on a full disk, the
/// store works without the check, and the next open tries again.
pub(crate) fn record_log_owner(dir: &Path, wal_dir: &Path) {
    let Ok(id) = read_or_create_id(&own_id_file(dir)) else { return };
    let log_id_file = wal_dir.join(ID_FILE);
    if !has_id(&log_id_file, &id) {
        let _ = files::write_atomic(&log_id_file, &id);
    }
}

/// Removes the id of an earlier store from a directory that has no log any more, before a new log is created there.
pub(crate) fn forget_log_owner(wal_dir: &Path) {
    // The list of files is also empty if the directory cannot be read.
    if files::log_files(wal_dir).is_empty() && !state::data_dir::has_wal(wal_dir, Some(wal_dir)) {
        let _ = fs::remove_file(wal_dir.join(ID_FILE));
    }
}

fn own_id_file(dir: &Path) -> PathBuf {
    files::member(dir).join(ID_FILE)
}

/// A lack of descriptors says nothing about the id. After any other error, the file counts as missing.
fn read_id(file: &Path) -> Result<Option<Vec<u8>>> {
    match fs::read(file) {
        Ok(id) => Ok(Some(id)),
        Err(error) if Unavailable::of(&error).is_some() => Err(Error::io(file, &error)),
        Err(_) => Ok(None),
    }
}

fn has_id(file: &Path, id: &[u8]) -> bool {
    fs::read(file).is_ok_and(|found| found == id)
}

fn read_or_create_id(file: &Path) -> io::Result<Vec<u8>> {
    if let Some(id) = read_id(file)? {
        return Ok(id);
    }
    let random = RandomState::new().hash_one(SystemTime::now());
    let id = format!("{random:016x}\n").into_bytes();
    files::write_atomic(file, &id)?;
    Ok(id)
}
