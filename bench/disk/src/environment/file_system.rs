//! Facts about the file system: its kind, its mount options and its extents.

use bench::measure::Mount;

use super::{Fact, Level};

pub(super) fn options_fact(mount: &Mount) -> Fact {
    let has_any = |options: &str| options.split(' ').any(|option| mount.has(option));
    let (level, why) = if has_any("nobarrier barrier=0") {
        (Level::Warning, "Syncs do not flush the device's cache: a power cut loses acknowledged writes.")
    } else if has_any("volatile fsync=volatile eatmydata") {
        (Level::Warning, "Syncs do nothing: a power cut loses acknowledged writes.")
    } else if mount.has("data=journal") {
        (Level::Note, "Data goes through the journal, so it is written twice.")
    } else if mount.has("discard") {
        let why = "Deleting a file discards its blocks at once, which can delay syncs (about 10 ms for 64 MiB). Prefer a \
             periodic fstrim.";
        (Level::Note, why)
    } else if mount.has("sync") {
        (Level::Note, "Every write is synced, even if it need not be durable.")
    } else {
        (Level::Fine, "Mount options affect the cost of a sync, and whether it makes data durable.")
    };
    Fact::new("mount_options", mount.public_options(), level, why)
}

pub(super) fn kind_fact(mount: &Mount) -> Fact {
    let (level, why) = match mount.kind.as_str() {
        "ext4" | "xfs" => {
            (Level::Fine, "Overwrites in place without changing metadata: one write, one flush.")
        }
        "btrfs" | "zfs" | "bcachefs" => (
            Level::Warning,
            "Copy-on-write: each sync also writes metadata, which is several times slower than on ext4 or xfs.",
        ),
        "nfs" | "nfs4" | "cifs" | "smb3" | "ceph" | "glusterfs" | "lustre" | "9p" | "virtiofs" => (
            Level::Warning,
            "A sync goes through a network or the host's file system, and is slow when that is busy.",
        ),
        "tmpfs" | "ramfs" => (Level::Warning, "Memory: nothing survives a restart, and syncs cost nothing."),
        "overlay" => (
            Level::Warning,
            "The container's writable layer: its data is lost with the container. Use a volume.",
        ),
        kind if kind.starts_with("fuse") => (
            Level::Warning,
            "Each sync goes through a user-space process, and durability depends on that process.",
        ),
        _ => (Level::Note, "Nothing is known about this file system. Most members run on ext4 or xfs."),
    };
    let text = match mount.public_source() {
        Some(source) => format!("{} on {source}", mount.kind),
        None => mount.kind.clone(),
    };
    Fact::new("file_system", text, level, why)
}

pub(super) fn extents_fact(mount: &Mount) -> Fact {
    let (states, level, why) = match mount.kind.as_str() {
        "ext4" | "xfs" | "ext3" | "f2fs" => {
            let why =
                "Overwriting written space changes no metadata. The log uses this to make syncs faster.";
            ("written, unwritten, sparse", Level::Fine, why)
        }
        "btrfs" | "zfs" | "bcachefs" => {
            let why = "Preallocating a log segment gains nothing here, so the log skips it.";
            ("each write allocates", Level::Note, why)
        }
        _ => {
            let why = "The matrix shows whether overwriting written space is faster.";
            ("not known for this file system", Level::Fine, why)
        }
    };
    Fact::new("extent_states", states, level, why)
}
