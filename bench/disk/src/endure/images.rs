//! Keeps a run from using up the file system that holds the sparse image of a loop device.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use measure::units::bytes;
use measure::{Error, Result, Storage, printable};

use super::budget::Space;

/// Rejects new files of `more_bytes` in `dir` if an image below it has no room to grow. An image does not shrink when
/// the files are removed.
pub(super) fn ensure_room(dir: &Path, more_bytes: u64, flag: &str) -> Result<()> {
    for path in Storage::of(dir).disks().iter().filter_map(|disk| disk.read("loop/backing_file")) {
        // The image may be deleted, or in another mount namespace.
        let (Ok(image), Ok(space)) = (fs::metadata(&path), Space::of(path.as_ref())) else { continue };
        let growth = image.len().saturating_sub(image.blocks() * 512).min(more_bytes);
        let room = space.free.saturating_sub(space.reserve());
        if space.size > 0 && growth > room {
            let (path, growth, room) = (printable(&path), bytes(growth), bytes(room));
            return Err(Error::Usage(format!(
                "the sparse image {path} would grow by {growth}, and has room for {room}: give a smaller {flag}"
            )));
        }
    }
    Ok(())
}
