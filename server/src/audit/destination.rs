//! Where the audit log goes: a file or a named pipe, whose path is followed, or an inherited output of the process.
//!
//! A destination also notices when lines that it has written may never reach a reader, and keeps that as a [`Loss`].

use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use base::mutants::fault;
use rustix::fs::OFlags;
use rustix::io::Errno;

use super::loss::{FileWatch, Loss};
use super::stream::{self, Stream, WriteError, has_name};
use crate::config::{AuditSettings, Rotation};
use crate::logging::check_writable;
use crate::logging::rotated::RotatedFile;

const NO_ROTATION: Rotation = Rotation { largest_bytes: u64::MAX, days: 0, backups: 0, compress: false };

/// What the audit log's thread needs of its destination.
pub(super) trait LineSink {
    /// Prepares the next write. Returns why lines that were written earlier may be missing, once for each loss.
    fn prepare(&mut self) -> Option<Loss>;
    fn write(&mut self, lines: &[u8]) -> Result<(), WriteError>;
}

pub(crate) struct Destination {
    path: PathBuf,
    rotation: Rotation,
    output: Output,
    /// `Some` while the output is a regular file.
    watch: Option<FileWatch>,
}

enum Output {
    File(RotatedFile),
    /// A named pipe or a device.
    Opened(Stream),
    /// Standard output or standard error, which is never opened again.
    Inherited(Stream),
    /// The last attempt to open the path failed. A pipe has not had a reader yet, or has been removed.
    Closed {
        error: io::Error,
        /// The mode with which to create a missing file. `None` for a pipe, which its reader creates.
        mode: Option<u32>,
    },
}

/// Fails if a start could not open the destination. Changes nothing.
pub(crate) fn check(settings: &AuditSettings) -> anyhow::Result<()> {
    let path = &settings.path;
    let check = || {
        if is_inherited(path) {
            return Ok(());
        }
        check_kind(settings)?;
        anyhow::Ok(check_writable(path)?)
    };
    check().with_context(|| format!("cannot write to --audit-log-path {path:?}"))
}

/// A regular file under its own name can be renamed and rotated, so it is opened even if it is also an output.
fn is_inherited(path: &Path) -> bool {
    stream::is_standard_output(path) && !is_plain_file(path)
}

fn is_plain_file(path: &Path) -> bool {
    path.is_file() && !path.is_symlink()
}

fn check_kind(settings: &AuditSettings) -> anyhow::Result<()> {
    let Ok(named) = fs::metadata(&settings.path) else { return Ok(()) };
    if named.is_dir() {
        bail!("it is a directory");
    }
    if named.file_type().is_socket() {
        bail!("it is a socket, which works only as standard output or standard error");
    }
    let is_same = |log: Metadata| (log.dev(), log.ino()) == (named.dev(), named.ino());
    if named.is_file() && settings.log_files.iter().flat_map(fs::metadata).any(is_same) {
        bail!("it is the same file as one of --log-outputs");
    }
    Ok(())
}

/// Never waits.
fn open_path(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let flags = (OFlags::NONBLOCK | OFlags::NOCTTY).bits().cast_signed();
    options.append(true).custom_flags(flags).open(path).map_err(|error| {
        let is_pipe = fs::metadata(path).is_ok_and(|named| named.file_type().is_fifo());
        if is_pipe && Errno::from_io_error(&error) == Some(Errno::NXIO) {
            return io::Error::new(io::ErrorKind::BrokenPipe, "the pipe has no reader");
        }
        error
    })
}

impl Destination {
    pub(super) fn open(settings: &AuditSettings) -> anyhow::Result<Destination> {
        let path = &settings.path;
        stream::append_to_standard_outputs(path)?;
        if is_inherited(path) {
            let stream = Stream::inherit(path)?;
            let watch = FileWatch::start(&stream.file, path);
            let output = Output::Inherited(stream);
            return Ok(Destination { path: path.clone(), rotation: NO_ROTATION, output, watch });
        }
        check_kind(settings)?;
        let rotation = settings.rotation.filter(|_| !path.is_symlink()).unwrap_or(NO_ROTATION);
        let output = Output::Closed { error: io::ErrorKind::NotConnected.into(), mode: None };
        let mut destination = Destination { path: path.clone(), rotation, output, watch: None };
        match open_path(path, base::files::private().create(true)) {
            Ok(file) => destination.switch_to(file)?,
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
            Err(error) => return Err(error.into()),
        }
        Ok(destination)
    }

    /// A pipe cannot be synced, and a failure can no longer be marked.
    pub(super) fn sync(&self) {
        if let Some(file) = self.file() {
            let _ = file.sync_data();
        }
    }

    fn file(&self) -> Option<&File> {
        match &self.output {
            Output::File(rotated) => Some(&rotated.file),
            Output::Opened(stream) | Output::Inherited(stream) => Some(&stream.file),
            Output::Closed { .. } => None,
        }
    }

    fn switch_to(&mut self, file: File) -> io::Result<()> {
        let watch = FileWatch::start(&file, &self.path);
        match &mut self.output {
            _ if watch.is_none() => self.output = Output::Opened(Stream::named(file, &self.path)),
            Output::File(rotated) => rotated.replace(file)?,
            _ => self.output = Output::File(RotatedFile::with_file(&self.path, file, self.rotation)?),
        }
        self.watch = watch;
        Ok(())
    }

    /// Opens the path again if it leads elsewhere by now. Returns what may have been lost with the old output.
    fn follow_path(&mut self) -> Option<Loss> {
        if self.file().is_some_and(|file| has_name(file, &self.path)) {
            return None;
        }
        let open = self.file().and_then(|file| file.metadata().ok());
        let is_removed = open.as_ref().is_none_or(|open| open.nlink() == 0);
        let (mode, loss) = match &self.output {
            Output::Inherited(_) => return None,
            Output::File(rotated) => {
                fault!(AuditFault::KeepsRenamedFile, return None);
                let loss = self.watch.as_ref().and_then(|watch| watch.removal(&rotated.file));
                (open.map(|open| open.mode()), loss)
            }
            Output::Opened(stream) => (None, stream.has_unread_bytes().then_some(Loss::Unread)),
            Output::Closed { mode, .. } => (*mode, None),
        };
        // A file that replaces another gets its mode. A pipe is not created.
        match open_path(&self.path, File::options().create(mode.is_some()).mode(mode.unwrap_or(0)))
            .and_then(|file| self.switch_to(file))
        {
            Ok(()) => loss,
            // A renamed file or pipe can still be read.
            Err(_) if !is_removed => None,
            Err(error) => {
                self.output = Output::Closed { error, mode };
                self.watch = None;
                loss
            }
        }
    }
}

impl LineSink for Destination {
    fn prepare(&mut self) -> Option<Loss> {
        let mut watch = self.watch.take();
        let truncation = watch.as_mut().zip(self.file()).and_then(|(watch, file)| watch.truncation(file));
        self.watch = watch;
        self.follow_path().or(truncation)
    }

    fn write(&mut self, lines: &[u8]) -> Result<(), WriteError> {
        let (result, file) = match &mut self.output {
            Output::File(rotated) => {
                let result = rotated.read_length().and_then(|()| rotated.write(lines));
                (result.map_err(WriteError::from), &rotated.file)
            }
            Output::Opened(stream) | Output::Inherited(stream) => (stream.write(lines), &stream.file),
            Output::Closed { error, .. } => {
                return Err(io::Error::new(error.kind(), error.to_string()).into());
            }
        };
        match &mut self.watch {
            Some(watch) if result.is_ok() && watch.is_of(file) => watch.appended(lines.len()),
            // The file was rotated, or a failed write has left an unknown length.
            Some(_) => self.watch = FileWatch::start(file, &self.path),
            None => {}
        }
        result
    }
}
