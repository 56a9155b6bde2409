//! Settings that keep the kernel from flushing a volatile write cache. Each rule returns a sentence.

use std::path::Path;

use crate::measure::disks::DeviceStack;
use crate::measure::mount::Mount;
use crate::measure::root::read_trimmed;
use crate::measure::sysfs::entries;

const NO_BARRIER: [&str; 4] = ["nobarrier", "barrier=0", "barrier=none", "fsync_mode=nobarrier"];
/// Bounds the descent, in case sysfs has a cycle.
const MAX_DEPTH: usize = 8;

/// Such an option is harmless without a volatile cache.
pub(super) fn disabled_by_option(root: &Path, mount: &Mount, devices: &DeviceStack) -> Option<String> {
    // The mount table leaves out the default options of an ext4 superblock (`tune2fs -o`).
    let ext4 = root.join("proc/fs/ext4").join(devices.top.as_ref()?.file_name()?);
    let ext4_options = read_trimmed(&ext4.join("options")).unwrap_or_default();
    let is_set = |option: &&str| mount.has(option) || ext4_options.lines().any(|line| line == *option);
    let option = NO_BARRIER.into_iter().find(is_set)?;
    let name = &devices.disks.iter().find(|disk| is_write_back(&disk.path))?.name;
    Some(format!("Mounted with {option}, while {name} has a volatile write cache: syncs do not flush it."))
}

/// An administrator has told the kernel that a disk or a volume has no write cache.
pub(super) fn disabled_by_queue(name: &str) -> String {
    format!(
        "{name} has a volatile write cache, but the kernel is configured not to flush it (queue/write_cache is \
         `write through`)."
    )
}

/// The same for `device`, or for a volume below it.
pub(super) fn disabled_by_volume(device: &Path) -> Option<String> {
    volume_without_flushes(device, MAX_DEPTH).map(|name| disabled_by_queue(&name))
}

/// The name of a device that takes no flushes, although a device directly below it needs them.
fn volume_without_flushes(device: &Path, depth: usize) -> Option<String> {
    let device = whole(device);
    let below = entries(&device.join("slaves"));
    if is_write_through(device) && below.iter().any(|lower| is_write_back(whole(lower))) {
        return Some(device.file_name()?.to_string_lossy().into_owned());
    }
    below.iter().find_map(|lower| volume_without_flushes(lower, depth.checked_sub(1)?))
}

/// A partition uses the queue of the whole device.
fn whole(device: &Path) -> &Path {
    device.parent().filter(|_| device.join("partition").exists()).unwrap_or(device)
}

pub(super) fn is_write_through(device: &Path) -> bool {
    read_trimmed(&device.join("queue/write_cache")).as_deref() == Some("write through")
}

fn is_write_back(device: &Path) -> bool {
    read_trimmed(&device.join("queue/write_cache")).as_deref() == Some("write back")
}
