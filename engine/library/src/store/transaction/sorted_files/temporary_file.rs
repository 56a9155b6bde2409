//! A temporary file without a name, which holds checksummed pieces.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use base::thresholds::crossed;

use crate::store::Store;
use crate::thresholds::FILE_WRITE_BYTES;
use crate::{Error, Result};

/// A clone reads the pieces so far. Only the newest clone may append.
#[derive(Clone)]
pub(super) struct TemporaryFile {
    pub(super) file: Arc<File>,
    /// The directory of the file, for errors.
    path: PathBuf,
    written_bytes: u64,
    unwritten: Vec<u8>,
}

/// Where a piece is, and its checksum.
#[derive(Clone, Copy)]
pub(super) struct Location {
    offset: u64,
    len: u32,
    checksum: u32,
}

impl TemporaryFile {
    pub(super) fn create(store: &Store) -> Result<TemporaryFile> {
        let file = store.member.create_unlinked_file()?;
        let path = base::files::member(store.path());
        Ok(TemporaryFile { file: Arc::new(file), path, written_bytes: 0, unwritten: Vec::new() })
    }

    pub(super) fn len(&self) -> u64 {
        self.written_bytes + self.unwritten.len() as u64
    }

    /// The piece can be read after [`TemporaryFile::flush`].
    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<Location> {
        let len =
            u32::try_from(bytes.len()).expect("a piece has one value, or a few keys, and those are limited");
        let location = Location { offset: self.len(), len, checksum: crc32fast::hash(bytes) };
        let write_bytes = FILE_WRITE_BYTES.get();
        if self.unwritten.len() + bytes.len() > write_bytes {
            crossed!(FILE_WRITE_BYTES, self.unwritten.clear());
            self.flush()?;
        }
        if bytes.len() > write_bytes {
            self.write(bytes)?;
        } else {
            self.unwritten.reserve_exact(write_bytes - self.unwritten.len());
            self.unwritten.extend_from_slice(bytes);
        }
        Ok(location)
    }

    pub(super) fn flush(&mut self) -> Result<()> {
        let unwritten = std::mem::take(&mut self.unwritten);
        self.write(&unwritten)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        base::files::check_file_size(self.written_bytes + bytes.len() as u64)
            .and_then(|()| self.file.write_all_at(bytes, self.written_bytes))
            .map_err(|error| to_error(self.path.clone(), &error))?;
        self.written_bytes += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn read(&self, location: Location) -> Result<Vec<u8>> {
        let Location { offset, len, checksum } = location;
        let mut bytes = vec![0; len as usize];
        self.file.read_exact_at(&mut bytes, offset).map_err(|error| to_error(self.path.clone(), &error))?;
        if crc32fast::hash(&bytes) != checksum {
            // This is not `Error::Corrupt`, because the store is intact.
            let reason = format!("the {len} bytes at offset {offset} have a wrong checksum");
            return Err(Error::Io { path: self.path.clone(), kind: io::ErrorKind::InvalidData, reason });
        }
        Ok(bytes)
    }
}

impl Location {
    pub(super) fn encode(self) -> [u8; 16] {
        let number =
            (u128::from(self.offset) << 64) | (u128::from(self.len) << 32) | u128::from(self.checksum);
        number.to_le_bytes()
    }

    pub(super) fn decode(bytes: &[u8]) -> Location {
        let number = u128::from_le_bytes(bytes.try_into().expect("a verified block has whole locations"));
        Location { offset: (number >> 64) as u64, len: (number >> 32) as u32, checksum: number as u32 }
    }
}

fn to_error(path: PathBuf, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => {
            Error::NoSpace { path }
        }
        _ => Error::io(path, error),
    }
}
