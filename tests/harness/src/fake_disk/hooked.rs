//! Calls a hook before each operation of the log, on real files or on any other [`Io`]. The hook may block, count or fail.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use wal::{
    Access, AlignedBuffer, AsyncWrite, EffectiveMethod, File, Io, Method, OsIo, Overwriting, UnsyncedFile,
};

/// The operation that is about to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    List,
    Open(Access),
    Rename,
    SyncDir,
    Remove,
    Read,
    WriteDurable,
    Write,
    Sync,
    /// `allocate` makes a file longer.
    Grow,
    /// The log waits for an asynchronous write; `WriteDurable` follows. See [`Hooked::async_writes`].
    FinishWrite,
}

/// A hook's decision about a write. Other operations always proceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Write the bytes.
    Proceed,
    /// Write nothing, and report success.
    Skip,
    /// Write nothing, and report this many bytes.
    Short(usize),
}

type Hook = dyn Fn(Operation, Method) -> io::Result<Outcome> + Send + Sync;

/// An [`Io`] with a hook. Clones share the hook and the files.
#[derive(Clone)]
pub struct Hooked {
    io: Arc<dyn Io>,
    hook: Arc<Hook>,
    /// `allocate` reserves no space, as on some network file systems.
    pub sparse_allocation: bool,
    /// The log can start asynchronous writes. They run when the log waits for them.
    pub async_writes: bool,
    /// Replaces [`File::chosen`]; receives the requested method.
    pub chosen: Option<Arc<dyn Fn(Method) -> EffectiveMethod + Send + Sync>>,
}

impl Hooked {
    /// Wraps the real files. If the hook returns an error, the operation fails with it and has no effect.
    pub fn new(hook: impl Fn(Operation) -> io::Result<()> + Send + Sync + 'static) -> Hooked {
        Hooked::around(OsIo::new(), move |operation, _| hook(operation).map(|()| Outcome::Proceed))
    }

    /// Wraps `io`. The hook also receives the method requested for the file, or [`Method::Auto`] for directory operations.
    pub fn around(
        io: impl Io,
        hook: impl Fn(Operation, Method) -> io::Result<Outcome> + Send + Sync + 'static,
    ) -> Hooked {
        Hooked {
            io: Arc::new(io),
            hook: Arc::new(hook),
            sparse_allocation: false,
            async_writes: false,
            chosen: None,
        }
    }
}

impl Io for Hooked {
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        (self.hook)(Operation::List, Method::Auto).and_then(|_| self.io.list(dir))
    }

    fn open(&self, path: &Path, access: Access, method: Method) -> io::Result<Box<dyn File>> {
        (self.hook)(Operation::Open(access), method)?;
        let file = Arc::new(Mutex::new(self.io.open(path, access, method)?));
        Ok(Box::new(HookedFile { file, method, io: self.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        (self.hook)(Operation::Rename, Method::Auto).and_then(|_| self.io.rename(from, to))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        (self.hook)(Operation::SyncDir, Method::Auto).and_then(|_| self.io.sync_dir(dir))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        (self.hook)(Operation::Remove, Method::Auto).and_then(|_| self.io.remove(path))
    }

    fn await_earlier_writes(&self, dir: &Path) -> io::Result<()> {
        self.io.await_earlier_writes(dir)
    }

    /// The hook does not see its operations.
    fn unsynced_file(&self, path: &Path) -> Option<Box<dyn UnsyncedFile>> {
        self.io.unsynced_file(path)
    }
}

#[derive(Clone)]
struct HookedFile {
    file: Arc<Mutex<Box<dyn File>>>,
    method: Method,
    io: Hooked,
}

impl HookedFile {
    fn file(&self) -> MutexGuard<'_, Box<dyn File>> {
        self.file.lock().expect("the lock is not poisoned")
    }

    fn hook(&self, operation: Operation) -> io::Result<Outcome> {
        (self.io.hook)(operation, self.method)
    }

    fn write_as(&self, operation: Operation, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        match self.hook(operation)? {
            Outcome::Proceed if operation == Operation::Write => self.file().write(offset, bytes),
            Outcome::Proceed => self.file().write_durable(offset, bytes),
            Outcome::Skip => Ok(bytes.len()),
            Outcome::Short(written) => Ok(written),
        }
    }
}

impl File for HookedFile {
    fn length(&self) -> io::Result<u64> {
        self.file().length()
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        self.hook(Operation::Read).and_then(|_| self.file().read_at(offset, into))
    }

    fn write_durable(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        self.write_as(Operation::WriteDurable, offset, bytes)
    }

    fn can_begin_durable(&self) -> bool {
        self.io.async_writes
    }

    fn begin_durable(
        &mut self,
        offset: u64,
        buffer: AlignedBuffer,
        bytes: usize,
    ) -> Result<Box<dyn AsyncWrite>, AlignedBuffer> {
        if !self.io.async_writes {
            return Err(buffer);
        }
        Ok(Box::new(DeferredWrite { file: self.clone(), offset, buffer, bytes }))
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        self.write_as(Operation::Write, offset, bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.hook(Operation::Sync).and_then(|_| self.file().sync())
    }

    fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        if bytes > self.length()? {
            self.hook(Operation::Grow)?;
        }
        self.file().allocate(bytes)
    }

    fn takes_space(&self) -> bool {
        !self.io.sparse_allocation
    }

    fn keep_space(&mut self, from: u64) -> io::Result<Overwriting> {
        self.file().keep_space(from)
    }

    fn chosen(&self) -> EffectiveMethod {
        self.io.chosen.as_ref().map_or_else(|| self.file().chosen(), |chosen| chosen(self.method))
    }
}

struct DeferredWrite {
    file: HookedFile,
    offset: u64,
    buffer: AlignedBuffer,
    bytes: usize,
}

impl AsyncWrite for DeferredWrite {
    fn has_ended(&mut self) -> bool {
        false
    }

    fn finish(mut self: Box<Self>) -> (AlignedBuffer, io::Result<usize>) {
        let allowed = self.file.hook(Operation::FinishWrite);
        let written =
            allowed.and_then(|_| self.file.write_durable(self.offset, &self.buffer.as_ref()[..self.bytes]));
        (self.buffer, written)
    }
}
