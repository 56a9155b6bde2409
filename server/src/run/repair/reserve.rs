//! `member/repair-reserve` holds disk space for the small files and directories with which a repair begins, so that a
//! repair also begins on a full disk.

use std::fs;
use std::path::Path;

const RESERVE_FILE: &str = "repair-reserve";
const BYTES: usize = 64 << 10;

/// Creates the file in `dir`, unless it exists or the disk has no space for it.
pub(super) fn keep_reserve(dir: &Path) {
    let path = dir.join(RESERVE_FILE);
    if !fs::metadata(&path).is_ok_and(|file| file.len() == BYTES as u64)
        && let Err(error) = fs::write(&path, vec![0xff; BYTES])
    {
        tracing::warn!(path = %base::files::shown(&path), %error, "cannot reserve disk space for a repair");
    }
}

pub(super) fn release_reserve(dir: &Path) {
    // Most repairs do not need the space, and the others report that it is missing.
    let _ = fs::remove_file(dir.join(RESERVE_FILE));
}
