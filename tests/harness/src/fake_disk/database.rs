//! Files for the engine: on the disk in memory, and a real one that fails.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};

use engine::{Map, OsFile};
use rustix::io::Errno;

use crate::fake_disk::{DATABASE, Disk, Op};

/// An anonymous file in memory.
pub fn memory_file() -> std::fs::File {
    rustix::fs::memfd_create("graven-test", rustix::fs::MemfdFlags::CLOEXEC)
        .expect("the kernel has memfd_create")
        .into()
}

/// An open file of a [`Disk`].
#[derive(Clone)]
pub struct DiskFile {
    pub(crate) disk: Disk,
    pub(crate) file: usize,
    /// The name by which the file was opened, for the trace.
    pub(crate) name: Arc<str>,
    pub(crate) boot: u64,
}

impl Disk {
    /// Opens [`DATABASE`].
    pub fn database(&self) -> DiskFile {
        DiskFile { disk: self.clone(), file: DATABASE, name: "database".into(), boot: self.lock().boot }
    }

    /// Opens a file, and creates it if necessary. This cannot fail, and does not sync the directory.
    pub fn file(&self, name: &str) -> DiskFile {
        let state = &mut *self.lock();
        if !state.cache.names.contains_key(name) {
            state.apply(Op::Create { name: name.to_owned(), file: state.cache.files.len() });
        }
        DiskFile { disk: self.clone(), file: state.cache.names[name], name: name.into(), boot: state.boot }
    }
}

#[expect(missing_docs, clippy::len_without_is_empty, reason = "the methods of `engine::File`")]
impl DiskFile {
    pub(crate) fn call(&self, op: Op) -> io::Result<usize> {
        let mut state = self.disk.lock();
        if state.boot == self.boot { state.call(op, &self.name) } else { Err(Errno::IO.into()) }
    }

    pub fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let written = self.call(Op::Write { file: self.file, offset, bytes: aligned(offset, bytes) })?;
        if written == bytes.len() { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
    }

    pub fn sync(&self) -> io::Result<()> {
        self.call(Op::Sync { file: self.file }).map(drop)
    }

    pub fn len(&self) -> io::Result<u64> {
        Ok(self.disk.lock().cache.files[self.file].len() as u64)
    }

    pub fn set_len(&self, len: u64) -> io::Result<()> {
        self.call(Op::SetLen { file: self.file, len }).map(drop)
    }

    /// A real file that mirrors this file's page cache, for `Map::of_file`.
    pub fn mappable(&self) -> Arc<std::fs::File> {
        let state = &mut *self.disk.lock();
        Arc::clone(state.mapped.entry(self.file).or_insert_with(|| {
            let mirror = memory_file();
            mirror.write_all_at(&state.cache.files[self.file], 0).expect("a file in memory is writable");
            Arc::new(mirror)
        }))
    }

    /// Is not counted as an operation, and gets no injected faults.
    pub fn read_device_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let read = self.disk.lock().read_direct(self.file, offset as usize, into);
        if read == into.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

/// Copies the bytes of a write, and asserts that `O_DIRECT` would accept it.
pub(crate) fn aligned(offset: u64, bytes: &[u8]) -> Arc<[u8]> {
    let is_aligned = (bytes.as_ptr() as u64 | bytes.len() as u64 | offset).is_multiple_of(4096);
    assert!(
        is_aligned,
        "a write of {} bytes at {offset} is not aligned in memory or in the file",
        bytes.len()
    );
    bytes.into()
}

impl engine::File for DiskFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.len()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.set_len(bytes)
    }

    fn map(&self, reserve: u64) -> io::Result<Map> {
        Map::of_file(&self.mappable(), reserve)
    }

    fn read_device_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.read_device_at(offset, into)
    }
}

/// A real database file that can run out of space, become unreadable, or hang in a sync.
pub struct FailingFile {
    file: OsFile,
    /// Growth beyond this length fails with `ENOSPC`.
    pub max_bytes: AtomicU64,
    /// Direct reads beyond this offset fail with `EIO`.
    pub readable_bytes: AtomicU64,
    /// How often growth failed.
    pub rejected_growths: AtomicU64,
    /// How often a direct read failed.
    pub failed_reads: AtomicU64,
    /// The next sync blocks until it receives a message from here.
    pub sync_gate: Mutex<Option<Receiver<()>>>,
}

impl FailingFile {
    /// Opens the file, without limits.
    pub fn open(path: &Path) -> FailingFile {
        FailingFile::new(OsFile::open(path).expect("the test's directory exists"))
    }

    /// Wraps an open file, without limits.
    pub fn new(file: OsFile) -> FailingFile {
        FailingFile {
            file,
            max_bytes: u64::MAX.into(),
            readable_bytes: u64::MAX.into(),
            rejected_growths: 0.into(),
            failed_reads: 0.into(),
            sync_gate: Mutex::new(None),
        }
    }
}

impl engine::File for FailingFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        let gate = self.sync_gate.lock().expect("the lock is not poisoned").take();
        gate.map_or(Ok(()), |gate| gate.recv().map_err(io::Error::other))?;
        self.file.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        if bytes > self.file.len()? && bytes > self.max_bytes.load(Ordering::SeqCst) {
            self.rejected_growths.fetch_add(1, Ordering::SeqCst);
            return Err(Errno::NOSPC.into());
        }
        self.file.set_len(bytes)
    }

    fn available_bytes(&self) -> Option<u64> {
        Some(self.max_bytes.load(Ordering::SeqCst).saturating_sub(self.file.len().ok()?))
    }

    fn map(&self, reserve: u64) -> io::Result<Map> {
        self.file.map(reserve)
    }

    fn read_device_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        if offset + into.len() as u64 > self.readable_bytes.load(Ordering::SeqCst) {
            self.failed_reads.fetch_add(1, Ordering::SeqCst);
            return Err(Errno::IO.into());
        }
        self.file.read_device_at(offset, into)
    }
}
