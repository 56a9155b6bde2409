//! A temporary file without a name, which holds checksummed pieces.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use crate::store::Store;
use crate::{Error, Result};

pub(super) struct SpillFile {
    pub(super) file: File,
    /// The directory of the file, for errors.
    path: PathBuf,
    len: u64,
}

/// Where a piece is, and its checksum.
#[derive(Clone, Copy)]
pub(super) struct Location {
    offset: u64,
    len: u32,
    checksum: u32,
}

impl SpillFile {
    pub(super) fn create(store: &Store) -> Result<SpillFile> {
        let file = store.shared.member.create_unlinked_file().map_err(Error::from_member)?;
        Ok(SpillFile { file, path: files::member(&store.shared.dir), len: 0 })
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<Location> {
        let len =
            u32::try_from(bytes.len()).expect("a piece has one value, or a few keys, and those are limited");
        let location = Location { offset: self.len, len, checksum: crc32fast::hash(bytes) };
        self.file.write_all_at(bytes, self.len).map_err(|error| to_error(self.path.clone(), &error))?;
        self.len += u64::from(len);
        Ok(location)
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
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Error::NoSpace { path },
        _ => Error::io(path, error),
    }
}
