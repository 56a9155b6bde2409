//! Writes audit lines to an output that cannot take back a partial write, and that the member's log may share: a pipe,
//! a socket, a device, or whatever the process has as standard output or standard error.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, OFlags, fcntl_getfl, fcntl_setfl, fstat, stat};
use rustix::stdio::{stderr, stdout};

/// Linux's `PIPE_BUF`: a pipe takes this much at once or not at all, so that no reader or other writer splits a line.
const ATOMIC_BYTES: usize = 4096;
/// While a named pipe is full, its path is checked at this interval.
const PATH_CHECK_INTERVAL: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// A write that failed after `written` bytes, which are whole lines.
pub(super) struct WriteError {
    pub(super) written: usize,
    pub(super) error: io::Error,
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> WriteError {
        WriteError { written: 0, error }
    }
}

pub(super) struct Stream {
    pub(super) file: File,
    /// `None` if it is inherited.
    path: Option<PathBuf>,
    is_stdout: bool,
    is_stderr: bool,
    /// The last write ended within a line.
    lacks_newline: bool,
}

/// Whether `path` leads to the open file.
pub(super) fn has_name(file: impl AsFd, path: &Path) -> bool {
    let both = fstat(file).ok().zip(stat(path).ok());
    both.is_some_and(|(open, named)| (open.st_dev, open.st_ino) == (named.st_dev, named.st_ino))
}

/// The standard outputs that `path` leads to. The usual names hold even without `/dev` and `/proc`.
fn standard_outputs(path: &Path) -> Vec<BorrowedFd<'static>> {
    let all = [(stdout(), "/dev/stdout"), (stderr(), "/dev/stderr")];
    let named = all.into_iter().filter(|(output, name)| path == Path::new(name) || has_name(output, path));
    named.map(|(output, _)| output).collect()
}

pub(super) fn is_standard_output(path: &Path) -> bool {
    !standard_outputs(path).is_empty()
}

/// After `> file`, a standard output writes at its own offset, and would overwrite what others have appended.
pub(super) fn append_to_standard_outputs(path: &Path) -> io::Result<()> {
    for output in standard_outputs(path) {
        if FileType::from_raw_mode(fstat(output)?.st_mode) == FileType::RegularFile {
            fcntl_setfl(output, fcntl_getfl(output)? | OFlags::APPEND)?;
        }
    }
    Ok(())
}

impl Stream {
    pub(super) fn named(file: File, path: &Path) -> Stream {
        Stream { file, path: Some(path.to_owned()), is_stdout: false, is_stderr: false, lacks_newline: false }
    }

    /// Uses the descriptor that the process has. A socket cannot be opened again, nor can a pipe of another user.
    pub(super) fn inherit(path: &Path) -> io::Result<Stream> {
        let output = *standard_outputs(path).first().ok_or(io::ErrorKind::NotFound)?;
        let id = |output| fstat(output).map(|open| (open.st_dev, open.st_ino));
        Ok(Stream {
            file: output.try_clone_to_owned()?.into(),
            path: None,
            is_stdout: id(output) == id(stdout()),
            is_stderr: id(output) == id(stderr()),
            lacks_newline: false,
        })
    }

    pub(super) fn has_unread_bytes(&self) -> bool {
        let is_pipe = self.file.metadata().is_ok_and(|open| open.file_type().is_fifo());
        is_pipe && rustix::io::ioctl_fionread(&self.file) != Ok(0)
    }

    /// Waits as long as the output is full.
    pub(super) fn write(&mut self, lines: &[u8]) -> Result<(), WriteError> {
        if self.lacks_newline {
            self.write_piece(b"\n")?;
        }
        let mut written = 0;
        while written < lines.len() {
            let piece = first_piece(&lines[written..]);
            self.write_piece(piece).map_err(|error| WriteError { written, error })?;
            written += piece.len();
        }
        Ok(())
    }

    fn write_piece(&mut self, mut piece: &[u8]) -> io::Result<()> {
        // The member's log takes these locks for each line, so it cannot write into a long line of ours.
        let _stdout = self.is_stdout.then(|| io::stdout().lock());
        let _stderr = self.is_stderr.then(|| io::stderr().lock());
        while !piece.is_empty() {
            match self.file.write(piece) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.lacks_newline = piece[written - 1] != b'\n';
                    piece = &piece[written..];
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.wait_for_room()?,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// May return early. Fails if the reader has stopped, and the path leads to another pipe by now.
    fn wait_for_room(&self) -> io::Result<()> {
        let ready = poll(&mut [PollFd::new(&self.file, PollFlags::OUT)], Some(&PATH_CHECK_INTERVAL));
        if ready == Ok(0) && self.path.as_ref().is_some_and(|path| !has_name(&self.file, path)) {
            return Err(io::Error::other("the pipe is full, and was removed or replaced"));
        }
        Ok(())
    }
}

/// The whole lines that fit into `ATOMIC_BYTES`, or else the first line.
fn first_piece(lines: &[u8]) -> &[u8] {
    let is_newline = |byte: &u8| *byte == b'\n';
    let last = lines[..lines.len().min(ATOMIC_BYTES)].iter().rposition(is_newline);
    last.or_else(|| lines.iter().position(is_newline)).map_or(lines, |end| &lines[..=end])
}
