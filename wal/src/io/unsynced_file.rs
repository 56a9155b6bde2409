//! A short file that is overwritten very often and never synced. It outlives the process, but not a power cut.
//!
//! The first write is a `pwrite`, which allocates the file's block. Later ones only copy to a shared map of that block.
//! A `pwrite` would update the file's times, for which it can wait for the journal, and on FUSE it would be a request to
//! the daemon. The map needs the kernel only for the first copy after a writeback, by default twice a minute.
//!
//! A map cannot report a full disk, except by `SIGBUS`. So on file systems that may copy on write, every write is a
//! `pwrite`.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::ptr;

use rustix::fs::OFlags;
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

use super::{OsIo, UnsyncedFile, system};

/// The length of the file. A shorter one could be stored in its inode, and would need a block only when it is mapped.
const FILE_BYTES: usize = 4096;

pub(super) struct OsUnsyncedFile {
    io: OsIo,
    path: PathBuf,
    writer: Option<Writer>,
}

enum Writer {
    Map(SharedMap),
    File(fs::File),
}

impl OsUnsyncedFile {
    pub(super) fn new(io: OsIo, path: PathBuf) -> Self {
        Self { io, path, writer: None }
    }

    fn create(&self, contents: &[u8], allows_map: fn(&fs::File) -> bool) -> io::Result<Writer> {
        let file = self.io.open_file(&self.path, OFlags::RDWR | OFlags::CREATE)?;
        self.io.set_file_mode(&file);
        // If this fails, a write fails only when the disk is full.
        let _ = system::disable_copy_on_write(&file);

        let mut block = [0; FILE_BYTES];
        block[..contents.len()].copy_from_slice(contents);
        file.write_all_at(&block, 0)?;

        if allows_map(&file)
            && let Ok(map) = SharedMap::new(&file)
        {
            return Ok(Writer::Map(map));
        }
        Ok(Writer::File(file))
    }
}

impl UnsyncedFile for OsUnsyncedFile {
    fn read(&self) -> io::Result<Vec<u8>> {
        // Without `NONBLOCK`, a pipe at this path would hold up the start forever.
        let file = self.io.open_file(&self.path, OFlags::RDONLY | OFlags::NONBLOCK)?;
        let mut contents = Vec::new();
        file.take(FILE_BYTES as u64).read_to_end(&mut contents)?;
        Ok(contents)
    }

    fn overwrite(&mut self, contents: &[u8]) -> io::Result<()> {
        match &mut self.writer {
            Some(Writer::Map(map)) => map.overwrite(contents),
            Some(Writer::File(file)) => file.write_all_at(contents, 0)?,
            None => self.writer = Some(self.create(contents, system::allows_mapped_writes)?),
        }
        Ok(())
    }

    fn remove(&mut self) -> io::Result<()> {
        self.writer = None;
        self.io.unlink(&self.path)
    }
}

/// A writable map of a file's first `FILE_BYTES`. It needs no open descriptor.
struct SharedMap(*mut u8);

// SAFETY: the map belongs to this value alone, and to no thread.
unsafe impl Send for SharedMap {}

impl SharedMap {
    fn new(file: &fs::File) -> io::Result<SharedMap> {
        let protection = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses the address, so the map replaces no memory.
        let start = unsafe { mmap(ptr::null_mut(), FILE_BYTES, protection, MapFlags::SHARED, file, 0) }?;
        Ok(SharedMap(start.cast()))
    }

    fn overwrite(&mut self, contents: &[u8]) {
        assert!(contents.len() <= FILE_BYTES, "the contents fit into the file");
        // SAFETY: the range lies in the map. No reference to the map exists, so `contents` is not in it, and a write of
        // another process changes nothing that this one reads.
        unsafe { ptr::copy_nonoverlapping(contents.as_ptr(), self.0, contents.len()) };
    }
}

impl Drop for SharedMap {
    fn drop(&mut self) {
        // SAFETY: this is the range that `new` has mapped, and nothing else points to it.
        let _ = unsafe { munmap(self.0.cast(), FILE_BYTES) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_map_each_write_replaces_the_start_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("unsynced");
        let block = |start: &[u8]| [start, &[0; FILE_BYTES][start.len()..]].concat();
        fs::write(&path, "from an earlier process").unwrap();

        let mut file = OsUnsyncedFile::new(OsIo::new(), path.clone());
        file.writer = Some(file.create(b"one", |_| false).unwrap());
        assert_eq!(fs::read(&path).unwrap(), block(b"one"));
        for contents in [b"two", b"six"] {
            file.overwrite(contents).unwrap();
            assert!(matches!(file.writer, Some(Writer::File(_))));
            assert_eq!(fs::read(&path).unwrap(), block(contents));
        }

        file.remove().unwrap();
        assert!(!path.exists());
        file.overwrite(b"ten").unwrap();
        assert_eq!(file.read().unwrap(), block(b"ten"), "it does not write to the removed file");
    }
}
