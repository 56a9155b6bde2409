//! Records a directory tree, to detect changes.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The mode of every path, with the contents of each file and the target of each symlink.
///
/// # Panics
/// If a path cannot be read.
#[must_use]
pub fn dir_contents(path: &Path) -> BTreeMap<PathBuf, (u32, Vec<u8>)> {
    let mut out = BTreeMap::new();
    let mut open = vec![path.to_owned()];
    while let Some(path) = open.pop() {
        let Ok(meta) = fs::symlink_metadata(&path) else { continue };
        let bytes = if meta.is_dir() {
            let entries = fs::read_dir(&path).expect("the test can list its own directory");
            open.extend(entries.map(|entry| entry.expect("an entry can be read").path()));
            Vec::new()
        } else if meta.is_symlink() {
            fs::read_link(&path).expect("a link has a target").into_os_string().into_encoded_bytes()
        } else {
            fs::read(&path).expect("the test can read its own file")
        };
        out.insert(path, (meta.permissions().mode(), bytes));
    }
    out
}
