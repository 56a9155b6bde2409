//! Operations on all files of a store.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use rustix::fs::{Advice, major, minor};

/// The allocated space of a file, or of a directory with its contents. An open store may delete files meanwhile.
pub fn disk_bytes(path: &Path) -> io::Result<u64> {
    let metadata = fs::symlink_metadata(path)?;
    let mut bytes = metadata.blocks() * 512;
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            match entry.and_then(|entry| disk_bytes(&entry.path())) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                result => bytes += result?,
            }
        }
    }
    Ok(bytes)
}

/// The bytes that all processes have read from the block device of `path`, and written to it, if it has one.
pub fn device_bytes(path: &Path) -> Option<(u64, u64)> {
    let device = fs::metadata(path).ok()?.dev();
    let counters =
        fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device))).ok()?;
    let sectors = |column| counters.split_whitespace().nth(column)?.parse::<u64>().ok();
    Some((sectors(2)? * 512, sectors(6)? * 512))
}

pub fn free_bytes(path: &Path) -> Result<u64> {
    let file_system = rustix::fs::statvfs(path)?;
    Ok(file_system.f_bavail * file_system.f_frsize)
}

/// Copies a directory. The copy is synced and evicted, because `cp` leaves large folios in the page cache, in which
/// small writes are slow.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    // A hole or a shared block would make the next write to it slower than in the original.
    let status = Command::new("cp")
        .args(["-a", "--sparse=never", "--reflink=never", "--"])
        .args([from, to])
        .status()?;
    ensure!(status.success(), "cp ended with {status}");
    evict(to)
}

/// Syncs the files, and drops them from the page cache.
pub fn evict(dir: &Path) -> Result<()> {
    for_each_file(dir, &|file| {
        file.sync_all()?;
        Ok(rustix::fs::fadvise(file, 0, None, Advice::DontNeed)?)
    })
}

fn for_each_file(path: &Path, visit: &impl Fn(&File) -> Result<()>) -> Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| for_each_file(&entry?.path(), visit));
    }
    visit(&File::open(path)?)
}
