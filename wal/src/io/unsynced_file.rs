//! A short file that is overwritten very often and never synced. It outlives the process, but not a power cut.
//!
//! The first write is a `pwrite`, which allocates the file's block. Later ones only copy to a shared map of that block.
//! A `pwrite` would update the file's times, for which it can wait for the journal, and on FUSE it would be a request to
//! the daemon. The map needs the kernel only for the first copy after a writeback, by default twice a minute.
//!
//! A store to a map cannot report a truncated file or a full disk, except by `SIGBUS`. So the kernel makes the copy: the
//! bytes go through a pipe, and a failure is the error of its `read`. On file systems that may copy on write, every write
//! is a `pwrite`.

use std::fs;
use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::{ptr, slice};

use rustix::fs::OFlags;
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

use super::{OsIo, UnsyncedFile, system};
use crate::sync::lock;

/// The length of the file. A shorter one could be stored in its inode, and would need a block only when it is mapped.
const FILE_BYTES: usize = 4096;

pub(super) struct OsUnsyncedFile {
    io: OsIo,
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Those of the last write. Empty while the file should not exist.
    contents: Vec<u8>,
    /// With the inode number of its file.
    writer: Option<(Writer, u64)>,
}

enum Writer {
    Map(SharedMap),
    File(fs::File),
}

impl OsUnsyncedFile {
    pub(super) fn new(io: OsIo, path: PathBuf) -> Arc<Self> {
        Arc::new(Self { io, path, state: Mutex::default() })
    }

    /// Writes the file again if another program has deleted, replaced or truncated it. After a failure, the next write
    /// tries again, and reports its error.
    pub(super) fn restore(&self) {
        let written = {
            let state = lock(&self.state);
            if state.contents.is_empty() {
                return;
            }
            state.writer.as_ref().map(|(_, inode)| *inode)
        };
        // This may wait for the disk, so writes go on meanwhile.
        let is_intact = match self.open_to_read().and_then(|file| file.metadata()) {
            Ok(found) => Some(found.ino()) == written && found.len() >= FILE_BYTES as u64,
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        let mut state = lock(&self.state);
        if !is_intact && !state.contents.is_empty() {
            state.writer = self.create(&state.contents, system::allows_mapped_writes).ok();
        }
    }

    /// Without `NONBLOCK`, a pipe at this path would block forever.
    fn open_to_read(&self) -> io::Result<fs::File> {
        self.io.open_file(&self.path, OFlags::RDONLY | OFlags::NONBLOCK)
    }

    fn create(&self, contents: &[u8], allows_map: fn(&fs::File) -> bool) -> io::Result<(Writer, u64)> {
        let file = self.io.open_file(&self.path, OFlags::RDWR | OFlags::CREATE)?;
        self.io.set_file_mode(&file);
        // If this fails, a write fails only when the disk is full.
        let _ = system::disable_copy_on_write(&file);

        let mut block = [0; FILE_BYTES];
        block[..contents.len()].copy_from_slice(contents);
        file.write_all_at(&block, 0)?;

        let inode = file.metadata()?.ino();
        if allows_map(&file)
            && let Ok(map) = SharedMap::new(&file)
        {
            return Ok((Writer::Map(map), inode));
        }
        Ok((Writer::File(file), inode))
    }
}

impl UnsyncedFile for Arc<OsUnsyncedFile> {
    fn read(&self) -> io::Result<Vec<u8>> {
        let mut contents = Vec::new();
        self.open_to_read()?.take(FILE_BYTES as u64).read_to_end(&mut contents)?;
        Ok(contents)
    }

    fn overwrite(&mut self, contents: &[u8]) -> io::Result<()> {
        let mut state = lock(&self.state);
        contents.clone_into(&mut state.contents);
        let is_written = match &mut state.writer {
            Some((Writer::Map(map), _)) => map.overwrite(contents),
            Some((Writer::File(file), _)) => file.write_all_at(contents, 0).is_ok(),
            None => false,
        };
        if !is_written {
            state.writer = None;
            state.writer = Some(self.create(contents, system::allows_mapped_writes)?);
        }
        Ok(())
    }

    fn remove(&mut self) -> io::Result<()> {
        *lock(&self.state) = State::default();
        self.io.unlink(&self.path)
    }
}

/// A writable map of a file's first `FILE_BYTES`, and the pipe that leads to it.
struct SharedMap {
    start: *mut MaybeUninit<u8>,
    reader: PipeReader,
    writer: PipeWriter,
}

// SAFETY: the map belongs to this value alone, and to no thread.
unsafe impl Send for SharedMap {}

impl SharedMap {
    fn new(file: &fs::File) -> io::Result<SharedMap> {
        base::files::occupy_stdio();
        let (reader, writer) = io::pipe()?;
        let protection = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses the address, so the map replaces no memory.
        let start = unsafe { mmap(ptr::null_mut(), FILE_BYTES, protection, MapFlags::SHARED, file, 0) }?;
        Ok(SharedMap { start: start.cast(), reader, writer })
    }

    /// Returns whether it has succeeded. If not, the pipe may keep bytes, and this value must be dropped.
    fn overwrite(&mut self, contents: &[u8]) -> bool {
        // An empty pipe takes so many bytes without blocking.
        assert!(contents.len() <= FILE_BYTES, "the contents fit into the file");
        // SAFETY: the range lies in the map, to which no other reference exists. Only the kernel accesses it, so neither
        // a write of another process nor a truncation changes anything that this one reads.
        let mapped = unsafe { slice::from_raw_parts_mut(self.start, contents.len()) };
        self.writer.write_all(contents).is_ok()
            && rustix::io::read(&self.reader, mapped).is_ok_and(|(_, rest)| rest.is_empty())
    }
}

impl Drop for SharedMap {
    fn drop(&mut self) {
        // SAFETY: this is the range that `new` has mapped, and nothing else points to it.
        let _ = unsafe { munmap(self.start.cast(), FILE_BYTES) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{Directory, Io as _};

    #[test]
    fn an_emptied_file_is_written_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("unsynced");
        let mut file = OsUnsyncedFile::new(OsIo::new(), path.clone());
        lock(&file.state).writer = Some(file.create(b"one", |_| true).unwrap());
        for contents in [b"two", b"six"] {
            fs::write(&path, "").unwrap();
            file.overwrite(contents).unwrap();
            assert!(fs::read(&path).unwrap().starts_with(contents));
        }
    }

    #[test]
    fn the_check_of_the_directory_undoes_what_other_programs_do_to_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("unsynced");
        let directory = Arc::new(Directory::open(dir.path()).unwrap());
        let mut file = OsIo::new().with_directory(Arc::clone(&directory)).unsynced_file(&path).unwrap();
        directory.restore_unsynced_file();
        assert!(!path.exists());

        let delete = || fs::remove_file(&path);
        let replace = || delete().and_then(|()| fs::write(&path, [7; FILE_BYTES]));
        let changes: [&dyn Fn() -> io::Result<()>; 4] =
            [&delete, &replace, &|| fs::write(&path, ""), &|| fs::write(&path, "x")];
        for change in changes {
            file.overwrite(b"one").unwrap();
            change().unwrap();
            directory.restore_unsynced_file();
            assert!(fs::read(&path).unwrap().starts_with(b"one"));
            file.overwrite(b"two").unwrap();
            assert!(fs::read(&path).unwrap().starts_with(b"two"));
        }

        file.remove().unwrap();
        directory.restore_unsynced_file();
        assert!(!path.exists());
    }

    #[test]
    fn without_a_map_each_write_replaces_the_start_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("unsynced");
        let block = |start: &[u8]| [start, &[0; FILE_BYTES][start.len()..]].concat();
        fs::write(&path, "from an earlier process").unwrap();

        let mut file = OsUnsyncedFile::new(OsIo::new(), path.clone());
        lock(&file.state).writer = Some(file.create(b"one", |_| false).unwrap());
        assert_eq!(fs::read(&path).unwrap(), block(b"one"));
        for contents in [b"two", b"six"] {
            file.overwrite(contents).unwrap();
            assert!(matches!(lock(&file.state).writer, Some((Writer::File(_), _))));
            assert_eq!(fs::read(&path).unwrap(), block(contents));
        }

        file.remove().unwrap();
        assert!(!path.exists());
        file.overwrite(b"ten").unwrap();
        assert_eq!(file.read().unwrap(), block(b"ten"), "it does not write to the removed file");
    }
}
