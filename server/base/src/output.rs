//! Writes a file that the user names, such as a report or a snapshot.
//!
//! | the path leads to | how it is written |
//! |---|---|
//! | a regular file, or nothing | as `FILE.part`, which is renamed when it is complete. An old file's owner stays, and so does a report's mode |
//! | a pipe or a device | it is opened once, and stays what it is |
//! | a descriptor, such as `/dev/stdout` or `-` | at its end, even if it is that of a regular file |
//!
//! Symbolic links are followed, also if their target does not exist yet.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{
    FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::files::{has_no_sync, private, sync_parent};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Access, access};
use rustix::io::Errno;

/// Linux's limit for one path.
const MAX_LINKS: usize = 40;
/// How often a named pipe is checked for a reader.
const OPEN_INTERVAL: Duration = Duration::from_millis(50);
/// How long a pipe must be full before the caller may give up.
const WRITE_TIMEOUT: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// What an output holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// Measurements. A new file has the usual mode, and is not synced.
    Report,
    /// Keys and values. Only its owner can read the file, and it is synced.
    UserData,
}

/// Where a path leads. Nothing is opened before [`Destination::open`].
#[derive(Debug)]
pub struct Destination {
    /// Without a link at its end, except for that of a descriptor.
    path: PathBuf,
    kind: Kind,
    existing: Option<Metadata>,
}

#[derive(Debug)]
enum Kind {
    File,
    Stream,
    /// A copy of the descriptor. It shares the position, and may be a socket, which cannot be opened by its name.
    Stdout(File),
    Stderr(File),
}

impl Destination {
    /// Follows the links of `path`.
    pub fn of(path: &Path) -> io::Result<Destination> {
        let mut path = path.to_owned();
        if path.as_os_str() == "-" {
            let stdout = duplicate(io::stdout())?;
            return Ok(Destination { path, existing: Some(stdout.metadata()?), kind: Kind::Stdout(stdout) });
        }
        for _ in 0..MAX_LINKS {
            if lists_descriptors(parent(&path)) {
                return Destination::of_descriptor(path);
            }
            // Creating the file reports why the path cannot be examined.
            let Ok(found) = path.symlink_metadata() else {
                return Ok(Destination { path, kind: Kind::File, existing: None });
            };
            let is_trusted = is_trusted(&found, &parent(&path).metadata()?);
            if found.is_file() || found.is_dir() {
                return Ok(Destination { path, kind: Kind::File, existing: is_trusted.then_some(found) });
            } else if !is_trusted {
                return Err(io::Error::other(
                    "another user has created it in a directory that all can write",
                ));
            } else if !found.is_symlink() {
                return Ok(Destination { path, kind: Kind::Stream, existing: Some(found) });
            }
            path = parent(&path).join(path.read_link()?);
        }
        Err(Errno::LOOP.into())
    }

    fn of_descriptor(path: PathBuf) -> io::Result<Destination> {
        let (found, stdout, stderr) = (path.metadata()?, duplicate(io::stdout())?, duplicate(io::stderr())?);
        let kind = match id(&found) {
            file if file == id(&stdout.metadata()?) => Kind::Stdout(stdout),
            file if file == id(&stderr.metadata()?) => Kind::Stderr(stderr),
            _ => Kind::Stream,
        };
        Ok(Destination { path, kind, existing: Some(found) })
    }

    /// If so, the program must print its tables and messages to stderr.
    pub fn is_stdout(&self) -> bool {
        matches!(self.kind, Kind::Stdout(_))
    }

    /// A stream takes one output. A file can be replaced again and again.
    pub fn is_stream(&self) -> bool {
        !matches!(self.kind, Kind::File)
    }

    /// Whether an output to one would replace or spoil an output to the other. They may share a terminal or `/dev/null`.
    pub fn overlaps(&self, other: &Destination) -> bool {
        let name = |path: &Path| Some(parent(path).canonicalize().ok()?.join(path.file_name()?));
        match (&self.existing, &other.existing) {
            (Some(one), Some(other)) => id(one) == id(other) && !one.file_type().is_char_device(),
            _ => name(&self.path) == name(&other.path),
        }
    }

    /// The name of a file until it is complete.
    pub fn part(&self) -> Option<PathBuf> {
        let mut part = self.path.clone().into_os_string();
        part.push(".part");
        (!self.is_stream()).then(|| part.into())
    }

    /// Fails if the output could not be written, so that long work does not end with that error. It changes no file, and
    /// opens no stream, whose reader would see its end.
    pub fn check(&self) -> io::Result<()> {
        match (&self.kind, &self.existing) {
            (Kind::Stdout(_) | Kind::Stderr(_), _) => return Ok(()),
            (_, Some(found)) if found.file_type().is_socket() => return Err(Errno::NXIO.into()),
            _ if self.path.is_dir() || self.path.file_name().is_none() => return Err(Errno::ISDIR.into()),
            (Kind::File, Some(_)) if is_mount_point(&self.path) => {
                return Err(io::Error::other("a mounted file cannot be replaced, so mount its directory"));
            }
            (_, Some(_)) => access(&self.path, Access::WRITE_OK)?,
            (_, None) => {}
        }
        self.part()
            .map_or(Ok(()), |part| self.create(&part, Content::Report).and_then(|_| fs::remove_file(part)))
    }

    /// Opens the output. While a pipe has no reader or stays full, it waits until `gives_up` returns true.
    pub fn open(&self, content: Content, gives_up: impl Fn() -> bool + 'static) -> io::Result<Output> {
        let part = self.part();
        let file = match (&self.kind, &part) {
            (Kind::Stdout(file) | Kind::Stderr(file), _) => file.try_clone()?,
            (_, Some(part)) => self.create(part, content)?,
            (_, None) => self.open_stream(&gives_up)?,
        };
        let file_type = file.metadata()?.file_type();
        let has_reader = !file_type.is_file() && !file_type.is_block_device();
        Ok(Output { file, path: self.path.clone(), part, content, has_reader, gives_up: Box::new(gives_up) })
    }

    fn create(&self, part: &Path, content: Content) -> io::Result<File> {
        // An existing file of that name may be a link, or readable by others.
        let _ = fs::remove_file(part);
        let old = self.existing.as_ref().filter(|old| old.is_file());
        let mut options =
            if content == Content::Report && old.is_none() { File::options() } else { private() };
        let file = options.write(true).create_new(true).open(part)?;
        if let Some(old) = old {
            // Only root can give a file away. The rights of the old group must not go to another one.
            let has_group = fchown(&file, Some(old.uid()), Some(old.gid())).is_ok()
                || fchown(&file, None, Some(old.gid())).is_ok();
            let kept = if has_group { 0o777 } else { 0o707 };
            if content == Content::Report {
                // Some file systems have no modes.
                let _ = file.set_permissions(Permissions::from_mode(old.mode() & kept));
            }
        }
        Ok(file)
    }

    fn open_stream(&self, gives_up: &dyn Fn() -> bool) -> io::Result<File> {
        let is = |test: fn(&Metadata) -> bool| self.existing.as_ref().is_some_and(test);
        let mut options = File::options();
        options.write(true).append(is(Metadata::is_file)).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY);
        loop {
            match options.open(&self.path) {
                Err(error)
                    if error.raw_os_error() == Some(libc::ENXIO)
                        && is(|found| found.file_type().is_fifo()) => {}
                opened => return opened,
            }
            if gives_up() {
                return Err(not_read());
            }
            std::thread::sleep(OPEN_INTERVAL);
        }
    }
}

/// An open output, without a buffer. If it is dropped before [`Output::complete`], the old file stays.
pub struct Output {
    file: File,
    path: PathBuf,
    /// `None` for a stream.
    part: Option<PathBuf>,
    content: Content,
    /// A write may have to wait for another process.
    has_reader: bool,
    gives_up: Box<dyn Fn() -> bool>,
}

impl Output {
    /// Gives a file its name.
    pub fn complete(self) -> io::Result<()> {
        let is_synced = self.content == Content::UserData && !self.has_reader;
        if is_synced {
            self.file.sync_all()?;
        }
        if self.part.is_none() {
            return Ok(());
        }
        let part = self.own_part().ok_or_else(|| {
            io::Error::other("its temporary file was removed, or replaced by another command")
        })?;
        fs::rename(part, &self.path)?;
        match is_synced.then(|| sync_parent(&self.path)) {
            Some(Err(error)) if !has_no_sync(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// `None` after the rename, and if a later output to the same path has taken the name.
    fn own_part(&self) -> Option<&Path> {
        let part = self.part.as_deref()?;
        (id(&part.symlink_metadata().ok()?) == id(&self.file.metadata().ok()?)).then_some(part)
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.has_reader {
            return self.file.write(bytes);
        }
        loop {
            match poll(&mut [PollFd::new(&self.file, PollFlags::OUT)], Some(&WRITE_TIMEOUT)) {
                Ok(0) if (self.gives_up)() => return Err(not_read()),
                Ok(0) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
                // Stdout blocks, but a pipe that is ready takes this much at once.
                Ok(_) => match self.file.write(&bytes[..bytes.len().min(libc::PIPE_BUF)]) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    written => return written,
                },
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if let Some(part) = self.own_part() {
            let _ = fs::remove_file(part);
        }
    }
}

fn not_read() -> io::Error {
    io::Error::other("nothing reads from it")
}

fn duplicate(stream: impl AsFd) -> io::Result<File> {
    Ok(stream.as_fd().try_clone_to_owned()?.into())
}

fn id(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn lists_descriptors(dir: &Path) -> bool {
    dir.canonicalize().is_ok_and(|dir| dir.ends_with("fd") && (dir.starts_with("/proc") || dir == *"/dev/fd"))
}

/// In a directory like `/tmp`, another user could prepare a name to get the output, or to direct it elsewhere. This is
/// the rule of Linux's `fs.protected_symlinks`.
fn is_trusted(file: &Metadata, dir: &Metadata) -> bool {
    const STICKY_AND_WRITABLE_BY_ALL: u32 = 0o1002;
    dir.mode() & STICKY_AND_WRITABLE_BY_ALL != STICKY_AND_WRITABLE_BY_ALL
        || [dir.uid(), rustix::process::geteuid().as_raw()].contains(&file.uid())
}

#[cfg(target_os = "linux")]
fn is_mount_point(path: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
    statx(CWD, path, AtFlags::empty(), StatxFlags::empty())
        .is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

#[cfg(not(target_os = "linux"))]
fn is_mount_point(_: &Path) -> bool {
    false
}
