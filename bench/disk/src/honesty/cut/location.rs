//! Identifies the file system of a run across reboots, and detects whether there was a reboot.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bench::measure::{Mount, public_path};
use rustix::fs::{AtFlags, CWD, StatxFlags, statvfs, statx};

/// The path of a directory and the identity of its file system.
pub(crate) fn location(dir: &Path) -> String {
    let path = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let mount = Mount::of(Path::new("/"), &path);
    let what = mount.map_or_else(String::new, |mount| {
        // Device names may change after a reboot.
        let identity = uuid(&path, &mount).or_else(|| fsid(&path, &mount)).unwrap_or(mount.source);
        format!("{} {identity}", mount.kind)
    });
    format!("{} ({what})", path.display())
}

/// A [`location`] without the identity of the file system, which can name a file server.
pub(crate) fn public_location(location: &str) -> String {
    let path = location.rsplit_once(" (").map_or(location, |(path, _)| path);
    public_path(Path::new(path))
}

/// The UUID that udev has read from the device.
fn uuid(path: &Path, mount: &Mount) -> Option<String> {
    // btrfs uses virtual device numbers, so try the mount source too.
    let numbers = [fs::metadata(path).ok().map(|found| found.dev()), number(Path::new(&mount.source))];
    let links = fs::read_dir("/dev/disk/by-uuid").ok()?;
    links.filter_map(Result::ok).find_map(|link| {
        let device = number(&link.path())?;
        numbers.contains(&Some(device)).then(|| link.file_name().to_string_lossy().into_owned())
    })
}

fn number(device: &Path) -> Option<u64> {
    fs::metadata(device).ok().map(|found| found.rdev()).filter(|number| *number != 0)
}

/// The fallback without udev. Only these file systems derive their fsid from the UUID; others use the device number.
fn fsid(path: &Path, mount: &Mount) -> Option<String> {
    let is_from_uuid = ["ext2", "ext3", "ext4", "btrfs"].contains(&mount.kind.as_str());
    let number = statvfs(path).ok().filter(|_| is_from_uuid)?.f_fsid;
    (number != 0).then(|| format!("{number:016x}"))
}

/// Identifies a boot and a mount. While both are unchanged, written data may still be in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Uptime {
    pub(crate) boot: String,
    /// The mount id. It is unique since Linux 6.8; older kernels may reuse it.
    pub(crate) mount: u64,
}

impl Uptime {
    /// The current boot and the mount that contains `dir`.
    pub(crate) fn now(dir: &Path) -> Option<Uptime> {
        /// `STATX_MNT_ID_UNIQUE`
        const UNIQUE: StatxFlags = StatxFlags::from_bits_retain(0x4000);
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let found = statx(CWD, dir, AtFlags::empty(), StatxFlags::MNT_ID | UNIQUE).ok()?;
        Some(Uptime { boot: boot.trim().to_owned(), mount: found.stx_mnt_id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifies_directories_and_mounts() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        assert_eq!(location(one.path()), location(one.path()));
        assert_ne!(location(one.path()), location(other.path()));
        assert_eq!(public_location("/a (b) (nfs4 filer:/a)"), "/a (b)");
        let uptime = Uptime::now(one.path()).unwrap();
        assert_eq!(Uptime::now(other.path()), Some(uptime.clone()), "one boot, one mount");
        let other_mount = Uptime::now(Path::new("/proc")).unwrap();
        assert_eq!(other_mount.boot, uptime.boot);
        assert_ne!(other_mount.mount, uptime.mount);
    }

    #[test]
    fn file_system_identity_survives_a_device_rename() {
        let dir = tempfile::tempdir().unwrap();
        let mount = Mount::of(Path::new("/"), &dir.path().canonicalize().unwrap()).unwrap();
        if mount.kind == "ext4" {
            assert!(!location(dir.path()).contains("/dev/"), "{}", location(dir.path()));
        }
        let renamed = Mount { source: "/dev/renamed".to_owned(), ..mount.clone() };
        assert_eq!(fsid(dir.path(), &mount), fsid(dir.path(), &renamed));
    }
}
