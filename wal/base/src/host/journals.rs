//! Whether a file system has a journal. Without one, a sync does not make its own records durable, and the repair
//! after a power cut can drop files that were synced long before. Every user may read the files that tell.

use std::fs;
use std::path::{Path, PathBuf};

use procfs_core::process::MountInfo;

use super::cgroups::unescape;
use super::read_text;

/// They have a journal or a log, or they copy on write.
const ALWAYS: &str = "bcachefs btrfs f2fs gfs2 jfs nilfs2 ocfs2 reiserfs ubifs xfs zfs";
/// Linux writes no journal for them, even if the format has one. Nor do their drivers for FUSE, or fuse2fs.
const NEVER: &str = "affs bfs exfat ext2 hfs hfsplus minix msdos ntfs ntfs3 omfs sysv udf ufs vfat \
    fuse.exfat fuse.ext2 fuse.ext3 fuse.ext4 fuse.fuse-ext2 fuse.fuse2fs fuseblk";
/// The mount options with which a journal is not written, or not replayed.
const DISABLING: &str = "checkpoint=disable disable_roll_forward nointegrity noload norecovery";
/// Bounds the descent, in case a path leads back to a higher layer.
const MAX_LAYERS: usize = 16;

/// Whether a file system keeps its own records consistent over a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Journaling {
    /// It has a journal, or needs none.
    On,
    /// A power cut can lose synced files.
    Off,
    /// The kernel does not tell.
    Unknown,
}

impl Journaling {
    /// `kind` and `options` are those of the mount table, and `device` is a name such as `sda1`. `root` is `/`, except
    /// in tests.
    pub fn of(root: &Path, kind: &str, options: &[String], device: &str) -> Journaling {
        let is_among = |list: &str, word: &str| list.split(' ').any(|known| known == word);
        let of_ext4 = |top: &str, file: &str| {
            read_text(&root.join(top).join("fs/ext4").join(device).join(file)).filter(|text| !text.is_empty())
        };
        let is_disabled =
            |option: &String| is_among(DISABLING, option) || option.starts_with("checkpoint=disable:");
        let is_on = if options.iter().any(is_disabled) {
            false
        } else if is_among(ALWAYS, kind) {
            true
        } else if let Some(task) = of_ext4("sys", "journal_task") {
            task.trim() != "<none>"
        } else if let Some(all_options) = of_ext4("proc", "options") {
            // Only a journal has a mode for the data.
            all_options.lines().any(|option| option.starts_with("data="))
        } else if is_among(NEVER, kind) {
            false
        } else {
            return Journaling::Unknown;
        };
        if is_on { Journaling::On } else { Journaling::Off }
    }
}

/// The type of a file system without a journal that holds `dir`, also below an overlay, a loop device, or a FUSE
/// file system that names its directory.
pub fn file_system_without_journal(root: &Path, dir: &Path) -> Option<String> {
    let table = read_text(&root.join("proc/self/mountinfo"))?;
    let mounts: Vec<_> = table.lines().filter_map(|line| MountInfo::from_line(line).ok()).collect();
    let point = |mount: &MountInfo| PathBuf::from(unescape(&mount.mount_point.to_string_lossy()));
    let mut paths = vec![dir.to_owned()];
    for _ in 0..MAX_LAYERS {
        // The path of a lower layer may be one of another mount namespace.
        let Ok(path) = paths.pop()?.canonicalize() else { continue };
        let above = mounts.iter().filter(|mount| path.starts_with(point(mount)));
        let Some(mount) = above.max_by_key(|mount| point(mount).components().count()) else { continue };
        // The number of a btrfs is not that of a device.
        let source = mount.mount_source.as_deref().unwrap_or_default().trim_start_matches("/dev/");
        let numbered = root.join("sys/dev/block").join(&mount.majmin).canonicalize();
        let device = numbered.unwrap_or_else(|_| root.join("sys/class/block").join(source));
        let options = mount.super_options.iter().map(|(name, value)| match value {
            Some(value) => format!("{name}={value}"),
            None => name.clone(),
        });
        let name = device.file_name().unwrap_or_default().to_string_lossy();
        if Journaling::of(root, &mount.fs_type, &Vec::from_iter(options), &name) == Journaling::Off {
            return Some(mount.fs_type.clone());
        }
        paths.extend(
            mount.super_options.get("upperdir").into_iter().flatten().map(|dir| unescape(dir).into()),
        );
        let below_fuse =
            mount.mount_source.iter().filter(|it| mount.fs_type.starts_with("fuse") && it.starts_with('/'));
        paths.extend(below_fuse.map(|dir| PathBuf::from(unescape(dir))).filter(|dir| dir.is_dir()));
        paths.extend(images(&device, MAX_LAYERS));
    }
    None
}

/// The files of the loop devices at the bottom of a device in `/sys`.
fn images(device: &Path, depth: usize) -> Vec<PathBuf> {
    let whole = if device.join("partition").exists() { device.join("..") } else { device.to_owned() };
    let own = read_text(&whole.join("loop/backing_file")).map(|line| line.trim_end_matches('\n').into());
    let lower = fs::read_dir(whole.join("slaves")).into_iter().flatten().flatten().filter(|_| depth > 0);
    own.into_iter().chain(lower.flat_map(|entry| images(&entry.path(), depth - 1))).collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::machine;
    use super::Journaling::{Off, On, Unknown};
    use super::*;

    #[test]
    fn the_kernel_the_type_or_an_option_tells_whether_there_is_a_journal() {
        let root = machine(&[
            ("sys/fs/ext4/with/journal_task", "0\n"),
            ("sys/fs/ext4/without/journal_task", "<none>\n"),
            ("proc/fs/ext4/old-with/options", "rw\ndata=ordered\n"),
            ("proc/fs/ext4/old-without/options", "rw\nbarrier\n"),
        ]);
        for (kind, option, device, expected) in [
            ("ext4", "rw", "with", On),
            ("ext2", "rw", "with", On),
            ("ext4", "rw", "without", Off),
            ("ext3", "rw", "old-with", On),
            ("ext4", "rw", "old-without", Off),
            ("ext4", "norecovery", "hidden", Off),
            ("ext4", "noload", "hidden", Off),
            ("ext4", "rw", "hidden", Unknown),
            ("ext2", "rw", "hidden", Off),
            ("vfat", "rw", "sda1", Off),
            ("exfat", "rw", "sda1", Off),
            ("fuse.ext4", "rw", "image", Off),
            ("fuseblk", "rw", "sda1", Off),
            ("xfs", "rw", "sda1", On),
            ("f2fs", "checkpoint=disable:10", "sda1", Off),
        ] {
            let found = Journaling::of(root.path(), kind, &[option.to_owned()], device);
            assert_eq!(found, expected, "{kind} with {option} on {device}");
        }
    }

    #[test]
    fn a_lower_layer_without_a_journal_is_found() {
        let files =
            machine(&[("a b/image", ""), ("top/upper/file", ""), ("overlay/file", ""), ("fuse/file", "")]);
        let base = files.path().canonicalize().unwrap().display().to_string();
        for (bottom, expected) in [("vfat", Some("vfat")), ("xfs", None)] {
            let table = format!(
                "1 0 8:1 / / rw - xfs /dev/sda1 rw\n2 1 8:2 / {base}/a\\040b rw - {bottom} /dev/sda2 rw\n\
                 3 1 0:40 / {base}/top rw - btrfs /dev/dm-0 rw\n\
                 4 1 0:41 / {base}/overlay rw - overlay none rw,upperdir={base}/top/upper\n\
                 5 1 0:42 / {base}/fuse rw - fuse {base}/top rw\n"
            );
            let image = format!("{base}/a b/image\n");
            let backing_file = "sys/class/block/dm-0/slaves/loop0/loop/backing_file";
            let root = machine(&[("proc/self/mountinfo", &table), (backing_file, &image)]);
            let found = |dir| file_system_without_journal(root.path(), &files.path().join(dir));
            for dir in ["a b", "top", "overlay", "fuse"] {
                assert_eq!(found(dir).as_deref(), expected, "{dir}");
            }
            assert_eq!(found("."), None);
        }
    }
}
