//! Reads etcd's database into a store.

use std::borrow::Cow;
use std::cell::Cell;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use engine::Store;
use replication::InitialMember;
use rustix::buffer::spare_capacity;
use state::bolt::{Entry, Reader, Source};
use state::snapshot::{Compacted, InitialLog, Membership, NewMember};

use crate::convert::Error;
use crate::etcd::{Directory, State, record_of};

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
    let State { member, requests } = state;
    let members =
        vec![InitialMember { id: member.id, context: state::snapshot::encode_member(&record_of(&member)) }];
    let database = Database::open(from.database())?;
    let mut new = NewMember::begin(data_dir, wal_dir).map_err(Error::Target)?;
    database.restore_into(new.store(), &|_| ())?;
    new.complete(InitialLog { identity: from.identity(), members, requests }).map_err(Error::Target)
}
