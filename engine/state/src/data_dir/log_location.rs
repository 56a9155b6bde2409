//! Where a data directory's log is, for the tools that work on a stopped member.
//!
//! A member with `--wal-dir` writes that path to `member/.wal-dir`. A copy of the data directory has the same path, or
//! the same symbolic link, and must not use the log of its original. So the lock file in the log's directory has the
//! path of the `member/` that has last used the log.

use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use base::files::{self, Disk as _, OsDisk, WAL_LOCK};
use rustix::fs::OFlags;

use super::{DataDir, DataDirError, failed};

/// With its dot, it does not count as a part of a member's state.
pub(super) const WAL_DIR_FILE: &str = ".wal-dir";

const MAX_PATH_BYTES: u64 = 4096;

/// The log's directory, as `--wal-dir` would name it: `given`, or else the one of the member's last start. `None` is
/// `member/wal`, which is also the result for a directory that this release has not started on.
///
/// # Errors
/// If nothing is given, and the log that the directory names or links to may be another directory's.
pub fn find_wal_dir(data_dir: &Path, given: Option<&Path>) -> Result<Option<PathBuf>, DataDirError> {
    if let Some(given) = given {
        return Ok(Some(given.to_owned()));
    }
    let default = files::wal(data_dir);
    let record = files::member(data_dir).join(WAL_DIR_FILE);
    // An export in place leaves the record, but not the marker.
    if files::marker(data_dir).exists()
        && let Some(recorded) = read_path(&record).map_err(failed("read", &record))?
    {
        let log = data_dir.join(&recorded);
        let is_own =
            recorded.is_relative() || user_of(&log).is_some_and(|user| is_member_of(&user, data_dir));
        if is_own && log.is_dir() {
            return Ok(Some(log));
        }
        // A copy may have its log in the default place.
        if files::log_files(&default).is_empty() {
            let why = format!(
                "it was in {} at the last start, but one of the two directories has been moved, copied or reused; \
                 give the directory of this member's own log with --wal-dir",
                log.display()
            );
            return Err(failed("find the log of", data_dir)(io::Error::other(why)));
        }
    }
    reject_log_of_other(data_dir, &default).map(|()| None)
}

/// Fails if `log` belongs to another data directory that still exists, such as the original of a copy.
pub fn reject_log_of_other(data_dir: &Path, log: &Path) -> Result<(), DataDirError> {
    let Ok(real) = log.canonicalize() else { return Ok(()) };
    let leads_to_log = |path: PathBuf| path.canonicalize().is_ok_and(|path| path == real);
    let is_other_user = |member: &PathBuf| {
        let recorded = read_path(&member.join(WAL_DIR_FILE)).ok().flatten();
        let of_user = recorded.map_or_else(|| member.join("wal"), |path| member.join("..").join(path));
        !is_member_of(member, data_dir) && member.join(files::MARKER).exists() && leads_to_log(of_user)
    };
    // A log in the default place has no lock file.
    let users = [user_of(log), real.parent().map(Path::to_owned)];
    let Some(other) = users.into_iter().flatten().find(is_other_user) else { return Ok(()) };
    let why = format!("it is the log of {}; copy it too, and give the copy with --wal-dir", other.display());
    Err(failed("use", log)(io::Error::other(why)))
}

impl DataDir {
    /// Call it once the log is known to be this member's.
    pub(super) fn record_log_location(&self) -> io::Result<()> {
        let record = self.member.path().join(WAL_DIR_FILE);
        if !self.has_separate_log() && !record.exists() {
            return Ok(());
        }
        // Another directory may have taken either path.
        self.member.check()?;
        self.wal.check()?;
        if self.wal_dir() != files::wal(&self.path) {
            let log = self.wal_dir().canonicalize()?;
            // A log within the data directory is copied and moved with it.
            let within = log.strip_prefix(self.path.canonicalize()?).map(|rest| Path::new(".").join(rest));
            write_path(&record, within.as_ref().unwrap_or(&log))?;
        } else if record.exists() {
            fs::remove_file(&record)?;
        }

        let lock = self.wal_dir().join(WAL_LOCK);
        if self.has_separate_log() && lock.exists() {
            write_path(&lock, &self.member.path().canonicalize()?)?;
        }
        Ok(())
    }
}

/// The lock file cannot be replaced. After a crash in this write, the tools ask for `--wal-dir`.
fn write_path(file: &Path, path: &Path) -> io::Result<()> {
    if read_path(file)?.as_deref() == Some(path) {
        return Ok(());
    }
    let opened = OsDisk.open(file, without_links().write(true).create(true))?;
    // Root may be working in the directory of another user.
    if opened.metadata()?.nlink() > 1 {
        return Err(io::Error::other(format!("{} has a second name", file.display())));
    }
    OsDisk.truncate(&opened)?;
    OsDisk.write_at(&opened, 0, path.as_os_str().as_bytes())?;
    OsDisk.sync(&opened)?;
    OsDisk.sync_parent(file)
}

/// The `member/` that has last used a separate log.
fn user_of(log: &Path) -> Option<PathBuf> {
    read_path(&log.join(WAL_LOCK)).ok().flatten()
}

fn is_member_of(member: &Path, data_dir: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    identity(member).is_some_and(|found| Some(found) == identity(&files::member(data_dir)))
}

/// `None` if the file is missing or empty.
fn read_path(file: &Path) -> io::Result<Option<PathBuf>> {
    let opened = match files::open_above_stdio(|| without_links().read(true).open(file)) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        opened => opened?,
    };
    let mut bytes = Vec::new();
    opened.take(MAX_PATH_BYTES).read_to_end(&mut bytes)?;
    Ok((!bytes.is_empty()).then(|| OsString::from_vec(bytes).into()))
}

/// Opening a pipe would block.
fn without_links() -> OpenOptions {
    let mut options = files::private();
    options.custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed());
    options
}
