//! Finds devices in `/sys`.

use std::fs;
use std::path::{Path, PathBuf};

use crate::measure::root::read_trimmed as read;

/// The sorted entries of a directory in `/sys`, with links resolved.
pub(crate) fn entries(dir: &Path) -> Vec<PathBuf> {
    let found = fs::read_dir(dir).into_iter().flatten();
    let mut paths: Vec<_> = found.filter_map(|entry| entry.ok()?.path().canonicalize().ok()).collect();
    paths.sort();
    paths
}

/// The `/sys` path of a device in `/dev`.
pub(crate) fn named_device(root: &Path, node: &str) -> Option<PathBuf> {
    let name = node.strip_prefix("/dev/")?;
    // A device mapper name is a symlink in /dev, and its target is the kernel's name.
    let link = fs::read_link(root.join(format!("dev/{name}"))).ok();
    let kernel = link.as_ref().and_then(|link| link.file_name()?.to_str()).unwrap_or(name).replace('/', "!");
    let devices = root.join("sys/class/block");
    devices.join(kernel).canonicalize().ok().or_else(|| {
        // A container has no such symlink.
        let volume = name.strip_prefix("mapper/")?;
        entries(&devices).into_iter().find(|device| read(&device.join("dm/name")).as_deref() == Some(volume))
    })
}
