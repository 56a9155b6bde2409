//! Values that are loaded from files, and reloaded when the files change.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::TlsError;

/// File timestamps advance in ticks of up to 10 ms, so two changes within one tick look the same.
const TIMESTAMP_GRANULARITY: Duration = Duration::from_millis(20);

/// The last valid value loaded from some files.
#[derive(Debug)]
pub(super) struct Reloadable<T> {
    files: Vec<PathBuf>,
    read: fn(&[PathBuf]) -> Result<T, TlsError>,
    /// The stamps before the last read. `None` if they were too recent to reveal a further change.
    seen: Option<Vec<Option<FileStamp>>>,
    value: T,
}

impl<T> Reloadable<T> {
    pub(super) fn open(
        files: Vec<PathBuf>,
        read: fn(&[PathBuf]) -> Result<T, TlsError>,
    ) -> Result<Reloadable<T>, TlsError> {
        let seen = current_stamps(&files);
        let value = read(&files)?;
        Ok(Reloadable { files, read, seen, value })
    }

    pub(super) fn value(&self) -> &T {
        &self.value
    }

    /// Reloads the files if they have changed, and returns whether there is a new value. `what` names them in the log.
    /// The check costs one system call per file.
    pub(super) fn refresh(&mut self, what: &str) -> bool {
        let stamps = current_stamps(&self.files);
        if stamps.is_some() && stamps == self.seen {
            return false;
        }
        self.seen = stamps;
        match (self.read)(&self.files) {
            Ok(value) => {
                self.value = value;
                true
            }
            Err(error) => {
                tracing::warn!(%error, files = ?self.files, "failed to reload {what}; keeping the previous version");
                false
            }
        }
    }
}

/// Identifies a version of a file. It changes when the file is replaced or rewritten, or a symlink is retargeted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileStamp {
    device: u64,
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl FileStamp {
    fn of(path: &Path) -> Option<FileStamp> {
        let found = std::fs::metadata(path).ok()?;
        Some(FileStamp {
            device: found.dev(),
            inode: found.ino(),
            bytes: found.size(),
            modified: (found.mtime(), found.mtime_nsec()),
            changed: (found.ctime(), found.ctime_nsec()),
        })
    }

    fn is_stable(&self, now: Duration) -> bool {
        let changed = Duration::new(self.changed.0.max(0) as u64, self.changed.1.max(0) as u32);
        now > changed + TIMESTAMP_GRANULARITY || changed > now + TIMESTAMP_GRANULARITY
    }
}

/// One stamp per file, `None` for a missing file. Returns `None` if a stamp is too recent to rely on.
fn current_stamps(files: &[PathBuf]) -> Option<Vec<Option<FileStamp>>> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let stamps: Vec<Option<FileStamp>> = files.iter().map(|path| FileStamp::of(path)).collect();
    stamps.iter().flatten().all(|stamp| stamp.is_stable(now)).then_some(stamps)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn number(files: &[PathBuf]) -> Result<u32, TlsError> {
        let text = fs::read_to_string(&files[0]).map_err(|error| TlsError(error.to_string()))?;
        text.parse().map_err(|_| TlsError(format!("{text:?} is no number")))
    }

    #[test]
    fn keeps_the_last_valid_value_when_a_file_is_invalid() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("number");
        fs::write(&path, "1").unwrap();
        let mut reloadable = Reloadable::open(vec![path.clone()], number).unwrap();
        assert_eq!(*reloadable.value(), 1);
        // Rewritten with the same length within one tick; replaced; invalid; removed; restored.
        fs::write(&path, "2").unwrap();
        assert!(reloadable.refresh("a number"));
        assert_eq!(*reloadable.value(), 2);
        fs::write(dir.path().join("other"), "3").unwrap();
        fs::rename(dir.path().join("other"), &path).unwrap();
        assert!(reloadable.refresh("a number"));
        fs::write(&path, "x").unwrap();
        assert!(!reloadable.refresh("a number"));
        fs::remove_file(&path).unwrap();
        assert!(!reloadable.refresh("a number"));
        assert_eq!(*reloadable.value(), 3);
        fs::write(&path, "4").unwrap();
        assert!(reloadable.refresh("a number"));
        assert_eq!(*reloadable.value(), 4);
    }

    #[test]
    fn an_unchanged_file_is_not_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("number");
        fs::write(&path, "1").unwrap();
        let mut reloadable = Reloadable::open(vec![path], number).unwrap();
        // The file may be reread until its last change is older than a tick.
        while reloadable.refresh("a number") {
            std::thread::yield_now();
        }
        assert!(reloadable.seen.is_some());
    }
}
