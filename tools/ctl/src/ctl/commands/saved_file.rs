//! The file of `snapshot save`: under another name until all of it has come and is what was sent.

use crate::cli::os_error;
use sha2::{Digest as _, Sha256};
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// Of SHA-256: what comes behind the database.
const HASH_BYTES: usize = 32;

/// Gone when it is dropped before [`SavedFile::complete`].
pub(super) struct SavedFile {
    path: PathBuf,
    part: PathBuf,
    file: File,
    hash: Sha256,
    /// Of the database, as the first message says.
    total: Option<u64>,
    received: u64,
    trailer: Vec<u8>,
    is_complete: bool,
}

impl SavedFile {
    pub(super) fn create(path: &Path) -> Result<SavedFile, String> {
        let mut part = path.as_os_str().to_owned();
        part.push(".part");
        let part = PathBuf::from(part);
        // What has that name may be a link to another file, or open to others.
        let _ = fs::remove_file(&part);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part);
        let name = part.display();
        let file =
            file.map_err(|error| format!("could not open {name} (open {name}: {})", os_error(&error)))?;
        Ok(SavedFile {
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

    /// Bytes of the database that have come.
    pub(super) fn received(&self) -> u64 {
        self.received
    }

    /// Bytes of the database that there are.
    pub(super) fn total(&self) -> u64 {
        self.total.unwrap_or_default()
    }

    /// Takes the next bytes, behind which `remaining` are left.
    pub(super) fn take(&mut self, blob: &[u8], remaining: u64) -> Result<(), String> {
        let total = *self.total.get_or_insert((blob.len() as u64).saturating_add(remaining));
        if self.received < total {
            self.received += blob.len() as u64;
            if self.received.checked_add(remaining) != Some(total) {
                return Err(format!("the snapshot has other bytes than the {total} that were announced"));
            }
            self.hash.update(blob);
        } else {
            self.trailer.extend_from_slice(blob);
            if self.trailer.len() > HASH_BYTES {
                return Err(format!("more bytes came than the {total} that were announced"));
            }
        }
        self.file.write_all(blob).map_err(|error| {
            format!("could not write snapshot: write {}: {}", self.part.display(), os_error(&error))
        })
    }

    /// Compares what came with its hash, makes it durable and gives it its name.
    pub(super) fn complete(mut self) -> Result<(), String> {
        if self.trailer.len() != HASH_BYTES || self.received < self.total() {
            let bytes = self.received + self.trailer.len() as u64;
            return Err(format!("sha256 checksum not found [bytes: {bytes}]"));
        }
        if std::mem::take(&mut self.hash).finalize()[..] != self.trailer[..] {
            return Err("what came is not what was sent: its sha256 checksum is another one".to_owned());
        }
        self.file.sync_all().map_err(|error| format!("could not fsync snapshot: {error}"))?;
        let (part, path) = (self.part.display(), self.path.display());
        if !self.has_its_name() {
            return Err(format!(
                "could not rename {part} to {path} (it was removed, or replaced by another save)"
            ));
        }
        fs::rename(&self.part, &self.path).map_err(|error| {
            // Go looks for a directory before it asks the system.
            let why = if self.path.is_dir() { "file exists".to_owned() } else { os_error(&error) };
            format!("could not rename {part} to {path} (rename {part} {path}: {why})")
        })?;
        self.is_complete = true;
        files::sync_parent(&self.path)
            .map_err(|error| format!("could not fsync the directory of {path}: {error}"))
    }

    /// A later save to the same path takes the part's name for a file of its own.
    fn has_its_name(&self) -> bool {
        let id = |found: fs::Metadata| (found.dev(), found.ino());
        self.part.symlink_metadata().map(id).ok() == self.file.metadata().map(id).ok()
    }
}

impl Drop for SavedFile {
    fn drop(&mut self) {
        if !self.is_complete && self.has_its_name() {
            let _ = fs::remove_file(&self.part);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes, and how many are left behind them.
    type Messages<'m> = &'m [(&'m [u8], u64)];

    fn save(path: &Path, messages: Messages<'_>) -> Result<(), String> {
        let mut file = SavedFile::create(path)?;
        messages.iter().try_for_each(|(blob, remaining)| file.take(blob, *remaining))?;
        file.complete()
    }

    #[test]
    fn s27_a_link_in_place_of_the_part_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let letter = dir.path().join("letter");
        fs::write(&letter, "dear diary").unwrap();
        std::os::unix::fs::symlink(&letter, dir.path().join("db.part")).unwrap();
        save(&dir.path().join("db"), &[(b"data", 0), (&Sha256::digest(b"data"), 0)]).unwrap();
        assert_eq!(fs::read(&letter).unwrap(), b"dear diary");
    }

    #[test]
    fn a_save_that_another_overlaps_leaves_the_last_backup_and_the_others_part() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        fs::write(&path, "last night").unwrap();
        let mut first = SavedFile::create(&path).unwrap();
        let second = SavedFile::create(&path).unwrap();
        first.take(b"data", 0).unwrap();
        first.take(&Sha256::digest(b"data"), 0).unwrap();
        assert!(first.complete().unwrap_err().contains("another save"));
        assert_eq!(fs::read(&path).unwrap(), b"last night");
        assert!(second.has_its_name());
    }

    #[test]
    fn only_what_is_whole_gets_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup.db");
        fs::write(&path, "the backup of yesterday").unwrap();
        let hash: [u8; 32] = Sha256::digest(b"database").into();
        let failures: [(Messages<'_>, &str); 6] = [
            (&[], "checksum not found [bytes: 0]"),
            (&[(b"data", 4)], "checksum not found [bytes: 4]"),
            (&[(b"data", 4), (b"base", 0)], "checksum not found [bytes: 8]"),
            (&[(b"data", 4), (b"case", 0), (&hash, 0)], "its sha256 checksum is another one"),
            (&[(b"data", 4), (b"base", 1), (&hash, 0)], "other bytes than the 8"),
            (&[(b"data", 4), (b"base", 0), (&hash, 0), (b"!", 0)], "more bytes came"),
        ];
        for (messages, expected) in failures {
            let error = save(&path, messages).unwrap_err();
            assert!(error.contains(expected), "{error}");
            assert_eq!(fs::read(&path).unwrap(), b"the backup of yesterday");
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "{expected}: nothing else is left");
        }
        save(&path, &[(b"data", 4), (b"base", 0), (&hash, 0)]).unwrap();
        assert_eq!(fs::read(&path).unwrap(), [b"database", &hash[..]].concat());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
