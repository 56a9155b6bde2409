//! The file `member/unsynced`: the writes that the library has acknowledged and not yet appended to the log.
//!
//! The kernel has them, so only a crash of the machine loses them. The file is emptied after each append, and removed
//! when the store is closed. After a crash, recovery appends its remaining entries to the log.
//! [`wal::UnsyncedEntries`] has the format.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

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
pub(crate) fn read(data_dir: &DataDir) -> Result<Option<Bytes>, StorageError> {
    match fs::read(data_dir.locked(&path(data_dir))?) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        contents => Ok(Some(contents.map_err(failed("read", data_dir))?.into())),
    }
}

/// Appends the entries to the log, if there is one, and removes the file. After an error the file stays.
pub(crate) fn recover(
    data_dir: &DataDir,
    log: Option<(&Arc<dyn wal::Io>, &wal::Options)>,
) -> Result<(), StorageError> {
    let Some(contents) = read(data_dir)? else { return Ok(()) };
    if let Some((io, options)) = log.filter(|_| !contents.is_empty()) {
        let entries = append(data_dir.wal_dir(), io, options, contents);
        let entries = entries.map_err(|error| StorageError::Log(error.into()))?;
        tracing::info!(entries, "appended the unsynced writes of an earlier process to the log");
    }
    fs::remove_file(data_dir.locked(&path(data_dir))?).map_err(failed("remove", data_dir))
}

fn append(
    dir: &Path,
    io: &Arc<dyn wal::Io>,
    options: &wal::Options,
    file: Bytes,
) -> Result<usize, wal::Error> {
    // As the library opens a log, so that the segments that it has reserved are used.
    let options = wal::Options {
        segment_bytes: wal::SMALL_SEGMENT_BYTES,
        watch: wal::SyncMonitor::default(),
        ..options.clone()
    };
    let (mut log, _, _) = wal::Wal::open_without_entries(dir, Arc::clone(io), options)?;
    log.grow_segments(wal::SMALL_SEGMENT_BYTES);
    log.append_unsynced(file)
}

/// Writes the file.
pub(crate) struct UnsyncedFile {
    data_dir: Arc<DataDir>,
    mode: Option<u32>,
    /// Opened by the first write, and closed while the store is idle.
    file: Option<File>,
    /// The entries of the next append that the file has.
    entries: usize,
    buffer: Vec<u8>,
}

impl UnsyncedFile {
    pub(crate) fn new(data_dir: Arc<DataDir>, mode: Option<u32>) -> UnsyncedFile {
        UnsyncedFile { data_dir, mode, file: None, entries: 0, buffer: Vec::new() }
    }

    /// Adds those of the next append's entries that the file lacks, with one write. After an error the caller must
    /// append them all, and call [`UnsyncedFile::clear`].
    pub(crate) fn write(&mut self, log: &wal::Wal, entries: &[wal::Entry], vote: u64) -> io::Result<()> {
        if entries.len() == self.entries {
            return Ok(());
        }
        let file = match self.file.take() {
            Some(file) => file,
            None => self.create()?,
        };
        log.encode_unsynced(
            entries,
            std::mem::replace(&mut self.entries, entries.len()),
            vote,
            &mut self.buffer,
        );
        let written = self.file.insert(file).write_all(&self.buffer);
        self.buffer.clear();
        self.buffer.shrink_to(MAX_BUFFER_BYTES);
        written
    }

    fn create(&self) -> io::Result<File> {
        let path = self.data_dir.member().resolve(&path(&self.data_dir))?;
        let file = File::options().append(true).create(true).mode(0o600).open(path)?;
        file.set_len(0)?;
        self.mode.iter().try_for_each(|mode| file.set_permissions(Permissions::from_mode(*mode)))?;
        Ok(file)
    }

    /// The log has all entries. If this fails, the old records no longer continue the log, and the next write tries again.
    pub(crate) fn clear(&mut self) {
        if std::mem::take(&mut self.entries) > 0 {
            self.file.take_if(|file| file.set_len(0).is_err());
        }
    }

    pub(crate) fn close_if_empty(&mut self) {
        self.file.take_if(|_| self.entries == 0);
    }

    /// The log has all entries. If this fails, the next opening removes the file.
    pub(crate) fn remove(self) {
        let _ = self.data_dir.member().resolve(&path(&self.data_dir)).and_then(fs::remove_file);
    }
}
