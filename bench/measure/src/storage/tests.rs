//! Tests on a fake `/sys`. The tests of `graven-disk` have real overlays and loop devices.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use super::{DirLocation, Storage};

pub(crate) struct Tree(tempfile::TempDir);

impl Tree {
    /// A logical volume on a RAID of a partition of each disk.
    pub(crate) fn volume_on(disks: &[&str]) -> Tree {
        let tree = Tree(tempfile::tempdir().unwrap());
        for device in ["dm-0", "md0"].iter().chain(disks) {
            tree.put(&format!("{device}/queue/write_cache"), "write back");
        }
        tree.put("dm-0/dm/name", "SECRET-root");
        tree.put("dm-0/dm/uuid", "LVM-SECRET");
        tree.put("md0/md/level", "raid0");
        tree.link("sys/dev/block/253:0", "dm-0");
        tree.link("sys/block/dm-0/slaves/md0", "md0");
        for disk in disks {
            tree.put(&format!("{disk}/{disk}1/partition"), "1");
            tree.link(&format!("sys/block/md0/slaves/{disk}1"), &format!("{disk}/{disk}1"));
        }
        tree
    }

    fn path(&self, path: &str) -> PathBuf {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    }

    pub(crate) fn put(&self, file: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(&format!("sys/block/{file}")), content).unwrap();
    }

    fn link(&self, path: &str, device: &str) {
        symlink(self.path(&format!("sys/block/{device}")), self.path(path)).unwrap();
    }

    pub(crate) fn storage(&self, options: &str) -> Storage {
        self.storage_of("ext4", options)
    }

    fn storage_of(&self, kind: &str, options: &str) -> Storage {
        let line = format!("1 0 253:0 / / rw - {kind} /dev/mapper/SECRET-root {options}\n");
        fs::write(self.path("proc/self/mountinfo"), line).unwrap();
        Storage::at(self.0.path(), &DirLocation { path: "/data".into(), device: (253, 0) })
    }
}

#[test]
fn follows_a_volume_to_a_disk_to_memory_or_to_a_server() {
    let storage = Tree::volume_on(&["sda"]).storage("rw");
    assert_eq!(storage.text, "ext4 on dm-0 (LVM) on md0 (raid0) on sda1 (partition) on sda");
    assert_eq!([storage.memory, storage.dropped_syncs, storage.unknown], [None, None, None]);
    for name in ["ram0", "zram1", "nullb0"] {
        let storage = Tree::volume_on(&["sda", name]).storage("rw");
        assert_eq!(storage.memory, Some(format!("a RAM disk ({name})")));
    }
    assert_eq!(Tree::volume_on(&["pmem0"]).storage("rw").memory, None);
    assert!(Tree::volume_on(&["nbd0"]).storage("rw").unknown.unwrap().contains("below nbd0"));
}

#[test]
fn follows_all_devices_of_a_file_system() {
    let tree = Tree::volume_on(&["sda"]);
    tree.put("ram0/dev", "1:0");
    tree.link("sys/class/block/ram0", "ram0");
    tree.link("sys/fs/btrfs/id/devices/ram0", "ram0");
    assert!(tree.storage_of("btrfs", "rw").memory.is_none(), "that is another file system");
    tree.link("sys/fs/btrfs/id/devices/dm-0", "dm-0");
    assert!(tree.storage_of("btrfs", "rw").memory.is_some());
    assert!(tree.storage_of("xfs", "logdev=/dev/ram0").memory.is_some());
}

#[test]
fn finds_a_cache_that_the_kernel_was_told_not_to_flush() {
    for (disk, file, value) in [
        ("sda", "device/scsi_disk/0:0:0:0/cache_type", "write back, no read (daft)"),
        ("vda", "cache_type", "write back"),
        ("nvme0n1", "queue/fua", "1"),
    ] {
        let tree = Tree::volume_on(&[disk]);
        assert!(tree.storage("barrier=0").dropped_syncs.unwrap().contains("barrier=0"));
        tree.put("md0/queue/write_cache", "write through");
        assert!(tree.storage("rw").dropped_syncs.unwrap().starts_with("md0"));
        tree.put(&format!("{disk}/queue/write_cache"), "write through");
        assert_eq!(tree.storage("nobarrier").dropped_syncs, None, "the disk has no cache");
        tree.put(&format!("{disk}/{file}"), value);
        assert!(tree.storage("rw").dropped_syncs.unwrap().starts_with(disk));
    }
}
