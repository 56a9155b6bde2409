//! Durable file operations for everything outside the log and the database, which have their own I/O layers.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::Access;
use rustix::io::Errno;

use crate::files::{Disk, OsDisk};

/// The options with which every file is created that may hold users' data: only its owner can read it. An existing file
/// keeps its mode.
pub fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

/// Syncs a directory, so that the files created, renamed or removed in it survive a power cut.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    OsDisk.sync_dir(dir)
}

/// Syncs the directory that contains `path`.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    OsDisk.sync_parent(path)
}

/// Whether a sync has failed because the file system has none, as one that is never written, such as squashfs.
pub fn has_no_sync(error: &io::Error) -> bool {
    let errors = [Errno::INVAL, Errno::ROFS, Errno::NOSYS, Errno::NOTSUP, Errno::OPNOTSUPP];
    Errno::from_io_error(error).is_some_and(|errno| errors.contains(&errno))
}

/// Renames a file or directory whose contents are already synced, and syncs the new name.
pub fn rename_synced(from: &Path, to: &Path) -> io::Result<()> {
    rename_synced_on(&OsDisk, from, to)
}

pub(crate) fn rename_synced_on(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    disk.rename(from, to)?;
    disk.sync_parent(to)
}

/// Creates or overwrites a [private] file and syncs its contents, but not its name.
pub fn write_synced(path: &Path, contents: &[u8]) -> io::Result<()> {
    write_and_sync(&OsDisk, path, private().create(true).truncate(true), contents)
}

/// Like [`write_synced`], but fails if the file exists.
pub fn create_synced(path: &Path, contents: &[u8]) -> io::Result<()> {
    write_and_sync(&OsDisk, path, private().create_new(true), contents)
}

fn write_and_sync(
    disk: &dyn Disk,
    path: &Path,
    options: &mut OpenOptions,
    contents: &[u8],
) -> io::Result<()> {
    let file = disk.open(path, options.write(true))?;
    disk.write_at(&file, 0, contents)?;
    disk.sync(&file)
}

/// Replaces a file: a crash leaves either the old or the new contents. The temporary file has the extension `new`.
pub fn write_atomic(path: &Path, contents: &[u8]) -> io::Result<()> {
    write_atomic_on(&OsDisk, path, contents)
}

/// Like [`write_atomic`], on any disk.
pub fn write_atomic_on(disk: &dyn Disk, path: &Path, contents: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    write_and_sync(disk, &temporary, private().create(true).truncate(true), contents)?;
    rename_synced_on(disk, &temporary, path)
}

/// Creates a directory and its missing ancestors with mode 0700, and syncs each new name before it creates the next.
pub fn create_dirs_on(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    // The empty path and the root have no name.
    if path.parent().is_none() {
        return Ok(());
    }
    if path.is_dir() {
        // A killed process may have created it without a sync.
        return match sync_name(disk, path) {
            Err(error) if has_no_sync(&error) => Ok(()),
            synced => synced,
        };
    }
    if let Some(parent) = path.parent()
        && (parent.is_dir() || !parent.exists())
    {
        create_dirs_on(disk, parent)?;
    }
    // Another process may create it at the same time.
    if let Err(error) = disk.create_dir(path)
        && !path.is_dir()
    {
        return Err(error);
    }
    sync_name(disk, path)
}

/// Makes the name of the directory `dir` durable, and that of its target if it is a symbolic link.
fn sync_name(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let target = if dir.is_symlink() { Some(dir.canonicalize()?) } else { None };
    for name in target.as_deref().into_iter().chain([dir]) {
        match disk.sync_parent(name) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => sync_without_parent(name)?,
            synced => synced?,
        }
    }
    Ok(())
}

/// For a directory whose parent cannot be opened. It syncs the whole file system, which may take long, unless this user
/// cannot have created the directory.
fn sync_without_parent(dir: &Path) -> io::Result<()> {
    if rustix::fs::access(dir.join(".."), Access::WRITE_OK).is_err() {
        return Ok(());
    }
    #[cfg(target_os = "linux")]
    rustix::fs::syncfs(super::open_to_read(dir)?)?;
    #[cfg(not(target_os = "linux"))]
    rustix::fs::sync();
    Ok(())
}
