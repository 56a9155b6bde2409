//! Finds where the file of a loop device is stored.

use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use rustix::fs::{major, minor};

use crate::measure::disks::{DeviceStack, Disk};
use crate::measure::mount::Mount;
use crate::measure::root::DirLocation;
use crate::measure::system_tool;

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
    let text = system_tool::output(root, "losetup", &["--noheadings", "--output", "BACK-MAJ:MIN"], &node)?;
    let (major, minor) = text.trim().split_once(':')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}
