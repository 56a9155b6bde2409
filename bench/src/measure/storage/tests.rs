//! Tests on a fake `/sys`. The tests of `graven-disk` have real overlays and loop devices.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;

use super::Storage;
use crate::measure::DirLocation;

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
        fs::write(tree.path("proc/fs/ext4/dm-0/options"), "rw\ndata=ordered\n").unwrap();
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

    /// Installs a tool that prints `output`.
    fn tool(&self, name: &str, output: &str) {
        // A script that this process has written can be busy, while a child of another test still has it open.
        let (draft, path) = (self.path("draft"), self.path(&format!("usr/bin/{name}")));
        fs::write(&draft, format!("#!/bin/sh\necho '{output}'\n")).unwrap();
        assert!(std::process::Command::new("cp").args([&draft, &path]).status().unwrap().success());
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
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

#[test]
fn a_missing_journal_is_named_and_an_unknown_one_is_a_doubt() {
    let tree = Tree::volume_on(&["sda"]);
    let found = |kind| {
        let storage = tree.storage_of(kind, "rw");
        (
            storage.missing_journal.is_some_and(|text| text.contains(" on dm-0) has no")),
            storage.doubt.is_some(),
        )
    };
    assert_eq!(found("ext4"), (false, false));
    fs::remove_file(tree.path("proc/fs/ext4/dm-0/options")).unwrap();
    assert_eq!(["ext4", "fuseblk"].map(found), [(false, true), (true, false)]);
    assert_eq!(["exfat", "xfs"].map(found), [(true, false), (false, false)]);
    fs::write(tree.path("sys/fs/ext4/dm-0/journal_task"), "<none>\n").unwrap();
    assert_eq!(found("ext4"), (true, false));
}

#[test]
fn follows_the_outer_journal_of_an_ext4() {
    let tree = Tree::volume_on(&["sda"]);
    let add_journal = |device: &str| {
        tree.put(&format!("{device}/dev"), "1:0");
        tree.link(&format!("sys/class/block/{device}"), device);
        fs::create_dir(tree.path(&format!("proc/fs/jbd2/{device}"))).unwrap();
    };
    let set_task = |task: &str| fs::write(tree.path("sys/fs/ext4/dm-0/journal_task"), task).unwrap();
    add_journal("zram1");
    fs::create_dir(tree.path("proc/fs/jbd2/sdc1-8")).unwrap();
    set_task("<none>");
    assert!(!tree.storage("rw").has_outer_journal, "that is the journal of another file system");

    // A container does not see the thread.
    set_task("0");
    let storage = tree.storage("rw");
    assert_eq!(storage.memory.as_deref(), Some("a RAM disk (zram1)"));
    assert!(storage.text.ends_with("on sda with its journal on zram1"), "{}", storage.text);
    add_journal("dm-7");
    assert!(tree.storage("rw").doubt.unwrap().contains("cannot be identified"));

    set_task("77");
    fs::write(tree.path("proc/77/comm"), "jbd2/dm-7\n").unwrap();
    let storage = tree.storage("rw");
    assert!(storage.text.ends_with("with its journal on dm-7") && storage.has_outer_journal);
    assert_eq!([storage.memory, storage.doubt], [None, None]);

    fs::create_dir(tree.path("proc/fs/jbd2/dm-0-8")).unwrap();
    assert!(!tree.storage("rw").has_outer_journal);
}

#[test]
fn finds_the_log_of_an_xfs_without_its_node_or_has_a_doubt() {
    let tree = Tree::volume_on(&["sda"]);
    tree.put("dm-1/dm/name", "log");
    tree.put("dm-1/queue/write_cache", "write through");
    tree.link("sys/class/block/dm-1", "dm-1");
    tree.link("sys/block/dm-1/slaves/sda", "sda");
    assert!(tree.storage_of("xfs", "logdev=/dev/mapper/log").dropped_syncs.unwrap().starts_with("dm-1"));
    assert!(tree.storage_of("xfs", "logdev=/dev/disk/by-id/a").doubt.is_some());
}

#[test]
fn asks_a_drive_whose_cache_may_be_on() {
    let scsi = ["/dev/sda: ATA Disk\nWCE  0  [cha: y, def:  1]", "/dev/sda: ATA Disk\nWCE  1  [cha: y]"];
    let nvme = ["(Volatile Write Cache), Current value:00000000", "Current value:0x00000001"];
    let mut identity = vec![0; 572];
    identity[230] = 1 << 5;
    for (disk, file, sign, tool, [off, on]) in [
        ("sda", "stat", b"1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 160 17".as_slice(), "sdparm", scsi),
        ("sda", "device/vpd_pg89", &identity, "sdparm", scsi),
        ("nvme0n1", "queue/fua", b"1", "nvme", nvme),
    ] {
        let tree = Tree::volume_on(&[disk]);
        let found = || {
            let storage = tree.storage("rw");
            (storage.dropped_syncs.is_some(), storage.doubt.is_some_and(|doubt| doubt.contains(tool)))
        };
        tree.put(&format!("{disk}/queue/write_cache"), "write through");
        if disk == "sda" {
            tree.put("sda/device/scsi_disk/0:0:0:0/cache_type", "write through");
        }
        assert_eq!(found(), (false, false), "{file}: there is no sign of a cache");
        tree.put(&format!("{disk}/{file}"), sign);
        assert_eq!(found(), (false, true), "{file}");
        tree.tool(tool, off);
        assert_eq!(found(), (false, false), "{file}");
        tree.tool(tool, on);
        assert_eq!(found(), (true, false), "{file}");
    }
}
