//! The file `member/unsynced`: the writes that the library has acknowledged and not yet appended to the log.
//!
//! The kernel has them, so only a crash of the machine loses them. The file is emptied after each append, and removed
//! when the store is closed. After a crash, recovery appends its remaining entries to the log.
//! [`wal::UnsyncedEntries`] has the format.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::OFlags;

use super::StorageError;
use crate::data_dir::DataDir;

/// A larger buffer is freed after its write.
const MAX_BUFFER_BYTES: usize = 64 << 10;

fn path(data_dir: &DataDir) -> PathBuf {
    data_dir.member().path().join("unsynced")
}

fn failed(action: &'static str, data_dir: &DataDir) -> impl FnOnce(io::Error) -> StorageError {
    move |source| StorageError::Io { action, path: path(data_dir), source }
}

/// `None` if there is no such file.
pub fn read(data_dir: &DataDir) -> Result<Option<Bytes>, StorageError> {
    let locked = data_dir.locked(&path(data_dir))?;
    match fs::read(&locked) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        // A process of root's was killed before it gave its new file to the directory's owner.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && is_empty(&locked) => {
            Ok(Some(Bytes::new()))
        }
        Err(error) => Err(failed("read", data_dir)(error)),
        Ok(contents) => Ok(Some(contents.into())),
    }
}

fn is_empty(file: &Path) -> bool {
    file.metadata().is_ok_and(|found| found.len() == 0)
}

/// Appends those entries of the file's `contents` that continue the log.
pub(super) fn append_to_log(
    data_dir: &DataDir,
    io: &Arc<dyn wal::Io>,
    options: &wal::Options,
    contents: Bytes,
) -> Result<(), StorageError> {
    let failed = |error: wal::Error| StorageError::Log(error.into());
    // The log is opened as the library opens it, so that the segments that the library has reserved are used.
    let options = wal::Options {
        segment_bytes: wal::SMALL_SEGMENT_BYTES,
        watch: wal::SyncMonitor::default(),
        ..options.clone()
    };
    let (mut log, _, _) =
        wal::Wal::open_without_entries(data_dir.wal_dir(), Arc::clone(io), options).map_err(failed)?;
    log.grow_segments(wal::SMALL_SEGMENT_BYTES);
    let entries = log.append_unsynced(contents).map_err(failed)?;
    tracing::info!(entries, "appended the unsynced writes of an earlier process to the log");
    Ok(())
}

pub(super) fn remove(data_dir: &DataDir) -> Result<(), StorageError> {
    let locked = data_dir.locked(&path(data_dir))?;
    fs::remove_file(locked).map_err(failed("remove", data_dir))
}

/// Writes the file.
pub struct UnsyncedFile {
    data_dir: Arc<DataDir>,
    mode: Option<u32>,
    /// Opened by the first write, and closed while the store is idle.
    file: Option<File>,
    /// How many entries of the next append the file has.
    copied_entries: usize,
    /// Their length in the file.
    file_bytes: u64,
    buffer: Vec<u8>,
}

impl UnsyncedFile {
    pub fn new(data_dir: Arc<DataDir>, mode: Option<u32>) -> UnsyncedFile {
        UnsyncedFile { data_dir, mode, file: None, copied_entries: 0, file_bytes: 0, buffer: Vec::new() }
    }

    /// Adds those of the next append's entries that the file lacks, with one write. After an error the caller must
    /// append them all, and call [`UnsyncedFile::clear`].
    pub fn write(&mut self, log: &wal::Wal, entries: &[wal::Entry], vote: u64) -> io::Result<()> {
        if entries.len() == self.copied_entries {
            return Ok(());
        }
        let file = match self.file.take() {
            Some(file) => file,
            None => self.create()?,
        };
        let file = self.file.insert(file);

        log.encode_unsynced(entries, self.copied_entries, vote, &mut self.buffer);
        // The entries count even if the write fails, so that `clear` removes whatever the file has got of them.
        self.copied_entries = entries.len();
        self.file_bytes += self.buffer.len() as u64;
        let written =
            base::files::check_file_size(self.file_bytes).and_then(|()| file.write_all(&self.buffer));

        self.buffer.clear();
        self.buffer.shrink_to(MAX_BUFFER_BYTES);
        written
    }

    fn create(&self) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE;
        let file = self.data_dir.member().open_file(&path(&self.data_dir), flags)?;
        file.set_len(0)?;
        if let Some(mode) = self.mode {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        Ok(file)
    }

    /// Empties the file. The log must have all entries.
    pub fn clear(&mut self) {
        if self.copied_entries == 0 {
            return;
        }
        self.copied_entries = 0;
        self.file_bytes = 0;
        // A failure is harmless, because the old records no longer continue the log. The next write then opens and
        // empties the file again.
        if let Some(file) = &self.file
            && file.set_len(0).is_err()
        {
            self.file = None;
        }
    }

    pub fn close_if_empty(&mut self) {
        if self.copied_entries == 0 {
            self.file = None;
        }
    }

    /// Removes the file. The log must have all entries. If this fails, the next opening removes it.
    pub fn remove(self) {
        let _ = self.data_dir.member().remove_file(&path(&self.data_dir));
    }
}
