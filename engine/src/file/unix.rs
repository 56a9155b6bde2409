//! The functions of `linux.rs` for any Unix, and for Linux with the feature `portable`. All I/O goes through the page
//! cache, which the map must share.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::OFlags;

/// The zeros that [`grow`] writes in one call.
const ZEROS_BYTES: u64 = 256 << 10;

pub(super) const DIRECT: Option<OFlags> = None;
pub(super) const UNNAMED: Option<OFlags> = None;

pub(super) fn is_coherent(_: &File) -> bool {
    false
}

pub(super) fn disable_copy_on_write(_: &File) -> io::Result<()> {
    Ok(())
}

pub(super) fn reopen_with_other_caching(_: &File, _: bool) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn with_other_caching(file: &File, io: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
    io(file)
}

pub(super) fn start_write_back(_: &File, _offset: u64, _bytes: u64) -> io::Result<()> {
    Ok(())
}

pub(super) fn finish_write_back(_: &File, _offset: u64, _bytes: u64) -> io::Result<()> {
    Ok(())
}

/// Writes zeros, which reserves the space unless the file system copies on write. The length changes in one step, so
/// that it is always a whole number of pages.
pub(super) fn grow(file: &File, len: u64, bytes: u64) -> io::Result<()> {
    file.set_len(bytes)?;
    let zeros = vec![0; ZEROS_BYTES.min(bytes - len) as usize];
    for offset in (len..bytes).step_by(zeros.len()) {
        let chunk_bytes = ZEROS_BYTES.min(bytes - offset) as usize;
        file.write_all_at(&zeros[..chunk_bytes], offset)?;
    }
    Ok(())
}

#[derive(Debug, Default)]
pub(super) struct ReadRings {}

impl ReadRings {
    pub(super) fn load(&self, _: &File, _ranges: &[Range<u64>]) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use crate::file::{File, OsFile};

    #[test]
    fn growing_takes_the_space_and_keeps_the_contents() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let file = OsFile::open(&path).unwrap();
        file.write_at(0, &[7; 4096]).unwrap();
        file.set_len(600 << 10).unwrap();
        file.sync().unwrap();
        assert!(!file.writes_directly() && path.metadata().unwrap().blocks() * 512 >= 600 << 10);
        assert_eq!(std::fs::read(&path).unwrap(), [vec![7; 4096], vec![0; 596 << 10]].concat());
    }
}
