//! Creates a member's data directory atomically.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use engine::{Options, OsFile, Store};
use files::{MARKER, RESTORED};
use replication::{Bootstrap, Config, FailStop, Identity, InitialMember, LogOpener, Position};

use crate::{Error, leases};

/// A data directory being created. Dropping it before [`NewMember::complete`] removes the files. If the process is
/// killed instead, the marker is missing, so no member starts on the directory.
pub struct NewMember {
    // Declared first, so that it is closed before its file is removed.
    store: Store,
    directory: Directory,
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

struct Directory {
    data_dir: PathBuf,
    wal_dir: PathBuf,
    created: Vec<PathBuf>,
}

impl NewMember {
    /// Creates the directories and an empty store. Rejects a non-empty directory with etcdutl's message.
    pub fn begin(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, Error> {
        let directory = Directory::make(data_dir, wal_dir)?;
        let database = files::database(data_dir);
        // Creates the file as a member does, but writes it through the page cache, because there is no log yet to
        // stall.
        let file =
            OsFile::open(&database).and_then(|_| File::options().read(true).write(true).open(&database));
        let file = OsFile::new(file.map_err(|error| at(&database, error))?);
        Ok(Self { store: Store::open(Arc::new(file), Options::default())?, directory })
    }

    /// The member's store. The caller must make its changes durable.
    pub fn store(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Writes the log and then the marker, after which a member can start. Returns the newest revision.
    pub fn complete(self, initial: InitialLog) -> Result<i64, Error> {
        let Self { mut store, directory } = self;
        leases::renew_all(&mut store)?;
        let revision = store.revision();
        drop(store);
        begin_log(&directory.wal_dir, initial)?;
        directory.complete(revision)?;
        Ok(revision)
    }
}

impl Directory {
    fn make(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, Error> {
        let exists = match fs::read_dir(data_dir).map(|mut entries| entries.next().is_none()) {
            Ok(true) => true,
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            _ => {
                let data_dir = text::quote(data_dir.as_os_str().as_encoded_bytes());
                return Err(Error::Target(format!("data-dir {data_dir} not empty or could not be read")));
            }
        };
        if let Some(wal_dir) = wal_dir.filter(|dir| dir.symlink_metadata().is_ok()) {
            let wal_dir = text::quote(wal_dir.as_os_str().as_encoded_bytes());
            return Err(Error::Target(format!("wal-dir {wal_dir} exists")));
        }
        let wal_dir = wal_dir.map_or_else(|| files::wal(data_dir), Path::to_owned);
        let mut directory =
            Self { data_dir: data_dir.to_owned(), wal_dir: wal_dir.clone(), created: Vec::new() };
        if !exists {
            directory.create_dir(data_dir)?;
        }
        directory.create_dir(&data_dir.join("member"))?;
        directory.create_dir(&wal_dir)?;
        Ok(directory)
    }

    fn create_dir(&mut self, path: &Path) -> Result<(), Error> {
        // Created parents are never removed, because others may use them by then.
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parents = parent.map_or(Ok(()), |dir| DirBuilder::new().recursive(true).mode(0o700).create(dir));
        let created = parents.and_then(|()| DirBuilder::new().mode(0o700).create(path));
        created.map_err(|error| at(path, error))?;
        self.created.push(path.to_owned());
        Ok(())
    }

    /// Writes the marker, after which a member can start.
    fn complete(mut self, revision: i64) -> Result<(), Error> {
        let restored = self.wal_dir.join(RESTORED);
        files::create_synced(&restored, 0o666, format!("{revision}\n").as_bytes())
            .map_err(|error| at(&restored, error))?;
        let marker = self.data_dir.join(MARKER);
        let written =
            self.created.iter().try_for_each(|created| files::sync_parent(created)).and_then(|()| {
                files::sync_dir(&self.wal_dir)?;
                files::sync_dir(&self.data_dir.join("member"))?;
                files::create_synced(&marker, 0o666, files::new_marker().as_bytes())?;
                files::sync_parent(&marker)
            });
        if let Err(error) = written {
            let _ = fs::remove_file(&marker);
            return Err(at(&marker, error));
        }
        self.created.clear();
        Ok(())
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        for created in self.created.iter().rev() {
            let _ = fs::remove_dir_all(created);
        }
    }
}

/// Creates the log of a member that has not started yet.
fn begin_log(wal_dir: &Path, initial: InitialLog) -> Result<(), Error> {
    let InitialLog { identity, members, requests } = initial;
    let seed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
    // Errors are returned, and nothing else is running that would need to stop.
    let fail_stop: FailStop = Arc::new(|_| ());
    let bootstrap = Bootstrap::Restored { members, requests };
    let config = Config::new(identity, bootstrap, wal_dir.to_owned(), seed, fail_stop);
    LogOpener::begin(&config, Arc::new(wal::OsIo::new()), Position::default())?;
    Ok(())
}

fn at(path: &Path, error: impl std::fmt::Display) -> Error {
    Error::Target(format!("{}: {error}", path.display()))
}
