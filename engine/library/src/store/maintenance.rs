//! The store's methods for compaction, disk space and snapshots.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use state::snapshot::{self, SnapshotWriter};

use super::Store;
use super::partial_file::{create_partial_file, remove_abandoned};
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
