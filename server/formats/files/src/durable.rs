//! Durable file operations for everything outside the log and the database, which have their own I/O layers.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Syncs a directory, so that the files created, renamed or removed in it survive a power cut.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Syncs the directory that contains `path`.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync_dir(path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new(".")))
}

/// Renames a file or directory whose contents are already synced, and syncs the new name.
pub fn rename_synced(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}

/// Creates or overwrites a file and syncs its contents, but not its name. `mode` applies to a new file.
pub fn write_synced(path: &Path, mode: u32, contents: &[u8]) -> io::Result<()> {
    write_and_sync(
        OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(path)?,
        contents,
    )
}

/// Like [`write_synced`], but fails if the file exists.
pub fn create_synced(path: &Path, mode: u32, contents: &[u8]) -> io::Result<()> {
    write_and_sync(OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?, contents)
}

fn write_and_sync(mut file: File, contents: &[u8]) -> io::Result<()> {
    file.write_all(contents)?;
    file.sync_all()
}

/// Replaces a file: a crash leaves either the old or the new contents. The temporary file has the extension `new`.
pub fn write_atomic(path: &Path, mode: u32, contents: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    write_synced(&temporary, mode, contents)?;
    rename_synced(&temporary, path)
}
