//! Values that are loaded from files, and reloaded when the files change.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::text::since_epoch;
use base::threads::lock;
use rustls::sign::CertifiedKey;

use super::TlsError;
use super::certificate_file::{CertificateExpiry, CertificateFile, Logged, Purpose};
use crate::tls::KeyPairError;

/// File timestamps advance in ticks of up to 10 ms, so two changes within one tick look the same.
const TIMESTAMP_GRANULARITY: Duration = Duration::from_millis(20);

/// A file to load, with its purpose if it contains certificates.
pub(super) type Source = (PathBuf, Option<Purpose>);

type Read<T> = dyn Fn(&[PathBuf]) -> Result<T, TlsError> + Send + Sync;

/// The last valid value loaded from some files.
pub(super) struct Reloadable<T> {
    sources: Vec<Source>,
    read: Box<Read<T>>,
    /// The stamps before the last read. `None` if they were too recent to reveal a further change.
    seen: Option<Vec<Option<FileStamp>>>,
    value: T,
    /// The certificate files as they were when `value` was loaded.
    certificates: Vec<(CertificateFile, Logged)>,
}

impl<T> Reloadable<T> {
    /// Loads the value, and logs the problems of its certificates. `read` gets the paths of `sources`.
    pub(super) fn open(
        sources: Vec<Source>,
        read: impl Fn(&[PathBuf]) -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Reloadable<T>, TlsError> {
        let now = since_epoch();
        let seen = if_stable(stamps(&sources), now);
        let (value, certificates) = load(&sources, &read)?;
        let certificates = certificates.into_iter().map(|file| (file, Logged::default())).collect();
        let mut opened = Reloadable { sources, read: Box::new(read), seen, value, certificates };
        opened.log_problems(now);
        Ok(opened)
    }

    pub(super) fn value(&self) -> &T {
        &self.value
    }

    /// When the certificates in the value expire.
    pub(super) fn expiries(&self) -> impl Iterator<Item = CertificateExpiry> {
        self.certificates.iter().flat_map(|(file, _)| file.expiries())
    }

    /// Reloads the files if they have changed, and returns whether there is a new value. `what` names them in the log.
    /// The check costs one system call per file.
    pub(super) fn refresh(&mut self, what: &str) -> bool {
        let now = since_epoch();
        let before = stamps(&self.sources);
        let mut is_new = false;
        if self.seen.as_ref() != Some(&before) {
            is_new = self.reload(&before).unwrap_or_else(|error| {
                let files = paths(&self.sources);
                tracing::warn!(%error, ?files, "failed to reload {what}; keeping the previous version");
                false
            });
            self.seen = if_stable(before, now);
        }
        self.log_problems(now);
        is_new
    }

    /// Returns false if a file changed while it was read. The next refresh reads it again.
    fn reload(&mut self, before: &[Option<FileStamp>]) -> Result<bool, TlsError> {
        let (value, certificates) = load(&self.sources, &self.read)?;
        if stamps(&self.sources) != before {
            return Ok(false);
        }
        if let Some(why) =
            certificates.iter().zip(&self.certificates).find_map(|(new, (old, _))| new.regression(old))
        {
            return Err(TlsError(why));
        }
        self.value = value;
        for (new, old) in
            certificates.into_iter().zip(&mut self.certificates).filter(|(new, old)| *new != old.0)
        {
            *old = (new, Logged::default());
        }
        Ok(true)
    }

    fn log_problems(&mut self, now: Duration) {
        for (file, logged) in &mut self.certificates {
            file.log_problems(logged, now.as_secs().cast_signed());
        }
    }
}

impl<T> fmt::Debug for Reloadable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloadable").field("sources", &self.sources).finish_non_exhaustive()
    }
}

fn load<T>(
    sources: &[Source],
    read: impl Fn(&[PathBuf]) -> Result<T, TlsError>,
) -> Result<(T, Vec<CertificateFile>), TlsError> {
    let certificates =
        sources.iter().filter_map(|(path, purpose)| Some(CertificateFile::read(path, (*purpose)?)));
    let certificates = certificates.collect::<Result<_, _>>()?;
    Ok((read(&paths(sources))?, certificates))
}

fn paths(sources: &[Source]) -> Vec<PathBuf> {
    sources.iter().map(|(path, _)| path.clone()).collect()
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

/// One stamp per file, `None` for a missing file.
fn stamps(sources: &[Source]) -> Vec<Option<FileStamp>> {
    sources.iter().map(|(path, _)| FileStamp::of(path)).collect()
}

/// Returns `None` if a stamp is too recent to rely on.
fn if_stable(stamps: Vec<Option<FileStamp>>, now: Duration) -> Option<Vec<Option<FileStamp>>> {
    stamps.iter().flatten().all(|stamp| stamp.is_stable(now)).then_some(stamps)
}

/// Loads a certificate chain and its key from files.
pub(super) fn open_key_pair(
    certificate: &Path,
    key: &Path,
    purpose: Purpose,
) -> Result<Reloadable<Arc<CertifiedKey>>, TlsError> {
    let sources = vec![(certificate.to_owned(), Some(purpose)), (key.to_owned(), None)];
    Reloadable::open(sources, |files: &[PathBuf]| read(&files[0], &files[1]).map(Arc::new))
}

fn read(certificate: &Path, key: &Path) -> Result<CertifiedKey, TlsError> {
    crate::tls::parse_key_pair(&crate::tls::read(certificate)?, &crate::tls::read(key)?).map_err(|error| {
        let (path, reason) = match error {
            KeyPairError::Certificate(reason) => (certificate, reason),
            KeyPairError::Key(reason) => (key, reason),
        };
        TlsError(format!("{}: {reason}", path.display()))
    })
}

/// Monitors the certificate with which a member connects to its peers.
#[derive(Debug)]
pub struct ClientCertificateMonitor(Mutex<Reloadable<Arc<CertifiedKey>>>);

impl ClientCertificateMonitor {
    /// Loads the files, and logs the problems of the certificate.
    pub fn open(certificate: &Path, key: &Path) -> Result<ClientCertificateMonitor, TlsError> {
        Ok(ClientCertificateMonitor(Mutex::new(open_key_pair(certificate, key, Purpose::Client)?)))
    }

    /// Reloads changed files, and returns when the certificates of the chain expire.
    pub fn expiries(&self) -> Vec<CertificateExpiry> {
        let mut pair = lock(&self.0);
        pair.refresh("client certificate and key");
        pair.expiries().collect()
    }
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
        let mut reloadable = Reloadable::open(vec![(path.clone(), None)], number).unwrap();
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
    fn a_file_that_changes_while_it_is_read_is_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("number");
        fs::write(&path, "1").unwrap();
        // The writer finishes just after the reader has seen its first digit.
        let read = |files: &[PathBuf]| {
            number(files).inspect(|number| {
                if *number == 2 {
                    fs::write(&files[0], "23").unwrap();
                }
            })
        };
        let mut reloadable = Reloadable::open(vec![(path.clone(), None)], read).unwrap();
        fs::write(&path, "2").unwrap();
        assert_eq!((reloadable.refresh("a number"), *reloadable.value()), (false, 1));
        assert_eq!((reloadable.refresh("a number"), *reloadable.value()), (true, 23));
    }

    #[test]
    fn an_unchanged_file_is_not_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("number");
        fs::write(&path, "1").unwrap();
        let mut reloadable = Reloadable::open(vec![(path, None)], number).unwrap();
        // The file may be reread until its last change is older than a tick.
        while reloadable.refresh("a number") {
            std::thread::yield_now();
        }
        assert!(reloadable.seen.is_some());
    }
}
