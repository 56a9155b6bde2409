//! Notices that another program has discarded lines of the audit log after they were written.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Enough for the time in the first line, of the audit log or of the member's log.
const HEAD_BYTES: usize = 64;

/// Why an unknown number of earlier lines may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// The file has become shorter. A copy that was made before may lack the last lines.
    Truncated,
    /// The file was removed without being renamed first. The same holds for a copy.
    Removed,
    /// The pipe was replaced while it held lines.
    Unread,
}

impl Loss {
    /// The `reason` of a gap.
    pub(super) fn name(self) -> &'static str {
        match self {
            Loss::Truncated => "truncated",
            Loss::Removed => "removed",
            Loss::Unread => "unread",
        }
    }
}

/// What is known of an open regular file.
pub(super) struct FileWatch {
    /// The device and the inode.
    id: (u64, u64),
    /// As the kernel reported it at the start.
    name: Option<PathBuf>,
    /// The file has at least this length.
    length: u64,
    /// `None` without the permission to read.
    reader: Option<File>,
    /// The first bytes. They show a truncation even if the member's log has filled a shared file again.
    head: Vec<u8>,
}

impl FileWatch {
    /// `None` if it is not a regular file.
    pub(super) fn start(file: &File, path: &Path) -> Option<FileWatch> {
        let open = file.metadata().ok().filter(fs::Metadata::is_file)?;
        let id = (open.dev(), open.ino());
        let reader = open_reader(path).filter(|reader| id_of(reader) == Some(id));
        let mut watch =
            FileWatch { id, name: kernel_name(file), length: open.len(), reader, head: Vec::new() };
        watch.head = watch.read_head();
        Some(watch)
    }

    pub(super) fn is_of(&self, file: &File) -> bool {
        id_of(file) == Some(self.id)
    }

    /// Adds to the expected length instead of reading it, so that a truncation during the write is noticed too.
    pub(super) fn appended(&mut self, bytes: usize) {
        self.length += bytes as u64;
        if self.head.is_empty() {
            self.head = self.read_head();
        }
    }

    /// Whether the file was truncated since the last call.
    pub(super) fn truncation(&mut self, file: &File) -> Option<Loss> {
        let length = file.metadata().ok()?.len();
        let head = self.read_head();
        let is_intact = length >= self.length && head.starts_with(&self.head);
        self.length = length;
        self.head = head;
        (!is_intact).then_some(Loss::Truncated)
    }

    /// Whether the file was removed under its own name. Rotation renames it first, and may then compress and remove it.
    pub(super) fn removal(&self, file: &File) -> Option<Loss> {
        let is_removed = file.metadata().is_ok_and(|open| open.nlink() == 0);
        let was_renamed = self.name.as_ref().zip(kernel_name(file)).is_some_and(|(first, last)| {
            last.to_string_lossy().trim_end_matches(" (deleted)") != first.to_string_lossy()
        });
        (is_removed && !was_renamed).then_some(Loss::Removed)
    }

    fn read_head(&self) -> Vec<u8> {
        let mut head = [0; HEAD_BYTES];
        let length = self.reader.as_ref().and_then(|reader| reader.read_at(&mut head, 0).ok());
        head[..length.unwrap_or(0)].to_vec()
    }
}

/// Does not wait, because the path may have become a pipe.
fn open_reader(path: &Path) -> Option<File> {
    use rustix::fs::{Mode, OFlags};
    rustix::fs::open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())
        .ok()
        .map(File::from)
}

fn id_of(file: &File) -> Option<(u64, u64)> {
    file.metadata().ok().map(|open| (open.dev(), open.ino()))
}

fn kernel_name(file: &File) -> Option<PathBuf> {
    fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()
}
