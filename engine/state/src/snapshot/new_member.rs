//! Creates a member's data directory atomically.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use engine::{Options, OsFile, Store};
use entries::{Bootstrap, Config, FailStop, Identity, InitialMember, LogOpener, Position};

use crate::snapshot::new_directory::{NewDirectory, at};
use crate::snapshot::{Error, leases};

/// A data directory being created. Dropping it before [`NewMember::complete`] removes the files. If the process is
/// killed instead, [`base::files::UNFINISHED`] remains, so no member starts on the directory.
pub struct NewMember {
    // Declared first, so that it is closed before its file is removed.
    store: Store,
    directory: NewDirectory,
}

/// The initial contents of the member's log.
#[derive(Debug)]
pub struct InitialLog {
    /// The cluster and member ids.
    pub identity: Identity,
    /// The cluster's members.
    pub members: Vec<InitialMember>,
    /// Encoded `InternalRaftRequest`s that the member applies at its first start.
    pub requests: Vec<Bytes>,
}

impl NewMember {
    /// Creates the directories and an empty store. Rejects a directory that already holds a member's files.
    pub fn begin(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, Error> {
        let directory = NewDirectory::create(data_dir, wal_dir)?;
        let database = base::files::database(data_dir);
        // Creates the file as a member does, but writes it through the page cache, because there is no log yet to
        // stall.
        let failed = |error| at(&database, error);
        let created = OsFile::open(&database).map_err(failed)?;
        let file = base::files::open_above_stdio(|| File::options().read(true).write(true).open(&database))
            .map_err(failed)?;
        drop(created);
        let store = Store::open(Arc::new(OsFile::new(file)), Options::default())?;
        Ok(Self { store, directory })
    }

    /// Compresses values while they are restored. Otherwise the member does that after its start.
    pub fn compress(&mut self, settings: engine::Compression) -> Result<(), Error> {
        self.directory.allow_compression()?;
        self.store.set_compression(Some(settings));
        Ok(())
    }

    /// The member's store. The caller must make its changes durable.
    pub fn store(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Writes the log, after which a member can start. Returns the newest revision.
    pub fn complete(self, initial: InitialLog) -> Result<i64, Error> {
        self.complete_with(initial, |_| Ok(()))
    }

    /// `change_leases` runs when all leases have their full TTL. It must make its changes durable.
    pub(crate) fn complete_with(
        self,
        initial: InitialLog,
        change_leases: impl FnOnce(&mut Store) -> Result<(), Error>,
    ) -> Result<i64, Error> {
        let Self { mut store, directory } = self;
        leases::renew_all(&mut store)?;
        change_leases(&mut store)?;
        let revision = store.revision();
        drop(store);
        begin_log(directory.wal_dir(), initial)?;
        directory.complete(revision)?;
        Ok(revision)
    }
}

/// Creates the log of a member that has not started yet.
fn begin_log(wal_dir: &Path, initial: InitialLog) -> Result<(), Error> {
    let InitialLog { identity, members, requests } = initial;
    let seed = base::text::since_epoch().as_nanos() as u64;
    // Errors are returned, and nothing else is running that would need to stop.
    let fail_stop: FailStop = Arc::new(|_| ());
    let bootstrap = Bootstrap::Restored { members, requests };
    let config = Config::new(identity, bootstrap, wal_dir.to_owned(), seed, fail_stop);
    LogOpener::begin(&config, Arc::new(wal::OsIo::new()), Position::default())?;
    Ok(())
}
