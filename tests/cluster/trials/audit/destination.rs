//! The destination of one member's audit log, with the collector that reads and rotates it.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::Member;
use rustix::fs::{CWD, Mode, OFlags};

use super::check::ROTATED;

const READ_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
pub(super) enum Kind {
    /// A file of its own
    File,
    /// A named pipe
    Pipe,
    /// Standard output and standard error are one socket, as under systemd
    Socket,
    /// They are one pipe, as after `2>&1 |`
    SharedPipe,
    /// They are one file, as after `> file 2>&1`
    SharedFile,
}

/// Clones share the collector.
#[derive(Clone)]
pub(super) struct Destination {
    pub(super) kind: Kind,
    path: PathBuf,
    collector: Rc<RefCell<Collector>>,
}

#[derive(Default)]
struct Collector {
    /// All that was read from a pipe or a socket, or the rotated files.
    kept: Vec<u8>,
    /// It never blocks.
    reader: Option<File>,
    is_paused: bool,
}

impl Collector {
    fn read(&mut self) -> io::Result<()> {
        let Some(reader) = self.reader.as_mut().filter(|_| !self.is_paused) else { return Ok(()) };
        match reader.read_to_end(&mut self.kept) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(()),
        }
    }

    /// A copy of a file, or the output of a killed process, may end within a line.
    fn end_line(&mut self) {
        if self.kept.last().is_some_and(|last| *last != b'\n') {
            self.kept.push(b'\n');
        }
    }
}

impl Destination {
    /// Sets the member's flag, and begins to collect.
    pub(super) fn prepare(kind: Kind, member: &mut Member) -> anyhow::Result<Self> {
        let destination = Self { kind, path: member.dir().join("audit"), collector: Rc::default() };
        let path = match kind {
            Kind::File | Kind::Pipe => destination.path.as_path(),
            Kind::Socket | Kind::SharedFile => Path::new("/dev/stdout"),
            Kind::SharedPipe => Path::new("-"),
        };
        member.set_flag(&format!("--audit-log-path={}", path.display()));
        if kind == Kind::Pipe {
            destination.create_pipe()?;
        }
        let collector = Rc::downgrade(&destination.collector);
        tokio::task::spawn_local(async move {
            // `text` reports a lasting error.
            while collector.upgrade().map(|collector| collector.borrow_mut().read()).is_some() {
                tokio::time::sleep(READ_INTERVAL).await;
            }
        });
        Ok(destination)
    }

    /// Starts the member, which must not be running, with new standard outputs if they are the destination.
    pub(super) fn start(&self, member: &mut Member) -> anyhow::Result<()> {
        self.collector.borrow_mut().read()?;
        self.collector.borrow_mut().end_line();
        let (reader, writer): (OwnedFd, OwnedFd) = match self.kind {
            Kind::File | Kind::Pipe => return member.start(),
            Kind::SharedFile => {
                self.keep_copy(&self.copy()?);
                return member.start_with_output(File::create(&self.path)?.into());
            }
            Kind::Socket => UnixStream::pair().map(|(reader, writer)| (reader.into(), writer.into()))?,
            Kind::SharedPipe => io::pipe().map(|(reader, writer)| (reader.into(), writer.into()))?,
        };
        rustix::io::ioctl_fionbio(&reader, true)?;
        self.collector.borrow_mut().reader = Some(reader.into());
        member.start_with_output(writer)
    }

    /// All that the collector has, in order.
    pub(super) fn text(&self) -> anyhow::Result<String> {
        let mut collector = self.collector.borrow_mut();
        collector.read()?;
        let files = [read_file(&self.renamed())?, self.copy()?].concat();
        Ok(String::from_utf8_lossy(&[&collector.kept[..], &files].concat()).into_owned())
    }

    /// The member's own log does not count, although it may have the same call.
    pub(super) fn has_line_with(&self, key: &str) -> anyhow::Result<bool> {
        Ok(self.text()?.contains(&format!("\"key\":\"{key}\"")))
    }

    fn renamed(&self) -> PathBuf {
        self.path.with_extension("1")
    }

    pub(super) fn rename(&self) -> io::Result<()> {
        fs::rename(&self.path, self.renamed())
    }

    /// As after a compression.
    pub(super) fn remove_renamed(&self) -> io::Result<()> {
        self.keep_copy(&fs::read(self.renamed())?);
        fs::remove_file(self.renamed())
    }

    /// Empty unless the destination is a file.
    pub(super) fn copy(&self) -> io::Result<Vec<u8>> {
        read_file(&self.path)
    }

    pub(super) fn keep_copy(&self, copy: &[u8]) {
        let mut collector = self.collector.borrow_mut();
        collector.kept.extend_from_slice(copy);
        collector.end_line();
        collector.kept.extend_from_slice(format!("{ROTATED}\n").as_bytes());
    }

    pub(super) fn truncate(&self) -> io::Result<()> {
        File::options().write(true).open(&self.path)?.set_len(0)
    }

    /// Also closes the reader of a pipe, and discards what that holds.
    pub(super) fn remove(&self) -> io::Result<()> {
        let mut collector = self.collector.borrow_mut();
        collector.reader = None;
        collector.end_line();
        fs::remove_file(&self.path)
    }

    pub(super) fn create_pipe(&self) -> io::Result<()> {
        rustix::fs::mkfifoat(CWD, &self.path, Mode::RUSR | Mode::WUSR)?;
        self.open_reader()
    }

    pub(super) fn open_reader(&self) -> io::Result<()> {
        let reader =
            rustix::fs::open(&self.path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
        let mut collector = self.collector.borrow_mut();
        collector.reader = Some(reader.into());
        collector.is_paused = false;
        Ok(())
    }

    pub(super) fn close_reader(&self) -> io::Result<()> {
        let mut collector = self.collector.borrow_mut();
        collector.read()?;
        collector.reader = None;
        Ok(())
    }

    /// Until the next `open_reader`.
    pub(super) fn stop_reading(&self) {
        self.collector.borrow_mut().is_paused = true;
    }

    /// Fails unless the pipe holds bytes.
    pub(super) fn check_unread(&self) -> anyhow::Result<()> {
        let collector = self.collector.borrow();
        let reader = collector.reader.as_ref().context("the pipe has no reader")?;
        ensure!(rustix::io::ioctl_fionread(reader)? > 0, "it is empty");
        Ok(())
    }
}

/// Empty unless the path is a regular file.
fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    if path.is_file() { fs::read(path) } else { Ok(Vec::new()) }
}
