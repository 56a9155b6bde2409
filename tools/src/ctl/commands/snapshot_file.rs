//! The output file of `snapshot save`. It keeps a temporary name until it is complete and its checksum matches.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use crate::cli::os_error;

/// The length of the SHA-256 hash that follows the database.
const HASH_BYTES: usize = 32;

/// Removes the temporary file if dropped before [`SnapshotFile::complete`].
pub(super) struct SnapshotFile {
    path: PathBuf,
    part: PathBuf,
    file: File,
    hash: Sha256,
    /// The size of the database, from the first message.
    total: Option<u64>,
    received: u64,
    trailer: Vec<u8>,
    is_complete: bool,
}

impl SnapshotFile {
    pub(super) fn create(path: &Path) -> Result<SnapshotFile, String> {
        let mut part = path.as_os_str().to_owned();
        part.push(".part");
        let part = PathBuf::from(part);
        // An existing file of that name may be a symlink, or readable by others.
        let _ = fs::remove_file(&part);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part);
        let name = part.display();
        let file =
            file.map_err(|error| format!("could not open {name} (open {name}: {})", os_error(&error)))?;
        Ok(SnapshotFile {
            path: path.to_owned(),
            part,
            file,
            hash: Sha256::new(),
            total: None,
            received: 0,
            trailer: Vec::new(),
            is_complete: false,
        })
    }

    pub(super) fn received(&self) -> u64 {
        self.received
    }

    pub(super) fn total(&self) -> u64 {
        self.total.unwrap_or_default()
    }

    /// Appends a chunk. `remaining` is the number of database bytes after it.
    pub(super) fn take(&mut self, blob: &[u8], remaining: u64) -> Result<(), String> {
        let total = *self.total.get_or_insert((blob.len() as u64).saturating_add(remaining));
        if self.received < total {
            self.received += blob.len() as u64;
            if self.received.checked_add(remaining) != Some(total) {
                return Err(format!("the snapshot size differs from the announced {total} bytes"));
            }
            self.hash.update(blob);
        } else {
            self.trailer.extend_from_slice(blob);
            if self.trailer.len() > HASH_BYTES {
                return Err(format!("received more than the announced {total} bytes"));
            }
        }
        self.file.write_all(blob).map_err(|error| {
            format!("could not write snapshot: write {}: {}", self.part.display(), os_error(&error))
        })
    }

    /// Verifies the hash, syncs the file and renames it to its final name.
    pub(super) fn complete(mut self) -> Result<(), String> {
        if self.trailer.len() != HASH_BYTES || self.received < self.total() {
            let bytes = self.received + self.trailer.len() as u64;
            return Err(format!("sha256 checksum not found [bytes: {bytes}]"));
        }
        if std::mem::take(&mut self.hash).finalize()[..] != self.trailer[..] {
            return Err("the received snapshot is corrupt: sha256 checksum mismatch".to_owned());
        }
        self.file.sync_all().map_err(|error| format!("could not fsync snapshot: {error}"))?;
        let (part, path) = (self.part.display(), self.path.display());
        if !self.owns_part_file() {
            return Err(format!(
                "could not rename {part} to {path} (it was removed, or replaced by another save)"
            ));
        }
        fs::rename(&self.part, &self.path).map_err(|error| {
            // Go checks for a directory before it calls rename.
            let why = if self.path.is_dir() { "file exists".to_owned() } else { os_error(&error) };
            format!("could not rename {part} to {path} (rename {part} {path}: {why})")
        })?;
        self.is_complete = true;
        base::files::sync_parent(&self.path)
            .map_err(|error| format!("could not fsync the directory of {path}: {error}"))
    }

    /// False if the temporary file was removed, or replaced by a later save to the same path.
    fn owns_part_file(&self) -> bool {
        let id = |found: fs::Metadata| (found.dev(), found.ino());
        self.part.symlink_metadata().map(id).ok() == self.file.metadata().map(id).ok()
    }
}

impl Drop for SnapshotFile {
    fn drop(&mut self) {
        if !self.is_complete && self.owns_part_file() {
            let _ = fs::remove_file(&self.part);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each chunk with the number of bytes that remain after it.
    type Messages<'m> = &'m [(&'m [u8], u64)];

    fn save(path: &Path, messages: Messages<'_>) -> Result<(), String> {
        let mut file = SnapshotFile::create(path)?;
        messages.iter().try_for_each(|(blob, remaining)| file.take(blob, *remaining))?;
        file.complete()
    }

    #[test]
    fn s27_does_not_follow_a_symlink_at_the_temporary_path() {
        let dir = tempfile::tempdir().unwrap();
        let letter = dir.path().join("letter");
        fs::write(&letter, "dear diary").unwrap();
        std::os::unix::fs::symlink(&letter, dir.path().join("db.part")).unwrap();
        save(&dir.path().join("db"), &[(b"data", 0), (&Sha256::digest(b"data"), 0)]).unwrap();
        assert_eq!(fs::read(&letter).unwrap(), b"dear diary");
    }

    #[test]
    fn an_overlapped_save_keeps_the_old_backup_and_the_other_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        fs::write(&path, "last night").unwrap();
        let mut first = SnapshotFile::create(&path).unwrap();
        let second = SnapshotFile::create(&path).unwrap();
        first.take(b"data", 0).unwrap();
        first.take(&Sha256::digest(b"data"), 0).unwrap();
        assert!(first.complete().unwrap_err().contains("another save"));
        assert_eq!(fs::read(&path).unwrap(), b"last night");
        assert!(second.owns_part_file());
    }

    #[test]
    fn renames_only_a_complete_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup.db");
        fs::write(&path, "the backup of yesterday").unwrap();
        let hash: [u8; 32] = Sha256::digest(b"database").into();
        let failures: [(Messages<'_>, &str); 6] = [
            (&[], "checksum not found [bytes: 0]"),
            (&[(b"data", 4)], "checksum not found [bytes: 4]"),
            (&[(b"data", 4), (b"base", 0)], "checksum not found [bytes: 8]"),
            (&[(b"data", 4), (b"case", 0), (&hash, 0)], "sha256 checksum mismatch"),
            (&[(b"data", 4), (b"base", 1), (&hash, 0)], "differs from the announced 8"),
            (&[(b"data", 4), (b"base", 0), (&hash, 0), (b"!", 0)], "received more than"),
        ];
        for (messages, expected) in failures {
            let error = save(&path, messages).unwrap_err();
            assert!(error.contains(expected), "{error}");
            assert_eq!(fs::read(&path).unwrap(), b"the backup of yesterday");
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "{expected}: no temporary file remains");
        }
        save(&path, &[(b"data", 4), (b"base", 0), (&hash, 0)]).unwrap();
        assert_eq!(fs::read(&path).unwrap(), [b"database", &hash[..]].concat());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
