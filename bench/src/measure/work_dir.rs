//! The only directory that a measurement writes to. It is created, marked, locked and finally removed. A directory
//! without the marker is never touched.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock, statvfs};

use super::panic_cleanup::{PanicCleanup, remove_with_retries};
use super::progress::note;
use crate::error::{Error, Result};
use crate::measure::public_text::{printable, public_path};
use crate::measure::storage::Storage;

/// Marks a work directory as ours. Its user holds a lock on this file.
const MARKER_FILE: &str = "made-by-graven";

/// The binary that creates a work directory. It determines the directory's name and the error messages.
#[derive(Clone, Copy, Debug)]
pub struct DirOwner {
    /// The name of the binary: `graven-bench`.
    pub program: &'static str,
    /// The option that error messages suggest for choosing another location: `--dir`, `another DIR`.
    pub option: &'static str,
}

impl DirOwner {
    /// The name of the work directory.
    pub fn directory(self) -> String {
        format!("{}.work", self.program)
    }
}

/// A private work directory, removed when dropped.
pub struct WorkDir {
    path: PathBuf,
    /// Holds the lock. It is `None` only during the removal.
    mark: Option<File>,
    /// Removes the directory after a panic.
    _cleanup: PanicCleanup,
}

impl WorkDir {
    /// Creates the directory in `parent`, which must exist. A directory left by a killed run is removed first. One that
    /// has no marker or is in use is rejected.
    pub fn create(parent: &Path, owner: DirOwner) -> Result<WorkDir> {
        match fs::metadata(parent) {
            Ok(found) if found.is_dir() => {}
            Ok(_) => return Err(usage(parent, &format!("is not a directory: give {}", owner.option))),
            Err(error) => return Err(usage(parent, &format!("cannot be used: {error}"))),
        }
        let path = parent.join(owner.directory());
        if path.symlink_metadata().is_ok() {
            remove_leftover(&path, owner)?;
        }
        let unwritable = |error: io::Error| usage(parent, &format!("cannot be written to: {error}"));
        fs::create_dir(&path).map_err(unwritable)?;
        let made = File::create_new(path.join(MARKER_FILE)).and_then(|mut file| {
            writeln!(file, "Everything in here is removed when {} ends.", owner.program)?;
            lock(&file)?;
            Ok(file)
        });
        // After a failure, the directory was just created and contains at most the marker.
        let mark = Some(made.inspect_err(|_| _ = fs::remove_dir_all(&path)).map_err(unwritable)?);
        let all = path.clone();
        Ok(WorkDir { path, mark, _cleanup: PanicCleanup::new(move || drop(remove_with_retries(&all))) })
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates an empty subdirectory for one measurement.
    pub fn scratch_dir(&self, name: &str) -> Result<ScratchDir> {
        ScratchDir::create(self.path.join(name))
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        if self.mark.take().is_some_and(|mark| remove(&self.path, mark).is_err()) {
            note(format_args!("{} could not be removed; the next run removes it", public_path(&self.path)));
        }
    }
}

/// The directory of one measurement, removed when dropped.
pub struct ScratchDir {
    path: PathBuf,
}

impl ScratchDir {
    /// Creates the directory `path`.
    pub fn create(path: PathBuf) -> Result<ScratchDir> {
        fs::create_dir(&path).map_err(Error::io("create", &path))?;
        Ok(ScratchDir { path })
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// The bytes available in `dir`. `u64::MAX` on an in-memory file system without a size limit.
pub fn free_bytes(dir: &Path) -> Result<u64> {
    let found = statvfs(dir).map_err(|error| Error::io("get the free space of", dir)(error.into()))?;
    if found.f_blocks == 0 && Storage::of(dir).memory.is_some() {
        return Ok(u64::MAX);
    }
    Ok(found.f_bavail.saturating_mul(found.f_frsize))
}

fn remove_leftover(path: &Path, owner: DirOwner) -> Result<()> {
    let DirOwner { program, option } = owner;
    let Ok(mark) = File::open(path.join(MARKER_FILE)) else {
        return Err(usage(path, &format!("was not created by {program}: move it away or give {option}")));
    };
    lock(&mark)
        .map_err(|_| usage(path, &format!("is in use by another {program}: wait or give {option}")))?;
    remove(path, mark).map_err(|error| usage(path, &format!("cannot be removed: {error}")))
}

/// `mark` holds the lock.
fn remove(dir: &Path, mark: File) -> io::Result<()> {
    remove_all_but_marker(dir);
    if fs::remove_dir_all(dir).is_ok() {
        return Ok(());
    }
    // NFS and FUSE keep a removed file under a hidden name until it is closed.
    drop(mark);
    remove_with_retries(dir)
}

/// Removing large files takes long. If the process is killed meanwhile, the next run needs the marker to continue.
fn remove_all_but_marker(dir: &Path) {
    if dir.is_symlink() {
        return;
    }
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    for path in entries.map(|entry| entry.path()).filter(|path| !path.ends_with(MARKER_FILE)) {
        let _ = fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path));
    }
}

fn lock(mark: &File) -> io::Result<()> {
    Ok(flock(mark, FlockOperation::NonBlockingLockExclusive)?)
}

pub(crate) fn usage(path: &Path, what: &str) -> Error {
    Error::Usage(printable(&format!("{} {what}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR_OWNER: DirOwner = DirOwner { program: "graven-test", option: "another --dir" };

    #[test]
    fn makes_one_directory_and_removes_it() {
        let parent = tempfile::tempdir().unwrap();
        let dir = WorkDir::create(parent.path(), DIR_OWNER).unwrap();
        let scratch = dir.scratch_dir("row").unwrap();
        fs::write(scratch.path().join("file"), "content").unwrap();
        drop(scratch);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "only the marker is left");
        drop(dir);
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
    }

    #[test]
    fn removes_the_marker_last() {
        use rustix::fs::inotify;

        let parent = tempfile::tempdir().unwrap();
        let dir = WorkDir::create(parent.path(), DIR_OWNER).unwrap();
        (0..50).for_each(|number| fs::write(dir.path().join(number.to_string()), "").unwrap());
        let events = inotify::init(inotify::CreateFlags::NONBLOCK).unwrap();
        inotify::add_watch(&events, dir.path(), inotify::WatchFlags::DELETE).unwrap();
        drop(dir);
        let mut buffer = [std::mem::MaybeUninit::uninit(); 512];
        let mut reader = inotify::Reader::new(events, &mut buffer);
        for _ in 0..50 {
            assert_ne!(reader.next().unwrap().file_name().unwrap().to_str(), Ok(MARKER_FILE));
        }
    }

    #[test]
    fn rejects_a_directory_without_the_marker() {
        let parent = tempfile::tempdir().unwrap();
        let foreign = parent.path().join(DIR_OWNER.directory());
        fs::create_dir(&foreign).unwrap();
        fs::write(foreign.join("precious"), "content").unwrap();
        let rejected = WorkDir::create(parent.path(), DIR_OWNER).err().unwrap().to_string();
        assert!(rejected.contains("was not created by graven-test"), "{rejected}");
        assert!(foreign.join("precious").exists());
    }

    #[test]
    fn rejects_a_locked_directory_and_removes_a_stale_one() {
        let parent = tempfile::tempdir().unwrap();
        let dir = WorkDir::create(parent.path(), DIR_OWNER).unwrap();
        let rejected = WorkDir::create(parent.path(), DIR_OWNER).err().unwrap().to_string();
        assert!(rejected.contains("in use"), "{rejected}");
        drop(dir);
        // A killed run leaves a marked but unlocked directory.
        let left = parent.path().join(DIR_OWNER.directory());
        fs::create_dir(&left).unwrap();
        fs::write(left.join(MARKER_FILE), "").unwrap();
        fs::write(left.join("db"), "content").unwrap();
        let dir = WorkDir::create(parent.path(), DIR_OWNER).unwrap();
        assert!(!dir.path().join("db").exists());
    }
}
