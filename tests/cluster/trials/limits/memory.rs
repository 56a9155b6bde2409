//! The member's memory limit: a cgroup, or without privileges a file that looks like one. The trial checks the peak in
//! both cases.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
use cluster_tests::Member;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

/// A memory cgroup below that of this process. It is removed on drop, so its processes must have ended by then.
pub(crate) struct Cgroup(PathBuf);

impl Cgroup {
    /// Needs root and cgroup v1. In v2, a cgroup with processes cannot have children with limits.
    pub(crate) fn create(name: &str, bytes: u64) -> anyhow::Result<Cgroup> {
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let (_, own) = groups.lines().find_map(|line| line.split_once(":memory:")).context("no cgroup v1")?;
        let dir = PathBuf::from(format!("/sys/fs/cgroup/memory{own}/graven-{name}-{}", std::process::id()));
        fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let cgroup = Cgroup(dir);
        fs::write(cgroup.0.join("memory.limit_in_bytes"), bytes.to_string())?;
        fs::write(cgroup.0.join("memory.swappiness"), "0")?;
        Ok(cgroup)
    }

    /// Writes a script into `dir` that runs `program` in this cgroup.
    pub(crate) fn program(&self, dir: &Path, program: &Path) -> anyhow::Result<PathBuf> {
        script(dir, program, &format!("echo $$ >'{}/cgroup.procs'\nexec", self.0.display()))
    }

    pub(crate) fn has_killed(&self) -> bool {
        let is_kill = |line: &str| line.strip_prefix("oom_kill ").is_some_and(|count| count != "0");
        fs::read_to_string(self.0.join("memory.oom_control")).is_ok_and(|text| text.lines().any(is_kill))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            println!("cannot remove {}: {error}", self.0.display());
        }
    }
}

/// Makes the member's next start use the memory limit.
pub(crate) fn confine(member: &mut Member, bytes: u64, cgroups: &mut Vec<Cgroup>) -> anyhow::Result<()> {
    let dir = member.dir().join("launcher");
    fs::create_dir(&dir)?;
    match Cgroup::create(&format!("member-{}", member.name()), bytes) {
        Ok(cgroup) => {
            member.program = cgroup.program(&dir, &member.program)?;
            cgroups.push(cgroup);
        }
        Err(error) => {
            println!("the memory limit of {} is only sampled: {error:#}", member.name());
            member.program = program_with_shown_limit(&dir, &member.program, bytes)?;
        }
    }
    Ok(())
}

/// Writes a script into `dir` that runs `program` in a mount namespace whose only cgroup file shows this limit.
pub(crate) fn program_with_shown_limit(dir: &Path, program: &Path, bytes: u64) -> anyhow::Result<PathBuf> {
    let launcher = format!(
        r#"exec unshare --mount sh -ec 'mount -t tmpfs tmpfs /sys/fs/cgroup; mkdir /sys/fs/cgroup/memory
echo {bytes} | tee /sys/fs/cgroup/memory.max >/sys/fs/cgroup/memory/memory.limit_in_bytes
exec "$@"' sh"#
    );
    script(dir, program, &launcher)
}

fn script(dir: &Path, program: &Path, launcher: &str) -> anyhow::Result<PathBuf> {
    let script = dir.join("limited");
    std::os::unix::fs::symlink(fs::canonicalize(program)?, dir.join("limited.program"))?;
    fs::write(&script, format!("#!/bin/sh -e\n{launcher} \"$0.program\" \"$@\"\n"))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    Ok(script)
}

/// The memory of a process that the kernel cannot reclaim without swap.
pub(crate) fn anonymous_bytes(pid: u32) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let field = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("no RssAnon")?;
    Ok(field.trim_end_matches("kB").trim().parse::<u64>()? << 10)
}

/// The highest anonymous memory of a process, which a thread samples until this is dropped.
#[derive(Default)]
pub(crate) struct Peak {
    pid: AtomicU32,
    bytes: AtomicU64,
}

impl Peak {
    pub(crate) fn start() -> Arc<Self> {
        let peak = Arc::new(Self::default());
        let weak = Arc::downgrade(&peak);
        std::thread::spawn(move || {
            while let Some(peak) = Weak::upgrade(&weak) {
                peak.sample();
                std::thread::sleep(SAMPLE_INTERVAL);
            }
        });
        peak
    }

    pub(crate) fn follow(&self, pid: u32) {
        self.pid.store(pid, Ordering::Relaxed);
    }

    fn sample(&self) {
        let bytes = anonymous_bytes(self.pid.load(Ordering::Relaxed)).unwrap_or(0);
        self.bytes.fetch_max(bytes, Ordering::Relaxed);
    }

    /// The peak since the last call. It includes the present, because the thread may not have run meanwhile.
    pub(crate) fn take(&self) -> u64 {
        self.sample();
        self.bytes.swap(0, Ordering::Relaxed)
    }
}
