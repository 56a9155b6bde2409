//! Access to `/sys` and `/proc` below a replaceable root.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{major, minor};

/// The directory that contains `sys` and `proc`. It is `/` except in tests.
#[derive(Clone, Debug)]
pub struct Root(pub PathBuf);

impl Root {
    /// The root of this machine.
    pub fn real() -> Root {
        Root(PathBuf::from("/"))
    }

    /// The path of `path` below the root.
    pub fn path(&self, path: &str) -> PathBuf {
        self.0.join(path.trim_start_matches('/'))
    }

    /// Reads a file below the root with [`read_trimmed`].
    pub fn read(&self, path: &str) -> Option<String> {
        read_trimmed(&self.path(path))
    }
}

/// Reads a file and trims white space. `None` if it is missing, unreadable or empty.
pub fn read_trimmed(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let text = text.trim();
    (!text.is_empty()).then(|| text.to_owned())
}

/// The canonical path and the device of a directory.
#[derive(Clone, Debug)]
pub struct DirLocation {
    /// The path with all symlinks resolved.
    pub path: PathBuf,
    /// The major and minor number of the device.
    pub device: (u32, u32),
}

impl DirLocation {
    /// Inspects `dir`.
    pub fn of(dir: &Path) -> DirLocation {
        let device = fs::metadata(dir).map_or(0, |found| found.dev());
        // A link such as `/proc/PID/root` leads to another place than its text says.
        let is_same = |path: &PathBuf| fs::metadata(path).is_ok_and(|found| found.dev() == device);
        let path = dir.canonicalize().ok().filter(is_same).unwrap_or_else(|| dir.to_owned());
        DirLocation { path, device: (major(device), minor(device)) }
    }
}
