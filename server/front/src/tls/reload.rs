//! What was read from files, and is read again when they are others.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::TlsError;

/// The kernel's clock for files ticks every 10 ms at worst: two changes within one tick look the same.
const TICK: Duration = Duration::from_millis(20);

/// The last good contents of some files.
#[derive(Debug)]
pub(super) struct Kept<T> {
    files: Vec<PathBuf>,
    read: fn(&[PathBuf]) -> Result<T, TlsError>,
    /// How the files looked before they were read; `None` if they may have changed since without looking different.
    seen: Option<Vec<Option<Stamp>>>,
    value: T,
}

impl<T> Kept<T> {
    pub(super) fn open(
        files: Vec<PathBuf>,
        read: fn(&[PathBuf]) -> Result<T, TlsError>,
    ) -> Result<Kept<T>, TlsError> {
        let seen = look(&files);
        let value = read(&files)?;
        Ok(Kept { files, read, seen, value })
    }

    pub(super) fn value(&self) -> &T {
        &self.value
    }

    /// Reads the files if they changed; true if there is a new value. `what` names them in the log. Asking costs one
    /// system call a file.
    pub(super) fn refresh(&mut self, what: &str) -> bool {
        let looks = look(&self.files);
        if looks.is_some() && looks == self.seen {
            return false;
        }
        self.seen = looks;
        match (self.read)(&self.files) {
            Ok(value) => {
                self.value = value;
                true
            }
            Err(error) => {
                tracing::warn!(%error, files = ?self.files, "cannot read {what} again; going on with the last ones");
                false
            }
        }
    }
}

/// One state of one file. Replacing and rewriting it, and turning a link to it, give another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    device: u64,
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl Stamp {
    fn of(path: &Path) -> Option<Stamp> {
        let found = std::fs::metadata(path).ok()?;
        Some(Stamp {
            device: found.dev(),
            inode: found.ino(),
            bytes: found.size(),
            modified: (found.mtime(), found.mtime_nsec()),
            changed: (found.ctime(), found.ctime_nsec()),
        })
    }

    fn is_settled(&self, now: Duration) -> bool {
        let changed = Duration::new(self.changed.0.max(0) as u64, self.changed.1.max(0) as u32);
        now > changed + TICK || changed > now + TICK
    }
}

/// One for each file, without those that are missing.
fn look(files: &[PathBuf]) -> Option<Vec<Option<Stamp>>> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let stamps: Vec<Option<Stamp>> = files.iter().map(|path| Stamp::of(path)).collect();
    stamps.iter().flatten().all(|stamp| stamp.is_settled(now)).then_some(stamps)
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
    fn a_broken_file_leaves_what_was() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("number");
        fs::write(&path, "1").unwrap();
        let mut kept = Kept::open(vec![path.clone()], number).unwrap();
        assert_eq!(*kept.value(), 1);
        // In place, of the same length and within the same tick; replaced by another file; broken; gone; back.
        fs::write(&path, "2").unwrap();
        assert!(kept.refresh("a number"));
        assert_eq!(*kept.value(), 2);
        fs::write(dir.path().join("other"), "3").unwrap();
        fs::rename(dir.path().join("other"), &path).unwrap();
        assert!(kept.refresh("a number"));
        fs::write(&path, "x").unwrap();
        assert!(!kept.refresh("a number"));
        fs::remove_file(&path).unwrap();
        assert!(!kept.refresh("a number"));
        assert_eq!(*kept.value(), 3);
        fs::write(&path, "4").unwrap();
        assert!(kept.refresh("a number"));
        assert_eq!(*kept.value(), 4);
    }

    #[test]
    fn a_file_that_rests_is_read_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("number");
        fs::write(&path, "1").unwrap();
        let mut kept = Kept::open(vec![path], number).unwrap();
        // Until its last change is older than a tick it may be read again.
        while kept.refresh("a number") {
            std::thread::yield_now();
        }
        assert!(kept.seen.is_some());
    }
}
