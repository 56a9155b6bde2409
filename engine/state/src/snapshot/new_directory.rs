//! The directories of a member that is being restored or imported: locks them, and cleans up after a failure.
//!
//! `member/UNFINISHED` with free locks shows that the files are those of a process that has died, so they are replaced.
//! A log outside `member/` may be another member's. It counts as the dead one's only if that file has its path.

use std::fs::{self};
use std::path::{Path, PathBuf};

use base::files;
use base::files::{Contents, RESTORED, UNFINISHED, Unusable};

use crate::data_dir::HeldLock;
use crate::snapshot::Error;

/// Dropping it before [`NewDirectory::complete`] removes all that it created, and nothing else.
pub(crate) struct NewDirectory {
    data_dir: PathBuf,
    wal_dir: PathBuf,
    /// In the order of their creation.
    created: Vec<PathBuf>,
    /// The database and the log files are this process's, and are incomplete.
    owns_state: bool,
    locks: Vec<HeldLock>,
}

impl NewDirectory {
    pub(crate) fn create(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, Error> {
        let wal = wal_dir.map_or_else(|| files::wal(data_dir), Path::to_owned);
        check_vacant(data_dir, wal_dir, &wal)?;
        let mut new = Self {
            data_dir: data_dir.to_owned(),
            wal_dir: wal.clone(),
            created: Vec::new(),
            owns_state: false,
            locks: Vec::new(),
        };
        new.create_dir(data_dir)?;
        new.create_dir(&files::member(data_dir))?;
        new.lock_markers()?;
        new.create_dir(&wal)?;
        for lock in files::outside_locks(data_dir, wal_dir) {
            new.lock_outside(lock)?;
        }

        // A member may have started and stopped before the locks were taken.
        for file in check_vacant(data_dir, wal_dir, &wal)? {
            fs::remove_file(&file)
                .and_then(|()| files::sync_parent(&file))
                .map_err(|error| at(&file, error))?;
        }

        // This file is durable before any state is written, so that no member starts on a part of it after a crash.
        let unfinished = new.unfinished();
        new.created.push(unfinished.clone());
        files::write_synced(&unfinished, b"").map_err(|error| at(&unfinished, error))?;
        files::sync_parent(&unfinished).map_err(|error| at(&unfinished, error))?;
        new.owns_state = true;
        Ok(new)
    }

    /// Records that the log in the returned directory is this process's. Call it just before the log is created.
    pub(crate) fn claim_wal_dir(&self) -> Result<&Path, Error> {
        let unfinished = self.unfinished();
        let path = claim_of(&self.wal_dir).unwrap_or_default();
        files::write_synced(&unfinished, &path).map_err(|error| at(&unfinished, error))?;
        Ok(&self.wal_dir)
    }

    /// Keeps earlier releases from opening a directory whose marker one of them has left.
    pub(crate) fn raise_format(&self) -> Result<(), Error> {
        for lock in &self.locks {
            // A lock file that is no marker stays as it is.
            let raised = files::raise_marker(&files::OsDisk, lock);
            raised.map_err(|error| at(&files::marker(&self.data_dir), error))?;
        }
        Ok(())
    }

    /// Makes the names of all files durable, and then lets a member start.
    pub(crate) fn complete(mut self, revision: i64) -> Result<(), Error> {
        let restored = self.wal_dir.join(RESTORED);
        let unfinished = self.unfinished();
        files::create_synced(&restored, format!("{revision}\n").as_bytes())
            .map_err(|error| at(&restored, error))?;
        // The list includes `unfinished`, so this also syncs the name of the database.
        for path in self.created.iter().chain([&restored]) {
            files::sync_parent(path).map_err(|error| at(path, error))?;
        }
        fs::remove_file(&unfinished).map_err(|error| at(&unfinished, error))?;
        files::sync_parent(&unfinished).map_err(|error| at(&unfinished, error))?;
        self.owns_state = false;
        self.created.clear();
        Ok(())
    }

    fn unfinished(&self) -> PathBuf {
        files::member(&self.data_dir).join(UNFINISHED)
    }

    fn create_dir(&mut self, path: &Path) -> Result<(), Error> {
        if !path.is_dir() {
            // Created parents are never removed, because others may use them by then.
            files::create_dirs_on(&files::OsDisk, path).map_err(|error| at(path, error))?;
            self.created.push(path.to_owned());
        }
        Ok(())
    }

    fn lock_outside(&mut self, lock: PathBuf) -> Result<(), Error> {
        let is_new = !lock.exists();
        self.locks.push(HeldLock(files::lock_or_create(&lock).map_err(not_locked)?));
        if is_new {
            self.created.push(lock);
        }
        Ok(())
    }

    fn lock_markers(&mut self) -> Result<(), Error> {
        let existing = files::markers(&self.data_dir);
        let own = files::marker(&self.data_dir);
        for marker in &existing {
            let file = files::lock_existing(marker).map_err(not_locked)?;
            if *marker == own {
                files::check_marker(&file).map_err(|error| at(marker, error))?;
            }
            self.locks.push(HeldLock(file));
        }
        if !existing.contains(&own) {
            let marker = files::create_marker(&files::OsDisk, &self.data_dir, files::FORMAT);
            self.locks.push(HeldLock(marker.map_err(not_locked)?));
            self.created.push(own);
        }
        Ok(())
    }
}

impl Drop for NewDirectory {
    fn drop(&mut self) {
        if self.owns_state {
            let mut state = files::log_files(&self.wal_dir);
            state.push(files::database(&self.data_dir));
            for file in state {
                if fs::remove_file(&file).is_err() && file.exists() {
                    // Keep the file that says that the rest is incomplete.
                    return;
                }
            }
        }
        for created in self.created.iter().rev() {
            if fs::remove_file(created).is_err() {
                let _ = fs::remove_dir(created);
            }
        }
    }
}

/// Returns the files that an unfinished process has written. The messages begin with etcdutl's.
fn check_vacant(data_dir: &Path, wal_dir: Option<&Path>, wal: &Path) -> Result<Vec<PathBuf>, Error> {
    let is_unfinished = check_data_dir_vacant(data_dir)?;
    let claim = fs::read(files::member(data_dir).join(UNFINISHED)).ok();
    let is_claimed = |dir: &Path| is_unfinished && claim.is_some() && claim == claim_of(dir);
    // A link at the default place leads outside `member/`.
    let own_wal = files::wal(data_dir);
    let owns_default_log = is_unfinished && (!own_wal.is_symlink() || is_claimed(&own_wal));

    let mut written = Vec::new();
    if owns_default_log {
        written = files::log_files(&own_wal);
    }
    let is_default = wal_dir.is_none() || claim_of(wal).is_some_and(|path| Some(path) == claim_of(&own_wal));
    if !is_default && is_claimed(wal) {
        written.extend(files::log_files(wal));
    } else if !(is_default && owns_default_log) && (is_unfinished || wal_dir.is_some()) {
        check_wal_dir_vacant(wal)?;
    }
    written.extend(Some(files::database(data_dir)).filter(|database| is_unfinished && database.exists()));
    Ok(written)
}

fn claim_of(wal_dir: &Path) -> Option<Vec<u8>> {
    Some(wal_dir.canonicalize().ok()?.into_os_string().into_encoded_bytes())
}

/// Returns whether it holds an unfinished restore or import.
fn check_data_dir_vacant(data_dir: &Path) -> Result<bool, Error> {
    let detail = match Contents::of(data_dir, None) {
        Ok(Contents::Vacant) => return Ok(false),
        Ok(Contents::Unusable(Unusable::Unfinished)) => return Ok(true),
        Ok(Contents::Member { found } | Contents::Unmarked { found } | Contents::Etcd { found }) => {
            holds(&found)
        }
        Ok(Contents::Unusable(reason)) => format!(": it {reason}; {}", reason.remedy()),
        Err(_) if data_dir.is_file() => String::new(),
        Err(error) => format!(": {}: {error}", files::member(data_dir).display()),
    };
    Err(Error::Target(format!("data-dir {} not empty or could not be read{detail}", quoted(data_dir))))
}

fn check_wal_dir_vacant(wal_dir: &Path) -> Result<(), Error> {
    if wal_dir.symlink_metadata().is_err() {
        return Ok(());
    }
    let detail = match fs::read_dir(wal_dir) {
        Ok(_) => match files::log_files(wal_dir).first() {
            Some(found) => holds(found),
            None => return Ok(()),
        },
        Err(error) => format!(": {error}"),
    };
    Err(Error::Target(format!("wal-dir {} exists{detail}", quoted(wal_dir))))
}

fn holds(found: &Path) -> String {
    format!(": it holds {}; choose another directory", found.display())
}

fn quoted(path: &Path) -> String {
    base::text::quote(path.as_os_str().as_encoded_bytes())
}

fn not_locked(error: files::LockError) -> Error {
    Error::Target(error.to_string())
}

pub(crate) fn at(path: &Path, error: impl std::fmt::Display) -> Error {
    Error::Target(format!("{}: {error}", path.display()))
}
