//! A file system for each member, which can run full.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;
use cluster_tests::Member;

/// Of each, in memory: room for etcd's log.
const SIZE: &str = "size=768m";

/// The mounted ones. They are unmounted when this is dropped.
#[derive(Default)]
pub(crate) struct Disks(Vec<PathBuf>);

impl Disks {
    /// Before the member's first start.
    pub(crate) fn mount(&mut self, member: &Member) -> anyhow::Result<()> {
        let status =
            Command::new("mount").args(["-t", "tmpfs", "-o", SIZE, "tmpfs"]).arg(member.dir()).status()?;
        ensure!(status.success(), "--full-disks needs a mount namespace: unshare --map-root-user --mount");
        self.0.push(member.dir());
        Ok(())
    }

    /// Takes all space that is left.
    pub(crate) async fn fill(&self, member: &Member) -> anyhow::Result<()> {
        assert!(self.0.contains(&member.dir()), "only a disk of our own is filled");
        let mut ballast = File::create(member.dir().join("ballast"))?;
        match tokio::task::spawn_blocking(move || io::copy(&mut io::repeat(0), &mut ballast)).await? {
            Err(error) if error.kind() != io::ErrorKind::StorageFull => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub(crate) fn free(&self, member: &Member) -> io::Result<()> {
        fs::remove_file(member.dir().join("ballast"))
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for disk in &self.0 {
            _ = Command::new("umount").arg("--lazy").arg(disk).status();
        }
    }
}
