//! The file `committed` in the log's directory: the position of an entry that its owner knows to be committed.
//!
//! The log gets a commit index only with its next frame, and an earlier frame would cost a sync. This file is never
//! synced, so it can be written before every response. It may be missing, outdated or corrupt at any time. The log's
//! own commit index then applies, as it does for the releases that ignore the file.
//!
//! The file has two records of `unsynced.rs` without data, each of which follows a committed position. A write changes
//! only the older one, so a process that ends during the write leaves the other.

use std::io;
use std::path::Path;

use bytes::Bytes;

use super::Wal;
use super::unsynced::{HEADER_BYTES, encode_record, position_before, valid_record_bytes};
use crate::batch::{Entry, Position};
use crate::io::UnsyncedFile;

/// See the module `commit_file`.
pub struct CommitFile {
    file: Box<dyn UnsyncedFile>,
    /// Both records. It is empty before the first write.
    contents: Vec<u8>,
    /// The offset of the older record.
    older: usize,
    record: Vec<u8>,
}

impl Wal {
    /// Makes no system call. `dir` is the log's directory. `None` if the log's `Io` has no unsynced files.
    pub fn commit_file(&self, dir: &Path) -> Option<CommitFile> {
        self.io.unsynced_file(&dir.join(CommitFile::NAME)).map(CommitFile::new)
    }
}

impl CommitFile {
    /// Its name in the log's directory.
    pub const NAME: &str = "committed";

    fn new(file: Box<dyn UnsyncedFile>) -> CommitFile {
        CommitFile { file, contents: Vec::new(), older: 0, record: Vec::new() }
    }

    /// The latest position that is intact.
    pub fn read(&self) -> io::Result<Option<Position>> {
        let contents = match self.file.read() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result?,
        };
        let positions =
            contents.as_chunks::<HEADER_BYTES>().0.iter().take(2).filter_map(|bytes| decode(bytes));
        Ok(positions.max_by_key(|position| position.index))
    }

    /// Creates the file if necessary. The first call replaces all that an earlier process has written.
    pub fn write(&mut self, committed: Position) -> io::Result<()> {
        let next = Entry { index: committed.index + 1, term: committed.term, kind: 0, data: Bytes::new() };
        self.record.clear();
        encode_record(committed, &next, 0, &mut self.record);

        if self.contents.is_empty() {
            self.contents = self.record.repeat(2);
        }
        self.contents[self.older..][..HEADER_BYTES].copy_from_slice(&self.record);
        self.file.overwrite(&self.contents)?;
        self.older = HEADER_BYTES - self.older;
        Ok(())
    }

    /// Removes the file, which need not exist.
    pub fn remove(&mut self) -> io::Result<()> {
        match self.file.remove() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

fn decode(record: &[u8]) -> Option<Position> {
    let position = position_before(record);
    valid_record_bytes(record, position).map(|_| position)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{Io as _, OsIo};

    fn open(path: &Path) -> CommitFile {
        CommitFile::new(OsIo::new().unsynced_file(path).unwrap())
    }

    fn at(index: u64) -> Position {
        Position { index, term: 2 }
    }

    #[test]
    fn the_next_process_reads_each_write_and_nothing_older() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(CommitFile::NAME);
        assert_eq!(open(&path).read().unwrap(), None);
        for indexes in [7..12, 1..4] {
            let mut file = open(&path);
            for index in indexes {
                file.write(at(index)).unwrap();
                assert_eq!(open(&path).read().unwrap(), Some(at(index)));
            }
        }
        for _ in 0..2 {
            open(&path).remove().unwrap();
            assert!(!path.exists());
        }
    }

    #[test]
    fn an_interrupted_write_leaves_the_previous_position() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(CommitFile::NAME);
        let copy = dir.path().join("copy");
        let mut file = open(&path);
        file.write(at(1)).unwrap();
        for index in 2..5 {
            let before = fs::read(&path).unwrap();
            file.write(at(index)).unwrap();
            let after = fs::read(&path).unwrap();
            for end in 0..=2 * HEADER_BYTES {
                let torn = [&after[..end], &before[end..]].concat();
                fs::write(&copy, &torn).unwrap();
                let expected = if torn == after { index } else { index - 1 };
                assert_eq!(open(&copy).read().unwrap(), Some(at(expected)), "{end} bytes of write {index}");
            }
        }
    }

    #[test]
    fn other_bytes_are_no_position() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(CommitFile::NAME);
        for contents in [&[][..], &[7; HEADER_BYTES - 1], &[0; 4096], &[0xff; 5000]] {
            fs::write(&path, contents).unwrap();
            assert_eq!(open(&path).read().unwrap(), None);
        }
    }
}
