//! The store's methods for compaction, disk space and snapshots.

use std::fs::{self, File, TryLockError};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base::files::open_above_stdio;
use state::snapshot::{self, SnapshotWriter};

use super::Store;
use crate::member::{Hold, Member, oldest_revision};
use crate::view::check_not_lost;
use crate::{Error, Result, Revision};

/// # Maintenance
impl Store {
    /// Discards the history before `revision`, unless it is discarded already. The space is freed in the background.
    /// Existing views are not affected.
    ///
    /// [`Retention`](crate::Retention) does this without a call. Unlike that, this call does not spare the watchers. It
    /// fails with [`Error::Rejected`] if a [`Feed`](crate::Feed) has not acknowledged an event up to `revision`.
    pub fn compact(&self, revision: Revision) -> Result<()> {
        self.check_may_wait()?;
        let view = self.newest()?;
        let oldest = oldest_revision(&view);
        let current = view.revision();
        if revision > oldest {
            check_not_lost(&self.member.shared, &view, [revision])?;
        }
        // A view would pin pages while the compaction waits.
        drop(view);
        if revision > current {
            return Err(Error::FutureRevision { current });
        }
        if revision <= oldest {
            return Ok(());
        }
        self.member.compactor.compact_exactly(revision)
    }

    /// Erases the deleted, expired and replaced values from all files of the store, and returns free space to the file
    /// system. Reads and writes continue meanwhile. It runs at full speed while no other thread writes. If the disk is
    /// too full to erase, it fails for lack of space.
    ///
    /// It discards all history that no named [`Retention`](crate::Retention), no [`Feed`](crate::Feed) and no watcher
    /// holds. That of an earlier release stays for as long as that release would have kept it, unless [`Store::compact`]
    /// comes first. The keys that the newest revision has deleted stay, without their values. What an open
    /// [`View`](crate::View) can still read is erased after the view is dropped, unless the store is closed first.
    ///
    /// The store returns space by itself when much of the file is free. While it is open, it also erases what has left
    /// its history: soon if it is idle, and otherwise within a day.
    pub fn defragment(&self) -> Result<()> {
        self.check_may_wait()?;
        let member = &self.member;
        member.check_writable()?;
        // The rest may free the space that the expired keys need.
        let revoked = member.revoke_expired();
        member.compactor.compact_unneeded()?;
        member.wait_for_compaction()?;
        member.defragment().and(revoked)
    }

    /// The size of the database file. It does not include the log, or writes since the last checkpoint.
    pub fn database_bytes(&self) -> Result<u64> {
        self.member.check()?;
        Ok(self.member.sizes().file_bytes)
    }

    /// Saves the current keys and leases to a file, and returns the file's revision. Reads and writes continue
    /// meanwhile.
    ///
    /// The file has no deleted or replaced value, unless a [`Retention`](crate::Retention) that keeps history is named.
    /// It then has the history from the [oldest revision](Store::oldest_revision) on. Expired keys are deleted first, which
    /// waits for an exclusive transaction. Where this thread cannot write, or the disk is too full, they are saved,
    /// and stay expired.
    ///
    /// The file has etcd's snapshot format, and [`Store::restore`] makes a store from it. It is written
    /// under a name that ends in `.part`, synced, and renamed. So `path` has either its old contents or the whole
    /// snapshot. What a killed process has left for the same `path` is removed.
    pub fn snapshot(&self, path: impl AsRef<Path>) -> Result<Revision> {
        let path = path.as_ref();
        self.member.check()?;
        if is_inside(path, &self.member) {
            let reason = format!("a snapshot at {} could replace a file of the store", path.display());
            return Err(Error::InvalidArgument { reason });
        }
        let hold = Hold::new(Arc::clone(&self.member.shared));
        hold.check_locked()?;
        if self.member.check_writable().is_ok() && !self.is_in_own_exclusive_transaction() {
            match self.member.revoke_expired() {
                Ok(()) | Err(Error::NoSpace { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        save_snapshot(&self.member, path)
    }
}

/// Whether the file `path`, which need not exist, is in `member/` or below it. After `chroot`, that directory has
/// another path than at the opening.
fn is_inside(path: &Path, member: &Member) -> bool {
    let Ok(path) = std::path::absolute(path) else { return false };
    let Some(parent) = path.parent() else { return false };
    let Ok(parent) = parent.canonicalize() else { return false };
    parent.ancestors().any(|dir| member.shared.data_dir.member().is_at(dir))
}

const WRITE_BYTES: usize = 1 << 20;

/// Writes the file as `etcdctl snapshot save` does: a bbolt database followed by its SHA-256.
fn save_snapshot(member: &Member, path: &Path) -> Result<Revision> {
    // This snapshot may need their space.
    remove_abandoned(path);
    let (temporary, file) = create_partial_file(path).map_err(|error| Error::io(path, &error))?;

    // The file is synced before it gets its name, so after a crash `path` has its old contents or the whole snapshot.
    let saved = write(member, &file).and_then(|revision| {
        base::files::rename_synced(&temporary, path)?;
        remove_abandoned(path);
        Ok(revision)
    });
    saved.map_err(|error| {
        // The first error is the one to report.
        let _ = fs::remove_file(&temporary);
        match error {
            snapshot::Error::Store(error) => member.read_failed(error),
            snapshot::Error::Write(error) => Error::io(path, &error),
            error => Error::io(path, &error),
        }
    })
}

fn write(member: &Member, file: &File) -> Result<Revision, snapshot::Error> {
    if let Some(mode) = member.file_mode {
        file.set_permissions(fs::Permissions::from_mode(mode))?;
    }
    let view = member.reader().view();
    let deadlines = member.save_deadlines(&view)?;
    let writer = if member.compactor.names_history() {
        SnapshotWriter::with_deadlines(view, deadlines)?
    } else {
        SnapshotWriter::without_history(view, deadlines)?
    };
    let (mut out, hash) =
        writer.write_hashed(BufWriter::with_capacity(WRITE_BYTES, base::files::LimitedWriter::new(file)))?;
    out.write_all(&hash)?;
    out.flush()?;
    file.sync_all()?;
    Ok(writer.revision())
}

// The file `NAME.PID-N.part` in which a snapshot is written before it gets its name.
//
// Its writer holds a lock on it. So a file whose lock is free belongs to a process that has died, and may be removed.

/// Creates and locks a file next to `target`.
fn create_partial_file(target: &Path) -> io::Result<(PathBuf, File)> {
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    loop {
        let number = COUNTER.fetch_add(1, Ordering::Relaxed);
        let mut name = target.as_os_str().to_owned();
        name.push(format!(".{}-{number}.part", std::process::id()));
        let file = match open_above_stdio(|| base::files::private().write(true).create_new(true).open(&name))
        {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
            file => file?,
        };
        // Until it is locked, another snapshot may take it for a dead one's. A file system without locks removes none.
        let is_taken = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        if !is_taken && is_at(&file, name.as_ref())? {
            return Ok((name.into(), file));
        }
    }
}

/// Removes the files that dead processes have left for `target`, as far as this process may.
fn remove_abandoned(target: &Path) {
    let (Some(parent), Some(target)) = (target.parent(), target.file_name()) else { return };
    let Ok(entries) = fs::read_dir(Path::new(".").join(parent)) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let ending = name.as_encoded_bytes().strip_prefix(target.as_encoded_bytes());
        if ending.is_some_and(is_partial_ending)
            && entry.file_type().is_ok_and(|found| found.is_file())
            && let Ok(file) = open_above_stdio(|| File::options().write(true).open(entry.path()))
            && file.try_lock().is_ok()
            && is_at(&file, &entry.path()).unwrap_or(false)
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn is_partial_ending(ending: &[u8]) -> bool {
    let numbers = || str::from_utf8(ending).ok()?.strip_prefix('.')?.strip_suffix(".part")?.split_once('-');
    numbers().is_some_and(|(process, number)| process.parse::<u32>().is_ok() && number.parse::<u64>().is_ok())
}

fn is_at(file: &File, path: &Path) -> io::Result<bool> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        found => Ok(found?.ino() == file.metadata()?.ino()),
    }
}
