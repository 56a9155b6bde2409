//! Settings that keep the kernel from flushing a volatile write cache. Each rule returns a sentence.

use std::fs;
use std::path::Path;

use crate::measure::disks::{DeviceStack, Disk};
use crate::measure::mount::Mount;
use crate::measure::root::{entries, read_trimmed, tool_output};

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

/// Word 85 of ATA's IDENTIFY DEVICE, in the SCSI page that has those words from byte 60, and its bit for the cache.
const ATA_ENABLED_FEATURES: usize = 60 + 2 * 85;
const ATA_WRITE_CACHE: u8 = 1 << 5;

/// Whether a drive's write cache is on, although the kernel treats the drive as `write through` and sends no flushes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DriveCache {
    On,
    /// Or the drive has none.
    Off,
    /// The drive has a cache, and only this tool can ask whether it is on.
    Uncertain(&'static str),
}

impl DriveCache {
    /// `disk` is `write through`.
    pub(super) fn of(root: &Path, disk: &Disk) -> DriveCache {
        let scsi = entries(&disk.path.join("device/scsi_disk"));
        let virtio = [&disk.path];
        let mut modes = scsi.iter().chain(virtio).filter_map(|dir| read_trimmed(&dir.join("cache_type")));
        if modes.any(|mode| mode.starts_with("write back")) {
            return DriveCache::On;
        }
        if !scsi.is_empty() {
            return DriveCache::of_scsi(root, disk);
        }
        // The NVMe driver enables FUA for a drive that has a volatile cache, whether it is on or not.
        if disk.name.starts_with("nvme") && disk.read("queue/fua").as_deref() == Some("1") {
            return DriveCache::of_nvme(root, disk);
        }
        DriveCache::Off
    }

    /// After `temporary write through`, `/sys` shows the same as after a real change of the drive.
    fn of_scsi(root: &Path, disk: &Disk) -> DriveCache {
        let text = ask(root, "sdparm", &["--get=WCE"], disk);
        // `WCE           1  [cha: y, def:  1]`
        let value = text.lines().find_map(|line| line.trim().strip_prefix("WCE")?.split_whitespace().next());
        let was_flushed = disk.counts().is_some_and(|counts| counts.flushes > Some(0));
        // The kernel has read this page when it found the drive, so it can be outdated.
        let identity = fs::read(disk.path.join("device/vpd_pg89")).unwrap_or_default();
        let was_on = identity.get(ATA_ENABLED_FEATURES).is_some_and(|bits| bits & ATA_WRITE_CACHE != 0);
        match value {
            Some("1") => DriveCache::On,
            Some("0") => DriveCache::Off,
            _ if was_flushed || was_on => DriveCache::Uncertain("sdparm"),
            _ => DriveCache::Off,
        }
    }

    fn of_nvme(root: &Path, disk: &Disk) -> DriveCache {
        let text = ask(root, "nvme", &["get-feature", "--feature-id=6"], disk);
        // `get-feature:0x06 (Volatile Write Cache), Current value:0x00000001`
        let value = text.split_once("Current value:").and_then(|(_, rest)| rest.split_whitespace().next());
        match value.and_then(|value| u32::from_str_radix(value.trim_start_matches("0x"), 16).ok()) {
            Some(bits) if bits & 1 == 1 => DriveCache::On,
            Some(_) => DriveCache::Off,
            None => DriveCache::Uncertain("nvme-cli"),
        }
    }
}

/// Empty without the tool, or without the permission to open the drive.
fn ask(root: &Path, tool: &str, flags: &[&str], disk: &Disk) -> String {
    tool_output(root, tool, flags, &root.join("dev").join(&disk.name)).unwrap_or_default()
}
