//! Finds where the file of a loop device is stored.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{major, minor};

use crate::measure::disks::{DeviceStack, Disk};
use crate::measure::mount::{Mount, has_same_usage};
use crate::measure::root::{DirLocation, tool_output};

pub(super) enum Backing {
    /// The file, or another path on its file system.
    File(DirLocation),
    /// The mount and the device number of a file that no path leads to.
    Mount(Mount, (u32, u32)),
    /// The file is a block device.
    Device(DeviceStack),
    Memory,
}

impl Backing {
    /// `None` if the file's storage is not visible to this process.
    pub(super) fn of(root: &Path, disk: &Disk) -> Option<Backing> {
        let path = disk.backing_file()?;
        let found = path.metadata();
        let is_forbidden = found.as_ref().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
        let found = found.ok();
        if let Some(node) = found.as_ref().filter(|found| found.file_type().is_block_device()) {
            let devices = DeviceStack::of(root, (major(node.rdev()), minor(node.rdev())), None);
            return devices.top.is_some().then_some(Backing::Device(devices));
        }
        // After a later mount, or in another mount namespace, the path can name another file.
        if found.is_some_and(|found| found.is_file() && Some(found.len()) >= disk.bytes()) {
            return Some(Backing::File(DirLocation::of(&path)));
        }
        let name = path.to_string_lossy();
        if name.starts_with("/memfd:") {
            return Some(Backing::Memory);
        }
        let nearest = DirLocation::of(path.ancestors().find(|dir| dir.is_dir())?);
        // The path of a file on an unmounted file system starts at `/`, so that directory proves nothing.
        let is_deleted_there = name.ends_with(" (deleted)") && nearest.path != Path::new("/");
        let place = match device_of_file(root, disk) {
            Some(device) if device == nearest.device => nearest,
            Some(device) => match Mount::of_device(root, device) {
                Some(mount) => return Some(Backing::Mount(mount, device)),
                // An overlay of several file systems gives its files other device numbers than its directories.
                None if is_deleted_there && Mount::of(root, &nearest.path)?.kind == "overlay" => nearest,
                None => return None,
            },
            // Every user may read the mount table.
            None if is_forbidden => match Mount::of(root, &path)? {
                mount if nearest.path.starts_with(&mount.point) => nearest,
                mount => return Some(Backing::Mount(mount, (0, 0))),
            },
            None if is_deleted_there => nearest,
            None => return None,
        };
        Some(Backing::File(place))
    }
}

pub(super) fn is_deleted(disk: &Disk) -> bool {
    disk.backing_file().is_some_and(|path| path.to_string_lossy().ends_with(" (deleted)") && !path.exists())
}

/// The device number of the file system that holds the file. Usually only root may ask for it.
fn device_of_file(root: &Path, disk: &Disk) -> Option<(u32, u32)> {
    let node = root.join("dev").join(&disk.name);
    let text = tool_output(root, "losetup", &["--noheadings", "--output", "BACK-MAJ:MIN"], &node)?;
    let (major, minor) = text.trim().split_once(':')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

/// These keep their files in a directory that the mount table does not name. bindfs has this type if the directory's
/// path has a space or a comma.
const UNNAMED_STORES: [&str; 5] =
    ["fuse.bindfs", "fuse.fuse-overlayfs", "fuse.encfs", "fuse.unionfs", "fuse.unionfs-fuse"];
/// The limit of an extended attribute.
const MAX_ATTRIBUTE_BYTES: usize = 64 << 10;

/// Finds the directories that store the files of a FUSE mount, if its process passes them on to other file systems.
///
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
