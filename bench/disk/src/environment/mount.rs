//! Facts about the file system and its mount options.

use bench::measure::Mount;

use super::{Fact, Level};

pub(super) fn facts(mount: &Mount) -> Vec<Fact> {
    let mut facts = vec![kind_fact(mount), extents_fact(mount)];
    let text = mount.public_options();
    const WHY: &str = "Mount options affect the cost of a sync, and whether it makes data durable.";
    let mut warned = false;
    for (option, why) in [
        ("nobarrier", "Syncs do not flush the device's cache: a power cut loses acknowledged writes."),
        ("barrier=0", "Syncs do not flush the device's cache: a power cut loses acknowledged writes."),
        ("volatile", "Syncs do nothing: a power cut loses acknowledged writes."),
        ("fsync=volatile", "Syncs do nothing: a power cut loses acknowledged writes."),
        ("eatmydata", "Syncs do nothing: a power cut loses acknowledged writes."),
    ] {
        if mount.has(option) {
            facts.push(Fact::new("mount_options", text.clone(), Level::Warning, why));
            warned = true;
        }
    }
    if warned {
        return facts;
    }
    let noted = [
        ("data=journal", "Data goes through the journal, so it is written twice."),
        (
            "discard",
            "Deleting a file discards its blocks at once, which can delay syncs (about 10 ms for 64 MiB). Prefer a \
             periodic fstrim.",
        ),
        ("sync", "Every write is synced, even if it need not be durable."),
    ];
    let fact = noted.iter().find(|(option, _)| mount.has(option));
    facts.push(match fact {
        Some((_, why)) => Fact::new("mount_options", text, Level::Note, why),
        None => Fact::new("mount_options", text, Level::Fine, WHY),
    });
    facts
}

fn kind_fact(mount: &Mount) -> Fact {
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

fn extents_fact(mount: &Mount) -> Fact {
    const NAME: &str = "extent_states";
    match mount.kind.as_str() {
        "ext4" | "xfs" | "ext3" | "f2fs" => Fact::new(
            NAME,
            "written, unwritten, sparse",
            Level::Fine,
            "Overwriting written space changes no metadata. The log uses this to make syncs faster.",
        ),
        "btrfs" | "zfs" | "bcachefs" => Fact::new(
            NAME,
            "each write allocates",
            Level::Note,
            "Preallocating a log segment gains nothing here, so the log skips it.",
        ),
        _ => Fact::new(
            NAME,
            "not known for this file system",
            Level::Fine,
            "The matrix shows whether overwriting written space is faster.",
        ),
    }
}
