//! Finds the cgroups of this process. Version 2 has one hierarchy, and version 1 has one per controller.

use std::path::{Path, PathBuf};

use crate::root::Root;

/// The directories of this process's cgroups and their ancestors. All their limits apply.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Cgroups {
    /// The directories of version 2.
    pub unified: Vec<PathBuf>,
    /// Those of version 1's `blkio` controller.
    pub io: Vec<PathBuf>,
    /// Those of its `cpu` controller.
    pub cpu: Vec<PathBuf>,
    /// Those of its `memory` controller.
    pub memory: Vec<PathBuf>,
}

impl Cgroups {
    /// Finds the cgroups below `root`.
    pub fn of(root: &Root) -> Cgroups {
        let mut groups = Cgroups::default();
        for line in root.read("proc/self/cgroup").unwrap_or_default().lines() {
            let mut parts = line.splitn(3, ':');
            let (Some(_), Some(controllers), Some(path)) = (parts.next(), parts.next(), parts.next()) else {
                continue;
            };
            let top = "sys/fs/cgroup";
            if controllers.is_empty() {
                // Version 2 is mounted either alone or under `unified`, next to version 1.
                let base = root.path(top);
                let base = if base.join("cgroup.controllers").exists() { base } else { base.join("unified") };
                groups.unified = with_ancestors(&base, path);
                continue;
            }
            for (controller, dirs) in
                [("blkio", &mut groups.io), ("cpu", &mut groups.cpu), ("memory", &mut groups.memory)]
            {
                if controllers.split(',').any(|found| found == controller) {
                    // The mount has the name of all its controllers (`cpu,cpuacct`) or of this one only.
                    let together = root.path(top).join(controllers);
                    let base = if together.exists() { together } else { root.path(top).join(controller) };
                    *dirs = with_ancestors(&base, path);
                }
            }
        }
        groups
    }
}

/// In a container, parts of the cgroup path may not be mounted. They are skipped.
fn with_ancestors(base: &Path, path: &str) -> Vec<PathBuf> {
    let own = Path::new(path.trim_start_matches('/'));
    own.ancestors().map(|part| base.join(part)).filter(|dir| dir.exists()).collect()
}
