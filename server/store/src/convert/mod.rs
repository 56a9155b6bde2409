//! Converts data directories from etcd's layout to Graven's, and back.
//!
//! | | into a new directory, as a cluster of one | in place, as the same member of its cluster |
//! |---|---|---|
//! | from etcd | [`import()`] | [`Takeover`] |
//! | to etcd | [`Export::create_directory`] | [`Export::in_place`] |
//!
//! Both programs store a database at some applied index, and a log that continues it. The entries have the same format
//! in both logs. So a conversion rewrites the database and copies the later entries. Only a forced export applies them.
//! In place it also keeps the term, the vote and the commit index, so the other members see an ordinary restart.
//!
//! `swap` explains why a conversion in place survives a crash at any point.

mod export;
mod swap;
mod takeover;

use std::borrow::Cow;
use std::cell::Cell;
use std::fmt::{self, Display};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use base::text::{byte_size, since_epoch};
use engine::Store;
pub use export::{Export, Exported, record_quota};
use replication::InitialMember;
use rustix::buffer::spare_capacity;
use state::bolt::{Entry, Reader, Source};
use state::recovery::{self, Revisions};
use state::snapshot::{Compacted, InitialLog, Membership, NewMember};
pub use swap::{Directories, Swap};
pub use takeover::{Takeover, reported_version_file};

use crate::etcd::{Directory, State, record_of};

/// A directory can't be converted. Its state is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// etcd's files can't be read or written, or the membership forbids the conversion.
    #[error(transparent)]
    Etcd(#[from] crate::etcd::Error),
    /// The new member's directory can't be created.
    #[error(transparent)]
    Target(state::snapshot::Error),
    /// A file operation failed.
    #[error("cannot {action} {path}: {cause}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// A file is corrupt or unsuitable.
    #[error("{path}: {reason}")]
    Unusable {
        /// The file or directory.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The directory to create holds a member's files.
    #[error("{0} is not empty, it holds a member's files: choose another directory")]
    NotEmpty(PathBuf),
    /// A member or another conversion has locked the directory.
    #[error("{0} is in use by another process")]
    InUse(PathBuf),
    /// The new files would not fit beside the old ones.
    #[error(
        "not enough space in {path}: the conversion needs {}, and {} are free",
        byte_size(*.needed),
        byte_size(*.free)
    )]
    NoSpace {
        /// A directory on the file system.
        path: PathBuf,
        /// The estimated bytes of the new files.
        needed: u64,
        /// The available bytes.
        free: u64,
    },
}

impl Error {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |cause| Error::Io { action, path: path.to_owned(), cause }
    }

    pub(crate) fn unusable(path: &Path, reason: impl Display) -> Error {
        Error::Unusable { path: path.to_owned(), reason: reason.to_string() }
    }

    /// Adds the path to the error of another crate.
    pub(crate) fn at<E: Display>(path: &Path) -> impl FnOnce(E) -> Error {
        move |error| Error::unusable(path, error)
    }
}

/// The major and minor version of etcd. Shown as `3.6`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(u32, u32);

impl Release {
    /// The oldest release beside which Graven can be a member.
    pub const OLDEST: Release = Release(3, 5);
    /// The newest release whose files are known.
    pub(crate) const NEWEST: Release = Release(3, 7);

    /// Reads `3.6` or `3.6.0`. `None` also for 3.0, which a cluster has until all members have reported their versions.
    pub fn parse(text: &str) -> Option<Release> {
        let mut numbers = text.split('.').map(str::parse);
        Some(Release(numbers.next()?.ok()?, numbers.next()?.ok()?)).filter(|found| *found != Release(3, 0))
    }

    /// etcd starts on the data of its own release, and of the one before.
    pub fn can_open(self, cluster: Release) -> bool {
        self.0 == cluster.0 && matches!(self.1.checked_sub(cluster.1), Some(0 | 1))
    }

    /// The stored form: `3.6.0`.
    pub(crate) fn with_patch(self) -> String {
        format!("{self}.0")
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// The bytes that a conversion writes, and that the converted member needs to start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequiredSpace {
    pub(crate) database_bytes: u64,
    pub(crate) log_bytes: u64,
}

impl RequiredSpace {
    /// Checks that the new files fit beside the old ones.
    pub(crate) fn check(self, dirs: &Directories) -> Result<(), Error> {
        let (member, wal) = (dirs.member(), dirs.wal());
        if device(&member)? == device(&wal)? {
            return require(&member, self.database_bytes.saturating_add(self.log_bytes));
        }
        require(&member, self.database_bytes)?;
        require(&wal, self.log_bytes)
    }
}

fn device(dir: &Path) -> Result<u64, Error> {
    Ok(dir.metadata().map_err(Error::io("stat", dir))?.dev())
}

fn require(dir: &Path, needed: u64) -> Result<(), Error> {
    let found = rustix::fs::statvfs(dir).map_err(|error| Error::io("stat", dir)(error.into()))?;
    let free = found.f_bavail.saturating_mul(found.f_frsize);
    // Some FUSE file systems report no sizes.
    if free < needed && found.f_blocks > 0 {
        return Err(Error::NoSpace { path: dir.to_owned(), needed, free });
    }
    Ok(())
}

/// Progress is reported once for this many bytes.
const PROGRESS_BYTES: u64 = 4 << 20;
/// What a store needs for a record besides its bytes: the record's header and its entry in the key index.
const RECORD_OVERHEAD_BYTES: u64 = 128;

/// A bbolt file of etcd's.
pub(crate) struct Database {
    path: PathBuf,
    reader: Reader<File>,
}

impl Database {
    pub(crate) fn open(path: &Path) -> Result<Database, Error> {
        let file = File::open(path).map_err(Error::io("open", path))?;
        Ok(Database { path: path.to_owned(), reader: Reader::open(file).map_err(Error::at(path))? })
    }

    /// Includes free pages.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.reader.pages() * u64::from(self.reader.page_bytes())
    }

    pub(crate) fn membership(&self) -> Result<Membership, Error> {
        Membership::read(&self.reader).map_err(Error::at(&self.path))
    }

    /// Estimates the size of the store. It reads all records, because etcd does not store its list of free pages.
    pub(crate) fn store_bytes(&self) -> Result<u64, Error> {
        let sum = || {
            let Some(bucket) = self.reader.bucket(b"key")? else { return Ok(0) };
            let (mut cursor, mut bytes) = (self.reader.cursor(bucket)?, 0);
            while let Some(Entry::Record { value, .. }) = cursor.next()? {
                bytes += value.len() as u64 + RECORD_OVERHEAD_BYTES;
            }
            Ok::<_, state::bolt::Error>(bytes + bytes / 8)
        };
        sum().map_err(Error::at(&self.path))
    }

    /// Durably stores everything but the membership. `progress` gets the number of bytes read so far.
    pub(crate) fn restore_into(&self, store: &mut Store, progress: &dyn Fn(u64)) -> Result<(), Error> {
        let file = File::open(&self.path).map_err(Error::io("open", &self.path))?;
        let counted = CountedFile::new(file, progress);
        let reader = Reader::open(counted).map_err(Error::at(&self.path))?;
        state::snapshot::restore(&reader, store, Compacted::AsSaved).map_err(Error::at(&self.path))
    }
}

/// A bbolt file that reports how many of its bytes have been read.
pub struct CountedFile<'p> {
    file: File,
    /// The offset and length of the last read. The reader often reads a page, and then the run that begins with it.
    last: Cell<(u64, u64)>,
    bytes: Cell<u64>,
    progress: &'p dyn Fn(u64),
}

impl<'p> CountedFile<'p> {
    /// `progress` gets the running total.
    pub fn new(file: File, progress: &'p dyn Fn(u64)) -> CountedFile<'p> {
        CountedFile { file, last: Cell::new((0, 0)), bytes: Cell::new(0), progress }
    }
}

impl Source for CountedFile<'_> {
    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>> {
        let (last_offset, last_length) = self.last.replace((offset, length as u64));
        let new = (length as u64).saturating_sub(if offset == last_offset { last_length } else { 0 });
        let before = self.bytes.replace(self.bytes.get() + new);
        if before / PROGRESS_BYTES != self.bytes.get() / PROGRESS_BYTES {
            (self.progress)(self.bytes.get());
        }
        // Unlike `read_exact_at`, this does not first fill the buffer with zeros.
        let mut bytes = Vec::with_capacity(length.max(1));
        match rustix::io::pread(&self.file, spare_capacity(&mut bytes), offset) {
            Ok(read) if read == length => Ok(Cow::Owned(bytes)),
            _ => Source::read(&self.file, offset, length),
        }
    }
}

/// Creates the directory of a single-member cluster from etcd's.
///
/// Converts the database of `from`, and writes a log with the requests of `state`, which the member applies at its
/// first start. Returns the revision of the database.
pub fn import(from: &Directory, state: State, data_dir: &Path, wal_dir: Option<&Path>) -> Result<i64, Error> {
    let State { member, requests, uncommitted, revisions } = state;
    let members =
        vec![InitialMember { id: member.id, context: state::snapshot::encode_member(&record_of(&member)) }];
    let database = Database::open(from.database())?;
    let mut new = NewMember::begin(data_dir, wal_dir).map_err(Error::Target)?;
    database.restore_into(new.store(), &|_| ())?;
    let revision = new.store().revision();
    let mut log = InitialLog { identity: from.identity(), members, requests };
    if revisions == Revisions::Skipped {
        state::lost_revisions::set_uncommitted(new.store(), uncommitted)
            .map_err(|error| Error::Target(error.into()))?;
        recovery::begin_cluster(new.store(), &mut log, revisions, since_epoch()).map_err(Error::Target)?;
    }
    new.complete(log).map_err(Error::Target)?;
    Ok(revision)
}
