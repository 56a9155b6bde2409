//! Finds the directories of this process's cgroups, in both versions of cgroups.
//!
//! `/proc/self/cgroup` gives a group's path from the root of its hierarchy. A container often has only a part of that
//! hierarchy mounted, and `/proc/self/mountinfo` says which.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// Where cgroups are looked for if no mount has them.
const USUAL_MOUNT_POINT: &str = "sys/fs/cgroup";

/// One cgroup of this process.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cgroup {
    /// Decides the names of its files.
    pub version: CgroupVersion,
    /// Its directory, and then those of its mounted ancestors. Some of them may not exist.
    pub dirs: Vec<PathBuf>,
}

/// A process can have groups of both versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CgroupVersion {
    /// A hierarchy for each set of controllers.
    V1,
    /// One hierarchy.
    V2,
}

impl Cgroup {
    /// The groups that may have `controller`, or none if they cannot be read. `root` is `/`, except in tests.
    pub fn find(root: &Path, controller: &str) -> Vec<Cgroup> {
        let Some(groups) = read_lossy(&root.join("proc/self/cgroup")) else { return Vec::new() };
        let mounts = mounts(root);
        groups.lines().filter_map(|line| Cgroup::of_line(line, controller, &mounts, root)).collect()
    }

    /// The line has the form `id:controllers:path`.
    fn of_line(line: &str, controller: &str, mounts: &[Mount], root: &Path) -> Option<Cgroup> {
        let (_id, group) = line.split_once(':')?;
        let (controllers, path) = group.split_once(':')?;
        // Only version 2 names no controllers.
        let version = if controllers.is_empty() { CgroupVersion::V2 } else { CgroupVersion::V1 };
        let has_controller =
            |list: &str| version == CgroupVersion::V2 || list.split(',').any(|it| it == controller);
        if !has_controller(controllers) {
            return None;
        }

        let mut dirs = Vec::new();
        for mount in mounts.iter().filter(|mount| mount.version == version && has_controller(&mount.options))
        {
            if let Ok(below) = Path::new(path).strip_prefix(&mount.group) {
                dirs.extend(ancestors(&root.join(mount.point.trim_start_matches('/')), below));
            }
        }
        if dirs.is_empty() {
            // The path may be the host's. The innermost directory that exists is then the container's.
            let point = match version {
                CgroupVersion::V1 => root.join(USUAL_MOUNT_POINT).join(controller),
                CgroupVersion::V2 => root.join(USUAL_MOUNT_POINT),
            };
            dirs = ancestors(&point, Path::new(path.trim_start_matches('/')));
        }
        Some(Cgroup { version, dirs })
    }

    /// The lowest number in the files of this name, in the group and its mounted ancestors.
    pub fn min_limit(&self, file: &str) -> Option<u64> {
        let limit = |dir: &PathBuf| fs::read_to_string(dir.join(file)).ok()?.trim().parse::<u64>().ok();
        self.dirs.iter().filter_map(limit).min()
    }
}

/// The directory `below` a mount point, and its ancestors up to that point.
fn ancestors(point: &Path, below: &Path) -> Vec<PathBuf> {
    below.ancestors().map(|ancestor| point.join(ancestor)).collect()
}

/// A mounted hierarchy of cgroups, or a part of one.
#[derive(Clone)]
struct Mount {
    version: CgroupVersion,
    /// The path of the group that is at the mount point.
    group: String,
    point: String,
    /// In version 1, they include the controllers.
    options: String,
}

/// Limits are read every second, and a host can have thousands of mounts. So the process reads its own only once.
fn mounts(root: &Path) -> Vec<Mount> {
    static OWN: OnceLock<Vec<Mount>> = OnceLock::new();
    let is_own = root == Path::new("/");
    if is_own && let Some(mounts) = OWN.get() {
        return mounts.clone();
    }
    let Some(text) = read_lossy(&root.join("proc/self/mountinfo")) else { return Vec::new() };
    let mounts: Vec<Mount> = text.lines().filter_map(Mount::parse).collect();
    if is_own {
        OWN.get_or_init(|| mounts.clone());
    }
    mounts
}

impl Mount {
    /// The line has the form `id parent device root point options... - type source options`.
    fn parse(line: &str) -> Option<Mount> {
        let (of_mount, of_file_system) = line.split_once(" - ")?;
        let mut of_file_system = of_file_system.split(' ');
        let version = match of_file_system.next()? {
            "cgroup" => CgroupVersion::V1,
            "cgroup2" => CgroupVersion::V2,
            _ => return None,
        };
        let options = of_file_system.nth(1)?.to_owned();
        let mut paths = of_mount.split(' ').skip(3);
        let group = unescape(paths.next()?);
        let point = unescape(paths.next()?);
        Some(Mount { version, group, point, options })
    }
}

/// The kernel writes these characters of a path in octal. The names of systemd's groups often have a backslash.
fn unescape(path: &str) -> String {
    path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

/// Another mount or group may have a name that is not UTF-8.
fn read_lossy(path: &Path) -> Option<String> {
    let bytes = fs::read(path).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_found_below_the_root_of_its_mount() {
        let cases: [(&str, &str, &[&str]); 9] = [
            ("0::/a/b", "1 0 0:1 / /cg rw shared:4 - cgroup2 cgroup2 rw", &["/cg/a/b", "/cg/a", "/cg"]),
            (
                "4:cpu,cpuacct:/box/unit",
                "1 0 0:1 /box /cg ro - cgroup cgroup rw,cpu,cpuacct",
                &["/cg/unit", "/cg"],
            ),
            ("0::/a\\x2db/c:d", "1 0 0:1 /a\\134x2db /c\\040g ro - cgroup2 none rw", &["/c g/c:d", "/c g"]),
            // These mounts do not have the group.
            (
                "4:cpu:/box2",
                "1 0 0:1 /box /cg ro - cgroup cgroup rw,cpu",
                &["/sys/fs/cgroup/cpu/box2", "/sys/fs/cgroup/cpu"],
            ),
            ("4:cpu:/", "1 0 0:1 / /cg ro - cgroup cgroup rw,cpuset", &["/sys/fs/cgroup/cpu"]),
            ("0::/", "1 0 0:1 / /cg ro - cgroup cgroup rw,cpu", &["/sys/fs/cgroup"]),
            ("0::/", "1 0 - cgroup2 cgroup2 rw", &["/sys/fs/cgroup"]),
            ("4:cpuset:/", "", &[]),
            ("nonsense", "", &[]),
        ];
        for (line, mount, expected) in cases {
            let mounts = Vec::from_iter(Mount::parse(mount));
            let group = Cgroup::of_line(line, "cpu", &mounts, Path::new("/"));
            let dirs = group.map(|group| group.dirs).unwrap_or_default();
            assert_eq!(dirs, Vec::from_iter(expected.iter().map(PathBuf::from)), "{line}; {mount}");
        }
    }
}
