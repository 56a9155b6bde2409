//! The file that `watch` writes to.

use std::path::PathBuf;

use bench::measure::{AlignedBuffer, Error, Result, WalMethod};
use wal::{Access, File, Io, Method, OsIo};

use super::Arguments;
use crate::matrix::check_full_write;

/// The number of blocks in the file.
const WRITES: u64 = 64;

/// A small, preallocated file whose blocks are overwritten in rotation.
pub(super) struct Probe {
    path: PathBuf,
    io: OsIo,
    requested: Method,
    /// `None` after an error, when the cached contents may differ from the disk.
    file: Option<Box<dyn File>>,
    bytes: AlignedBuffer,
    next: u64,
}

impl Probe {
    pub(super) fn file_bytes(bytes: usize) -> u64 {
        WRITES * bytes as u64
    }

    pub(super) fn create(path: PathBuf, arguments: &Arguments) -> Result<Probe> {
        let mut bytes = AlignedBuffer::new(arguments.bytes);
        bytes.as_mut_slice().fill(0x5a);
        let requested = arguments.method.method();
        let mut probe = Probe { path, io: OsIo::new(), requested, file: None, bytes, next: 0 };
        probe.open()?;
        Ok(probe)
    }

    fn open(&mut self) -> Result<()> {
        let io = |what| Error::io(what, &self.path);
        let mut file = self.io.open(&self.path, Access::Create, self.requested).map_err(io("open"))?;
        let length = self.bytes.as_slice().len();
        file.allocate(Self::file_bytes(length)).map_err(io("allocate"))?;
        for number in 0..WRITES {
            let written = file.write(number * length as u64, self.bytes.as_slice()).map_err(io("write"))?;
            check_full_write(written, length).map_err(io("write"))?;
        }
        file.sync().map_err(io("sync"))?;
        self.file = Some(file);
        Ok(())
    }

    pub(super) fn method(&self) -> String {
        let chosen = self.file.as_ref().map(|file| file.chosen().method);
        WalMethod::from(chosen.unwrap_or(self.requested)).name()
    }

    /// Makes one durable write. After a failure, it first rewrites the file.
    pub(super) fn write(&mut self) -> Result<()> {
        if self.file.is_none() {
            self.open()?;
        }
        let length = self.bytes.as_slice().len();
        let file = self.file.as_mut().expect("opened above");
        let written = file.write_durable(self.next * length as u64, self.bytes.as_slice());
        let written = written.and_then(|written| check_full_write(written, length));
        if written.is_err() {
            self.file = None;
        }
        self.next = (self.next + 1) % WRITES;
        written.map_err(Error::io("write durably", &self.path))
    }
}
