//! The log's interface to the disk in memory.

use std::io;
use std::path::Path;

use wal::{Access, AlignedBuffer, AsyncWrite, EffectiveMethod, File, Io, Method, Overwriting, UnsyncedFile};

use crate::fake_disk::database::aligned;
use crate::fake_disk::{Disk, DiskFile, Op};

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

impl Disk {
    /// Runs the operation that `op` builds from the number of an existing file.
    fn call_on(&self, name: &str, op: impl FnOnce(usize) -> Op) -> io::Result<()> {
        let mut state = self.lock();
        match state.cache.names.get(name).copied() {
            Some(file) => state.call(op(file), name).map(drop),
            // The lookup itself can fail.
            None => state.call(Op::Open, name).and(Err(io::ErrorKind::NotFound.into())),
        }
    }
}

impl Io for Disk {
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.lock().call(Op::List, name_of(dir))?;
        Ok(self.names())
    }

    fn open(&self, path: &Path, access: Access, method: Method) -> io::Result<Box<dyn File>> {
        let (name, mut state) = (name_of(path), self.lock());
        let known = state.cache.names.get(name).copied();
        let file = known.unwrap_or(state.cache.files.len());
        if known.is_none() && access == Access::Create {
            state.call(Op::Create { name: name.to_owned(), file }, name)?;
        } else {
            state.call(Op::Open, name)?;
            known.ok_or(io::ErrorKind::NotFound)?;
        }
        let file = DiskFile { disk: self.clone(), file, name: name.into(), boot: state.boot };
        Ok(Box::new(LogFile { file, is_direct: !matches!(method, Method::Dsync | Method::Fdatasync) }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.call_on(name_of(from), |file| Op::Rename {
            from: name_of(from).into(),
            to: name_of(to).into(),
            file,
        })
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.lock().call(Op::SyncDir, name_of(dir)).map(drop)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.call_on(name_of(path), |file| Op::Remove { name: name_of(path).into(), file })
    }

    fn await_earlier_writes(&self, _: &Path) -> io::Result<()> {
        self.land_late_writes();
        Ok(())
    }

    fn unsynced_file(&self, path: &Path) -> Option<Box<dyn UnsyncedFile>> {
        Some(Box::new(CachedFile { disk: self.clone(), name: name_of(path).to_owned() }))
    }
}

/// A file that is only in the page cache.
struct CachedFile {
    disk: Disk,
    name: String,
}

impl UnsyncedFile for CachedFile {
    fn read(&self) -> io::Result<Vec<u8>> {
        Ok(self.disk.lock().unsynced_files.get(&self.name).ok_or(io::ErrorKind::NotFound)?.clone())
    }

    fn overwrite(&mut self, contents: &[u8]) -> io::Result<()> {
        self.disk.lock().unsynced_files.insert(self.name.clone(), contents.to_vec());
        Ok(())
    }

    fn remove(&mut self) -> io::Result<()> {
        self.disk.lock().unsynced_files.remove(&self.name).ok_or(io::ErrorKind::NotFound)?;
        Ok(())
    }
}

#[derive(Clone)]
struct LogFile {
    file: DiskFile,
    /// Opened with `O_DIRECT`.
    is_direct: bool,
}

impl File for LogFile {
    fn length(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        self.file.call(Op::Read)?;
        let (state, file, offset) = (self.file.disk.lock(), self.file.file, offset as usize);
        Ok(if self.is_direct {
            state.read_direct(file, offset, into)
        } else {
            state.cache.read(file, offset, into)
        })
    }

    fn write_durable(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        if self.file.disk.lock().behavior.write_then_sync {
            let written = self.write(offset, bytes)?;
            return self.sync().map(|()| written);
        }
        self.file.call(Op::WriteDurable { file: self.file.file, offset, bytes: aligned(offset, bytes) })
    }

    /// From now on a power cut may leave any sector of the write. It takes effect, or fails, when the log waits for it.
    fn can_begin_durable(&self) -> bool {
        self.is_direct && !self.file.disk.lock().behavior.blocking_writes
    }

    fn begin_durable(
        &mut self,
        offset: u64,
        buffer: AlignedBuffer,
        bytes: usize,
    ) -> Result<Box<dyn AsyncWrite>, AlignedBuffer> {
        let mut state = self.file.disk.lock();
        if !self.is_direct || state.behavior.blocking_writes || state.boot != self.file.boot {
            return Err(buffer);
        }
        state.record(Op::Submit { file: self.file.file, offset, bytes: buffer.as_ref()[..bytes].into() });
        state.writes_in_flight += 1;
        let polls_left = state.behavior.polls_per_write;
        Ok(Box::new(PendingWrite { file: self.clone(), offset, buffer: Some(buffer), bytes, polls_left }))
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        self.file.call(Op::Write { file: self.file.file, offset, bytes: aligned(offset, bytes) })
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync()
    }

    fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn keep_space(&mut self, _: u64) -> io::Result<Overwriting> {
        let copies = self.file.disk.lock().behavior.copy_on_write;
        Ok(if copies { Overwriting::AlwaysElsewhere } else { Overwriting::InPlace })
    }

    fn chosen(&self) -> EffectiveMethod {
        EffectiveMethod { method: Method::DirectDsync, refused: None }
    }
}

struct PendingWrite {
    file: LogFile,
    offset: u64,
    /// `None` once the write has completed.
    buffer: Option<AlignedBuffer>,
    bytes: usize,
    polls_left: Option<u32>,
}

impl PendingWrite {
    fn complete(&mut self) -> Option<(AlignedBuffer, io::Result<usize>)> {
        let buffer = self.buffer.take()?;
        let written = self.file.write_durable(self.offset, &buffer.as_ref()[..self.bytes]);
        let mut state = self.file.file.disk.lock();
        if state.boot == self.file.file.boot {
            state.writes_in_flight -= 1;
            if written.is_err() {
                state.record(Op::Abort { file: self.file.file.file, offset: self.offset });
            }
        }
        Some((buffer, written))
    }
}

impl AsyncWrite for PendingWrite {
    fn has_ended(&mut self) -> bool {
        let has_ended = self.polls_left == Some(0);
        self.polls_left = self.polls_left.map(|left| left.saturating_sub(1));
        has_ended
    }

    fn finish(mut self: Box<Self>) -> (AlignedBuffer, io::Result<usize>) {
        self.complete().expect("a write completes once")
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        self.complete();
    }
}
