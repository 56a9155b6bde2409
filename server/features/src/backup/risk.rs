//! Detects a backup directory that would be lost together with the member, as when its volume is not mounted.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

// From linux/magic.h.
const TMPFS_MAGIC: u32 = 0x0102_1994;
const RAMFS_MAGIC: u32 = 0x8584_58f6;
const OVERLAYFS_MAGIC: u32 = 0x794c_7630;

/// A file system on which a backup does not outlast the loss of its member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Risk {
    /// A file system in memory.
    Tmpfs,
    /// A container's own file system.
    Overlay,
    /// The file system of the data directory.
    Data,
}

impl Risk {
    /// All variants.
    pub const ALL: [Risk; 3] = [Risk::Tmpfs, Risk::Overlay, Risk::Data];

    /// The name in metrics and log lines.
    pub fn name(self) -> &'static str {
        match self {
            Risk::Tmpfs => "tmpfs",
            Risk::Overlay => "overlay",
            Risk::Data => "data",
        }
    }

    pub(crate) fn from_name(name: &str) -> Option<Risk> {
        Risk::ALL.into_iter().find(|risk| risk.name() == name)
    }

    /// Examines the file system of `directory`. `data` is a directory of the member.
    pub fn of(directory: &Path, data: &Path) -> io::Result<Option<Risk>> {
        let magic = rustix::fs::statfs(directory)?.f_type as u32;
        Ok(Risk::classify(magic, [fs::metadata(directory)?.dev(), fs::metadata(data)?.dev()]))
    }

    fn classify(magic: u32, [backup_device, data_device]: [u64; 2]) -> Option<Risk> {
        match magic {
            TMPFS_MAGIC | RAMFS_MAGIC => Some(Risk::Tmpfs),
            OVERLAYFS_MAGIC => Some(Risk::Overlay),
            _ => (backup_device == data_device).then_some(Risk::Data),
        }
    }

    pub(crate) fn description(self) -> &'static str {
        match self {
            Risk::Tmpfs => "a tmpfs, and is lost at a reboot",
            Risk::Overlay => "an overlay, and is lost with the container",
            Risk::Data => "the data directory's file system, and is lost with the data",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_persistent_file_system_has_no_risk() {
        const EXT4_MAGIC: u32 = 0xef53;
        let magics = [TMPFS_MAGIC, RAMFS_MAGIC, OVERLAYFS_MAGIC, EXT4_MAGIC];
        let risks = |devices| magics.map(|magic| Risk::classify(magic, devices).map_or("", Risk::name));
        assert_eq!(risks([1, 2]), ["tmpfs", "tmpfs", "overlay", ""]);
        assert_eq!(risks([1, 1]), ["tmpfs", "tmpfs", "overlay", "data"]);
    }
}
