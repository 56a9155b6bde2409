//! The limit on the length of files (`ulimit -f`).
//!
//! The kernel ends a process with `SIGXFSZ` if it writes beyond the limit, also within a file that is longer already. A
//! library may not handle signals, so it asks first.

use std::io;

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

/// The longest file that this process may write. A program can change that at any time.
pub fn max_file_bytes() -> u64 {
    getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX)
}

/// Fails with `EFBIG` if a write or a growth up to the offset `end` would exceed the limit.
pub fn check_file_size(end: u64) -> io::Result<()> {
    if end > max_file_bytes() { Err(Errno::FBIG.into()) } else { Ok(()) }
}

/// Writes a new file from its start, and fails as [`check_file_size`] does.
pub struct LimitedWriter<W> {
    file: W,
    written_bytes: u64,
}

impl<W> LimitedWriter<W> {
    /// `file` must be empty.
    pub fn new(file: W) -> LimitedWriter<W> {
        LimitedWriter { file, written_bytes: 0 }
    }
}

impl<W: io::Write> io::Write for LimitedWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        check_file_size(self.written_bytes + bytes.len() as u64)?;
        let written = self.file.write(bytes)?;
        self.written_bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
