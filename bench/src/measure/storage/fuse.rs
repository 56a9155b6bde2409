//! Finds the directories that store the files of a FUSE mount, if its process passes them on to other file systems.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::measure::mount::Mount;
use crate::measure::overlay::has_same_usage;
use crate::measure::root::DirLocation;

/// These keep their files in a directory that the mount table does not name. bindfs has this type if the directory's
/// path has a space or a comma.
const UNNAMED_STORES: [&str; 5] =
    ["fuse.bindfs", "fuse.fuse-overlayfs", "fuse.encfs", "fuse.unionfs", "fuse.unionfs-fuse"];
/// The limit of an extended attribute.
const MAX_ATTRIBUTE_BYTES: usize = 64 << 10;

/// A path on each file system that can get a new file. `path` is in the mount. Empty if none is visible.
pub(super) fn stores(root: &Path, mount: &Mount, path: &Path) -> Vec<PathBuf> {
    if mount.kind != "fuse" && !mount.kind.starts_with("fuse.") {
        return Vec::new();
    }
    // A mount can cover its own source.
    let own_device = DirLocation::of(path).device;
    let is_other =
        |dir: &PathBuf| dir.is_absolute() && dir.is_dir() && DirLocation::of(dir).device != own_device;
    let branches = mergerfs_branches(mount);
    if !branches.is_empty() {
        return if branches.iter().all(is_other) { branches } else { Vec::new() };
    }
    let source = PathBuf::from(&mount.source);
    if !source.is_absolute() && !UNNAMED_STORES.contains(&mount.kind.as_str()) {
        return Vec::new();
    }
    let is_store = |dir: &PathBuf| is_other(dir) && has_same_usage(dir, path);
    Vec::from_iter(Some(source).filter(is_store).or_else(|| earlier_mount(root, mount, is_store)))
}

/// The usage of a file system also passes through overlays and other FUSE mounts, which are then mostly left out.
fn earlier_mount(root: &Path, mount: &Mount, is_store: impl Fn(&PathBuf) -> bool) -> Option<PathBuf> {
    let earlier: Vec<_> = Mount::all(root).into_iter().take_while(|other| other != mount).collect();
    let latest = |is_kind: fn(&Mount) -> bool| {
        earlier.iter().rev().filter(|other| is_kind(other)).map(|other| other.point.clone()).find(&is_store)
    };
    latest(|other| other.source.starts_with("/dev/") && !other.kind.starts_with("fuse")).or_else(|| {
        let memory = latest(|other| other.kind == "tmpfs")?;
        // A process between the two may keep only a cache there. It is asked last, because it may not respond.
        latest(|other| other.kind.starts_with("fuse")).or(Some(memory))
    })
}

/// The writable branches. mergerfs lists them as `/a=RW:/b=RO`, in an attribute of its control file.
fn mergerfs_branches(mount: &Mount) -> Vec<PathBuf> {
    if mount.kind != "fuse.mergerfs" {
        return Vec::new();
    }
    let mut list = vec![0; MAX_ATTRIBUTE_BYTES];
    let length = rustix::fs::getxattr(mount.point.join(".mergerfs"), "user.mergerfs.branches", &mut list[..]);
    list[..length.unwrap_or(0)].split(|byte| *byte == b':').filter_map(writable_branch).collect()
}

fn writable_branch(entry: &[u8]) -> Option<PathBuf> {
    let (path, mode) = entry.split_at(entry.iter().rposition(|byte| *byte == b'=')?);
    mode.starts_with(b"=RW").then(|| OsStr::from_bytes(path).into())
}
