//! Writes a view to a snapshot file, as `etcdctl snapshot save` does: a bbolt database followed by its SHA-256.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use state::snapshot;
use state::snapshot::SnapshotWriter;

use crate::member::Member;
use crate::{Error, Result, Revision};

const WRITE_BYTES: usize = 1 << 20;

pub(crate) fn save(member: &Member, path: &Path) -> Result<Revision> {
    let temporary = temporary_path(path);
    let file = base::files::open_above_stdio(|| {
        File::options().write(true).create_new(true).mode(0o600).open(&temporary)
    });
    let file = file.map_err(|error| Error::io(path.to_owned(), &error))?;

    let saved = write_and_rename(member, file, &temporary, path);
    saved.map_err(|error| {
        // The first error is the one to report.
        let _ = fs::remove_file(&temporary);
        match error {
            snapshot::Error::Store(error) => member.read_failed(error),
            snapshot::Error::Write(error) => Error::io(path.to_owned(), &error),
            error => Error::io(path.to_owned(), &error),
        }
    })
}

/// The file is synced before it gets its name, so after a crash `path` has its old contents or the whole snapshot.
fn write_and_rename(
    member: &Member,
    file: File,
    temporary: &Path,
    path: &Path,
) -> Result<Revision, snapshot::Error> {
    let revision = write(member, file)?;
    base::files::rename_synced(temporary, path)?;
    Ok(revision)
}

fn write(member: &Member, file: File) -> Result<Revision, snapshot::Error> {
    if let Some(mode) = member.file_mode {
        file.set_permissions(fs::Permissions::from_mode(mode))?;
    }
    // Waiting for the compaction is no alternative: it cannot run in a read-only store, and may pause on a full disk.
    let view = member.reader().view();
    let deadlines = member.leases.save_deadlines(&view)?;
    let writer = SnapshotWriter::without_compacted(view, deadlines)?;
    let (mut out, hash) = writer.write_hashed(BufWriter::with_capacity(WRITE_BYTES, file))?;
    out.write_all(&hash)?;
    out.flush()?;
    out.get_ref().sync_all()?;
    Ok(writer.revision())
}

/// A name next to `path` that no other snapshot uses, including one that a crash has interrupted.
fn temporary_path(path: &Path) -> PathBuf {
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    loop {
        let number = COUNTER.fetch_add(1, Ordering::Relaxed);
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{}-{number}.part", std::process::id()));
        if !Path::new(&name).exists() {
            return name.into();
        }
    }
}
