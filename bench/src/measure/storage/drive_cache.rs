//! Whether a drive's write cache is on, although the kernel treats the drive as `write through` and sends no flushes.

use std::fs;
use std::path::Path;

use crate::measure::disks::Disk;
use crate::measure::root::read_trimmed;
use crate::measure::sysfs::entries;
use crate::measure::system_tool;

/// Word 85 of ATA's IDENTIFY DEVICE, in the SCSI page that has those words from byte 60, and its bit for the cache.
const ATA_ENABLED_FEATURES: usize = 60 + 2 * 85;
const ATA_WRITE_CACHE: u8 = 1 << 5;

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
    system_tool::output(root, tool, flags, &root.join("dev").join(&disk.name)).unwrap_or_default()
}
