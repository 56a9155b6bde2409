//! A member's data directory in the making: there as a whole, or not at all.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use engine::{Options, OsFile, Store};
use files::{MARKER, RESTORED};
use replication::{Bootstrap, Config, FailStop, Identity, InitialMember, Opening, Position};

use crate::{Error, leases};

/// What was made so far. Dropped before [`NewMember::complete`], it takes that away again; should the program be killed,
/// there is no marker, and no member starts on what is left.
pub struct NewMember {
    // Closed before its file is removed.
    store: Store,
    directory: Directory,
}

/// What the member's log begins with.
#[derive(Debug)]
pub struct Beginning {
    /// Whose log it is.
    pub identity: Identity,
    /// Who belongs to the cluster.
    pub members: Vec<InitialMember>,
    /// What the member is going to apply when it starts first, each an encoded `InternalRaftRequest`.
    pub requests: Vec<Bytes>,
}

struct Directory {
    data_dir: PathBuf,
    wal_dir: PathBuf,
    made: Vec<PathBuf>,
}

impl NewMember {
    /// Makes the directories, and a store that has nothing. Refuses a directory that has something, in etcdutl's words.
    pub fn begin(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, Error> {
        let directory = Directory::make(data_dir, wal_dir)?;
        let database = files::database(data_dir);
        // Made as a member makes it, but written through the page cache: there is no log yet that could be held up.
        let file =
            OsFile::open(&database).and_then(|_| File::options().read(true).write(true).open(&database));
        let file = OsFile::new(file.map_err(|error| at(&database, error))?);
        Ok(Self { store: Store::open(Arc::new(file), Options::default())?, directory })
    }

    /// What the member will have. Whoever changes it makes that durable.
    pub fn store(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Writes the log, and then what says that a member may start on all of it. Returns the newest revision.
    pub fn complete(self, beginning: Beginning) -> Result<i64, Error> {
        let Self { mut store, directory } = self;
        leases::renew_all(&mut store)?;
        let revision = store.revision();
        drop(store);
        begin_log(&directory.wal_dir, beginning)?;
        directory.complete(revision)?;
        Ok(revision)
    }
}

impl Directory {
    fn make(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, Error> {
        let is_there = match fs::read_dir(data_dir).map(|mut entries| entries.next().is_none()) {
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
            Self { data_dir: data_dir.to_owned(), wal_dir: wal_dir.clone(), made: Vec::new() };
        if !is_there {
            directory.make_one(data_dir)?;
        }
        directory.make_one(&data_dir.join("member"))?;
        directory.make_one(&wal_dir)?;
        Ok(directory)
    }

    fn make_one(&mut self, path: &Path) -> Result<(), Error> {
        // Parents that are missing stay: nobody can tell who else uses them by then.
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parents = parent.map_or(Ok(()), |dir| DirBuilder::new().recursive(true).mode(0o700).create(dir));
        let made = parents.and_then(|()| DirBuilder::new().mode(0o700).create(path));
        made.map_err(|error| at(path, error))?;
        self.made.push(path.to_owned());
        Ok(())
    }

    /// From here on a member may start on it.
    fn complete(mut self, revision: i64) -> Result<(), Error> {
        let restored = self.wal_dir.join(RESTORED);
        let mut file = File::create_new(&restored).map_err(|error| at(&restored, error))?;
        let said = writeln!(file, "{revision}").and_then(|()| file.sync_all());
        said.map_err(|error| at(&restored, error))?;
        let marker = self.data_dir.join(MARKER);
        let parents = self.made.iter().filter_map(|made| made.parent());
        let member = self.data_dir.join("member");
        let written = parents.chain([&*self.wal_dir, &member]).try_for_each(sync).and_then(|()| {
            let mut file = File::create_new(&marker)?;
            file.write_all(files::new_marker().as_bytes())?;
            file.sync_all()?;
            sync(&self.data_dir)
        });
        if let Err(error) = written {
            let _ = fs::remove_file(&marker);
            return Err(at(&marker, error));
        }
        self.made.clear();
        Ok(())
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        for made in self.made.iter().rev() {
            let _ = fs::remove_dir_all(made);
        }
    }
}

/// The log of a member that has not started yet.
fn begin_log(wal_dir: &Path, beginning: Beginning) -> Result<(), Error> {
    let Beginning { identity, members, requests } = beginning;
    let seed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
    // What fails is returned; nothing else runs here.
    let fail_stop: FailStop = Arc::new(|_| ());
    let bootstrap = Bootstrap::Restored { members, requests };
    let config = Config::new(identity, bootstrap, wal_dir.to_owned(), seed, fail_stop);
    Opening::begin(&config, Arc::new(wal::OsIo::new()), Position::default())?;
    Ok(())
}

/// Makes the names in a directory durable.
fn sync(directory: &Path) -> io::Result<()> {
    let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
    File::open(directory)?.sync_all()
}

fn at(path: &Path, error: impl std::fmt::Display) -> Error {
    Error::Target(format!("{}: {error}", path.display()))
}
