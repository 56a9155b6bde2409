//! The memory limit of a turn. It needs root and cgroup v1: in v2, a cgroup with processes cannot have children with
//! limits.

use std::os::unix::process::parent_id;
use std::path::PathBuf;
use std::{fs, process};

use anyhow::{Context, Result};

/// A memory cgroup below that of this process. It is removed on drop, so its processes must have ended by then.
pub struct Cgroup(PathBuf);

impl Cgroup {
    pub fn create(bytes: u64) -> Result<Cgroup> {
        let dir = path(process::id())?;
        fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let cgroup = Cgroup(dir);
        fs::write(cgroup.0.join("memory.limit_in_bytes"), bytes.to_string())?;
        fs::write(cgroup.0.join("memory.swappiness"), "0")?;
        Ok(cgroup)
    }

    /// Moves this process into the cgroup that its parent has created.
    pub fn join() -> Result<()> {
        let file = path(parent_id())?.join("cgroup.procs");
        fs::write(&file, process::id().to_string())
            .with_context(|| format!("cannot write {}", file.display()))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}

fn path(creator: u32) -> Result<PathBuf> {
    let groups = fs::read_to_string("/proc/self/cgroup")?;
    let own = groups.lines().find_map(|line| line.split_once(":memory:"));
    let (_, own) = own.context("--memory-mib needs cgroup v1")?;
    Ok(format!("/sys/fs/cgroup/memory{own}/graven-stores-{creator}").into())
}
