//! Operations on all files of a store.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use rustix::fs::Advice;

/// The allocated space of a file, or of a directory with its contents.
pub fn disk_bytes(path: &Path) -> Result<u64> {
    let metadata = fs::symlink_metadata(path)?;
    let mut bytes = metadata.blocks() * 512;
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            bytes += disk_bytes(&entry?.path())?;
        }
    }
    Ok(bytes)
}

pub fn free_bytes(path: &Path) -> Result<u64> {
    let file_system = rustix::fs::statvfs(path)?;
    Ok(file_system.f_bavail * file_system.f_frsize)
}

/// Copies a directory, and syncs the copy, so that the kernel does not write it during a measurement.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    // A hole or a shared block would make the next write to it slower than in the original.
    let status = Command::new("cp")
        .args(["-a", "--sparse=never", "--reflink=never", "--"])
        .args([from, to])
        .status()?;
    ensure!(status.success(), "cp ended with {status}");
    for_each_file(to, &|file| Ok(file.sync_all()?))
}

/// Drops the files from the page cache. A cgroup's limit counts only the pages that its own processes have read.
pub fn evict(dir: &Path) -> Result<()> {
    for_each_file(dir, &|file| {
        file.sync_all()?;
        Ok(rustix::fs::fadvise(file, 0, None, Advice::DontNeed)?)
    })
}

pub fn remove(dir: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    Ok(())
}

fn for_each_file(path: &Path, visit: &impl Fn(&File) -> Result<()>) -> Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| for_each_file(&entry?.path(), visit));
    }
    visit(&File::open(path)?)
}
