//! Follows a directory down to what stores it, and finds the layers that cannot keep synced data.
//!
//! ```text
//! overlay on ext4 on loop0 (the file image) on xfs on dm-0 (LVM) on sda2 (partition) on sda
//! ```
//!
//! A [`DeviceStack`] has the block devices of one file system. An overlay, a loop device and some FUSE mounts lead to
//! another file system. Nothing is written or measured here.

mod backing;
mod flushes;
#[cfg(test)]
pub(crate) mod tests;

use std::path::Path;

use base::host::Journaling;

use super::disks::{DeviceStack, Disk, Journal};
use super::mount::{Mount, upper_file_system};
use super::root::DirLocation;
use backing::{Backing, is_deleted, stores};
use flushes::DriveCache;

/// Bounds the descent, in case a path leads back to a higher layer.
const MAX_DEPTH: usize = 16;

/// The `statfs` magic numbers of in-memory file systems.
const IN_MEMORY: [(u64, &str); 2] = [(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs")];

/// All layers below a directory.
#[derive(Clone, Debug, Default)]
pub struct Storage {
    /// The layers from the top down.
    pub text: String,
    /// The mount that holds the directory.
    pub mount: Option<Mount>,
    /// The layer that keeps the data in memory: `a tmpfs`.
    pub memory: Option<String>,
    /// A sentence on the layer that drops syncs.
    pub dropped_syncs: Option<String>,
    /// A sentence on the file system that has no journal.
    pub missing_journal: Option<String>,
    /// A sentence on the layer that cannot be followed.
    pub unknown: Option<String>,
    /// A sentence on a journal, a cache or an image that may lose synced data, and that this process cannot examine.
    pub doubt: Option<String>,
    /// Whether a file system in any layer has its journal on another device.
    pub has_outer_journal: bool,
    /// The disks whose own storage cannot be followed, such as a loop device on FUSE.
    pub opaque_disks: Vec<Disk>,
    /// For each FUSE mount that passes its files on, the disks that its syncs must reach.
    pub below_fuse: Vec<Vec<Disk>>,
    /// A clause on a layer that passes direct I/O on to the page cache of this machine.
    pub buffering: Option<String>,
    /// Whether an overwrite can take new blocks in any layer.
    pub copies_on_write: bool,
    /// The block devices of each file system that has some, from the top down.
    stacks: Vec<DeviceStack>,
    /// How many layers could not be followed.
    unknown_layers: usize,
}

impl Storage {
    /// The storage of a directory on this machine. This can wait for the disk.
    pub fn of(dir: &Path) -> Storage {
        let mut storage = Storage::at(Path::new("/"), &DirLocation::of(dir));
        // This works without `/proc` too.
        storage.memory = in_memory(dir).map(|name| format!("a {name}")).or(storage.memory);
        storage
    }

    /// `root` is `/` except in tests.
    pub fn at(root: &Path, place: &DirLocation) -> Storage {
        let mut storage = Storage { mount: Mount::of(root, &place.path), ..Storage::default() };
        storage.text = storage.follow_file_system(root, place, MAX_DEPTH);
        storage
    }

    /// The block devices of the highest file system that has some.
    pub fn top_devices(&self) -> DeviceStack {
        self.stacks.first().cloned().unwrap_or_default()
    }

    /// The disks of all layers, with the loop devices, from the top down.
    pub fn disks(&self) -> Vec<Disk> {
        distinct(self.stacks.iter().flat_map(|stack| &stack.disks))
    }

    /// The lowest disks that are known. They are loop devices only if there are no others.
    pub(crate) fn drives(&self) -> Vec<Disk> {
        let (loops, drives): (Vec<_>, Vec<_>) = self.disks().into_iter().partition(Disk::is_loop);
        if drives.is_empty() { loops } else { drives }
    }

    /// Each `follow_` method returns the text of its layer and of those below it.
    fn follow_file_system(&mut self, root: &Path, place: &DirLocation, depth: usize) -> String {
        self.follow_mount(root, Mount::of(root, &place.path), place, depth)
    }

    fn follow_mount(
        &mut self,
        root: &Path,
        mount: Option<Mount>,
        place: &DirLocation,
        depth: usize,
    ) -> String {
        let kind = mount.as_ref().map_or_else(|| "an unknown file system".to_owned(), Mount::public_kind);
        if ["tmpfs", "ramfs", "devtmpfs", "hugetlbfs", "rootfs"].contains(&kind.as_str()) {
            self.memory.get_or_insert(format!("a {kind}"));
            return kind;
        }
        self.copies_on_write |= ["bcachefs", "btrfs", "f2fs", "nilfs2", "zfs"].contains(&kind.as_str());
        if let Some(overlay) = mount.as_ref().filter(|_| kind == "overlay") {
            return self.follow_overlay(root, overlay, &place.path, depth);
        }
        let devices = DeviceStack::of(root, place.device, mount.as_ref());
        match &mount {
            Some(mount) => self.note_dropped(flushes::disabled_by_option(root, mount, &devices)),
            None => self.note_unknown(&kind, "its mount is not visible here"),
        }
        self.note_journaling(root, &kind, mount.as_ref(), devices.top.as_deref());
        if let Some(reason) = opaque_reason(&kind) {
            self.note_unknown(&kind, reason);
        }
        let Some(device) = &devices.top else {
            self.note_unknown(&kind, "the kernel reports no block device");
            return match mount.and_then(|mount| self.follow_fuse(root, &mount, &place.path, depth)) {
                Some(below) => format!("{kind} on {below}"),
                None => kind,
            };
        };
        if let Some(mount) = &mount {
            self.note_outer_journal(&kind, Journal::of(root, mount, device));
        }
        format!("{kind} on {}", self.follow_devices(root, &devices, depth))
    }

    /// `None` if the mount is of another kind, or if its files are not visible elsewhere.
    fn follow_fuse(&mut self, root: &Path, mount: &Mount, path: &Path, depth: usize) -> Option<String> {
        let depth = depth.checked_sub(1)?;
        let (mut texts, mut first_stacks) = (Vec::new(), Vec::new());
        for store in stores(root, mount, path) {
            self.note_buffering("the FUSE process writes and reads its files");
            let higher_stacks = self.stacks.len();
            texts.push(self.follow_file_system(root, &DirLocation::of(&store), depth));
            first_stacks.push(self.stacks.get(higher_stacks).map(|stack| stack.disks.clone()));
        }
        // A store without disks may get all the syncs.
        if let Some(stacks) = first_stacks.into_iter().collect::<Option<Vec<_>>>()
            && !stacks.is_empty()
        {
            self.below_fuse.push(distinct(stacks.iter().flatten()));
        }
        match texts.as_slice() {
            [] => None,
            [one] => Some(one.clone()),
            several => Some(format!("[{}]", several.join(", "))),
        }
    }

    fn follow_overlay(&mut self, root: &Path, overlay: &Mount, path: &Path, depth: usize) -> String {
        if let Some(option) = ["volatile", "fsync=volatile"].into_iter().find(|option| overlay.has(option)) {
            self.note_dropped(Some(format!("The overlay is mounted with `{option}`: syncs do nothing.")));
        }
        let Some(upper) = upper_file_system(root, overlay, path).filter(|_| depth > 0) else {
            self.note_unknown("the overlay", "its upper directory is not visible here");
            return "overlay".to_owned();
        };
        format!("overlay on {}", self.follow_file_system(root, &DirLocation::of(&upper), depth - 1))
    }

    fn follow_devices(&mut self, root: &Path, devices: &DeviceStack, depth: usize) -> String {
        self.stacks.push(devices.clone());
        self.note_dropped(devices.top.as_deref().and_then(flushes::disabled_by_volume));
        let mut text = devices.text.clone();
        for disk in &devices.disks {
            self.note_unflushed_cache(root, disk);
            let unknown_before = self.unknown_layers;
            let is_any_of = |drivers: &[&str]| drivers.iter().any(|driver| disk.name.starts_with(driver));
            if is_any_of(&["ram", "zram", "nullb"])
                || disk.read("device/model").as_deref() == Some("scsi_debug")
            {
                self.memory.get_or_insert(format!("a RAM disk ({})", disk.name));
            } else if is_any_of(&["nbd", "rbd", "ublk"]) {
                self.note_unknown(&disk.name, "durability depends on the server of the device");
            } else if is_any_of(&["dm-", "md", "drbd", "zd"]) {
                self.note_unknown(&disk.name, "the kernel reports no device below it");
            } else if disk.is_loop()
                && let Some(below) = self.follow_loop(root, disk, depth)
            {
                if devices.disks.len() > 1 {
                    text += &format!("; {} is", disk.name);
                }
                text += &format!(" on {below}");
            }
            if self.unknown_layers > unknown_before {
                self.opaque_disks.push(disk.clone());
            }
        }
        text
    }

    fn follow_loop(&mut self, root: &Path, disk: &Disk, depth: usize) -> Option<String> {
        let higher_stacks = self.stacks.len();
        let text = match Backing::of(root, disk).filter(|_| depth > 0) {
            Some(Backing::File(place)) => Some(self.follow_file_system(root, &place, depth - 1)),
            Some(Backing::Mount(mount, device)) => {
                let place = DirLocation { path: mount.point.clone(), device };
                Some(self.follow_mount(root, Some(mount), &place, depth - 1))
            }
            Some(Backing::Device(devices)) => Some(self.follow_devices(root, &devices, depth - 1)),
            Some(Backing::Memory) => Some(self.memory.get_or_insert_with(|| "a memfd".to_owned()).clone()),
            None => {
                self.note_unknown(&disk.name, "its file is not visible here");
                None
            }
        };
        if disk.read("loop/dio").as_deref() == Some("0") {
            self.note_buffering(&format!("the loop device {} writes and reads its file", disk.name));
        }
        if is_deleted(disk) {
            self.doubt.get_or_insert(format!(
                "The file of the loop device {} is deleted, so a restart loses it, unless it has another name.",
                disk.name
            ));
        }
        if flushes::is_write_through(&disk.path) {
            let setting = format!("The loop device {} is set to `write through`", disk.name);
            // A file server may make each direct write durable. A local file system does not.
            let is_served = text.is_some() && self.stacks.len() == higher_stacks;
            if is_served && disk.read("loop/dio").as_deref() == Some("1") {
                self.unknown = Some(format!(
                    "{setting}, which is safe only without a cache below it, and the storage there is unknown."
                ));
            } else {
                self.note_dropped(Some(format!("{setting}: syncs do not flush its file.")));
            }
        }
        text
    }

    fn note_journaling(&mut self, root: &Path, kind: &str, mount: Option<&Mount>, device: Option<&Path>) {
        // Without `/sys`, only the mount names the device.
        let node = device.or(mount.and_then(Mount::public_source).map(Path::new));
        let name = node.and_then(Path::file_name).unwrap_or_default().to_string_lossy();
        let layer = if name.is_empty() { kind.to_owned() } else { format!("{kind} on {name}") };
        match Journaling::of(root, kind, mount.map_or(&[], |mount| &mount.options), &name) {
            Journaling::Off => {
                self.missing_journal.get_or_insert(format!(
                    "The file system ({layer}) has no journal, so its repair after a power cut can drop synced files."
                ));
            }
            // The records of other file systems are those of a server or a process, which is unknown storage.
            Journaling::Unknown if device.is_some() || kind.starts_with("ext") => {
                self.doubt.get_or_insert(format!(
                    "The kernel does not tell whether the file system ({layer}) has a journal."
                ));
            }
            Journaling::On | Journaling::Unknown => {}
        }
    }

    fn note_outer_journal(&mut self, kind: &str, journal: Journal) {
        self.has_outer_journal |= journal != Journal::Inside;
        match journal {
            Journal::Inside => {}
            Journal::On(device) => self.note_dropped(flushes::disabled_by_volume(&device)),
            Journal::Hidden => {
                self.doubt.get_or_insert(format!(
                    "The journal of {kind} is on another device, which cannot be identified here: run this outside a \
                     container."
                ));
            }
        }
    }

    fn note_unflushed_cache(&mut self, root: &Path, disk: &Disk) {
        if !flushes::is_write_through(&disk.path) {
            return;
        }
        match DriveCache::of(root, disk) {
            DriveCache::Off => {}
            DriveCache::On => self.note_dropped(Some(flushes::disabled_by_queue(&disk.name))),
            DriveCache::Uncertain(tool) => {
                self.doubt.get_or_insert(format!(
                    "{} has a write cache that the kernel does not flush, which is safe only if the cache is off: \
                     install {tool} and run this as root, so that the drive is asked.",
                    disk.name
                ));
            }
        }
    }

    fn note_buffering(&mut self, layer: &str) {
        self.buffering.get_or_insert(format!("{layer} through the page cache"));
    }

    fn note_dropped(&mut self, reason: Option<String>) {
        self.dropped_syncs = self.dropped_syncs.take().or(reason);
    }

    fn note_unknown(&mut self, layer: &str, reason: &str) {
        self.unknown_layers += 1;
        self.unknown.get_or_insert(format!("The storage cannot be followed below {layer}: {reason}."));
    }
}

fn distinct<'a>(all: impl Iterator<Item = &'a Disk>) -> Vec<Disk> {
    let mut disks: Vec<Disk> = Vec::new();
    for disk in all {
        if !disks.iter().any(|known| known.name == disk.name) {
            disks.push(disk.clone());
        }
    }
    disks
}

/// The name of the file system, if it is an in-memory one.
fn in_memory(dir: &Path) -> Option<&'static str> {
    let found = rustix::fs::statfs(dir).ok()?;
    // The type of `f_type` is signed on some architectures and 32 bits wide on others.
    let magic = found.f_type as u64 & 0xffff_ffff;
    IN_MEMORY.iter().find(|(known, _)| *known == magic).map(|(_, name)| *name)
}

/// Why the kernel's block devices do not show what a file system does with a sync.
pub fn opaque_reason(kind: &str) -> Option<&'static str> {
    match kind {
        "nfs" | "nfs4" | "cifs" | "smb3" | "ceph" | "glusterfs" | "lustre" | "9p" | "virtiofs" => {
            Some("durability depends on the file server or the host")
        }
        "zfs" | "bcachefs" => Some("the file system has its own log and may span several devices"),
        _ if kind.starts_with("fuse") => Some("durability depends on the process that serves it"),
        _ => None,
    }
}
