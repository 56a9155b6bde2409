//! The other ways to create a store: from a snapshot file, and in a directory that is removed with it.

use std::io;
use std::path::Path;

use base::files::TemporaryDir;
use state::data_dir::Ownership;
use state::recovery::{self, Revisions};
use state::snapshot;

use super::Store;
use crate::file_modes::FileModes;
use crate::member::{Provenance, StoredOptions, check_platform, on_own_stack};
use crate::{Error, Options, Result, directories};

impl Options {
    /// Like [`Store::restore`], with these options.
    pub fn restore(&self, snapshot: impl AsRef<Path>, dir: impl AsRef<Path>) -> Result<Store> {
        self.0.check_creates()?;
        let snapshot = snapshot.as_ref();
        let dir = directories::absolute(dir.as_ref())?;
        let settings = self.0.validated()?;
        base::files::occupy_stdio();
        let wal_dir = settings.wal_dir.as_deref();
        let modes = FileModes::plan(&dir, &settings);
        let ownership = Ownership::plan(&dir, wal_dir);
        directories::check_new(&dir, wal_dir)?;
        if let Some(wal_dir) = wal_dir {
            check_platform(wal_dir, settings.is_read_only)?;
        }
        check_platform(&dir, settings.is_read_only)?;

        let file = base::files::open_to_read(snapshot).map_err(|error| Error::io(snapshot, &error))?;
        if let Some(wal_dir) = wal_dir {
            directories::forget_log_owner(wal_dir);
        }
        let prepare = |store: &mut engine::Store, log: &mut snapshot::InitialLog, is_servers| {
            let provenance = if is_servers { Provenance::Server } else { Provenance::Unknown };
            StoredOptions::resolve(store.contents(), &settings, provenance)?.put(store)?;
            recovery::begin_cluster(store, log, Revisions::Skipped, base::text::since_epoch())
        };
        let restore = || snapshot::restore_sole_member(file, &dir, wal_dir, prepare);
        let restored = on_own_stack(restore).map_err(|error| Error::io(dir.clone(), &error))?;
        restored.map_err(|error| failure(error, snapshot, &dir))?;
        ownership.apply();

        let store = self.open(dir)?;
        // `open` sets no modes on the outer directories that the restore has created, because they already exist then.
        modes.apply(store.member.file_mode)?;
        Ok(store)
    }
}

/// # Restoring
impl Store {
    /// Creates a store in `dir` with the keys, the history and the leases of a snapshot file, and opens it. The file is
    /// from [`Store::snapshot`], or from `snapshot save` of `gravenctl` or `etcdctl`. Leases keep their deadlines. Only
    /// those from a server, whose snapshots have none, start with their full TTL.
    ///
    /// The store has the snapshot's [stored options](Options). It continues at a far higher revision, so that none is used
    /// twice, even if the file is restored again. A revision in between gives [`Error::LostRevision`].
    ///
    /// Fails with [`Error::Unusable`] if `dir` holds a store, or if the file is not a complete and intact snapshot.
    /// No store is overwritten, a failed restore leaves none behind, and one that was killed can be repeated.
    ///
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// # let store = graven::Store::temporary()?;
    /// # let backup = dir.path().join("backup.db");
    /// store.put("greeting", "hello")?;
    /// store.snapshot(&backup)?;
    /// let restored = graven::Store::restore(&backup, dir.path().join("restored"))?;
    /// assert_eq!(restored.get("greeting")?.unwrap(), b"hello");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn restore(snapshot: impl AsRef<Path>, dir: impl AsRef<Path>) -> Result<Store> {
        Options::new().restore(snapshot, dir)
    }
}

fn failure(error: snapshot::Error, snapshot: &Path, dir: &Path) -> Error {
    let first: &dyn std::error::Error = &error;
    let mut causes = std::iter::successors(Some(first), |cause| cause.source());
    let is_io = causes.any(|cause| cause.is::<io::Error>());
    match error {
        snapshot::Error::File(_) if is_io => Error::io(snapshot, &error),
        snapshot::Error::Write(error) => Error::io(dir, &error),
        _ if is_io => Error::io(dir, &error),
        snapshot::Error::Target(reason) => {
            Error::Unusable { path: dir.to_owned(), reason: without_flags(&reason) }
        }
        _ => Error::Unusable { path: snapshot.to_owned(), reason: error.to_string() },
    }
}

/// Two messages begin as etcdutl's do, with the name of a flag.
fn without_flags(reason: &str) -> String {
    if let Some(rest) = reason.strip_prefix("wal-dir ") {
        return format!("the log directory {rest}");
    }
    if let Some(rest) = reason.strip_prefix("data-dir ")
        && let Some((_, detail)) = rest.split_once(" could not be read: ")
    {
        return detail.to_owned();
    }
    reason.to_owned()
}

impl Options {
    /// Like [`Store::temporary`], with these options. They must not have a [`wal_dir`](Options::wal_dir).
    pub fn open_temporary(&self) -> Result<Store> {
        self.0.check_creates()?;
        if self.0.wal_dir.is_some() {
            return Err(Error::InvalidArgument {
                reason: "a temporary store cannot have a log directory".into(),
            });
        }
        let parent = std::env::temp_dir();
        let mut dir = TemporaryDir::new_in(&parent).map_err(|error| Error::io(parent, &error))?;
        let store = self.open(dir.path())?;
        dir.rely_on_store_lock();
        store.member.temporary.get_or_init(|| dir);
        Ok(store)
    }
}

/// # Temporary stores
impl Store {
    /// Opens an empty store in a private directory below [`std::env::temp_dir`], which is removed when the last clone is
    /// dropped. If the program ends without that, the next temporary store or server of the same user removes it.
    pub fn temporary() -> Result<Store> {
        Options::new().open_temporary()
    }

    /// The store's directory, as an absolute path.
    pub fn path(&self) -> &Path {
        &self.member.shared.paths.dir
    }
}
