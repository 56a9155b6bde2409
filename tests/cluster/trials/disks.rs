//! A separate file system for each member, which a trial can fill.

use std::fs::File;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use cluster_tests::{Cluster, Member, eventually};
use rustix::fs::FallocateFlags;
use tests::SeededRng;
use tokio::time::timeout;

use crate::program::check_exits;

/// The size of each tmpfs. Memory is allocated only as it is used.
const SIZE: &str = "size=2g";

/// More than the WAL segments that Graven preallocates in the trials.
const BALLAST_MIB: usize = 24;

/// The mount points. They are unmounted on drop.
#[derive(Default)]
pub(crate) struct Disks(Vec<PathBuf>);

impl Disks {
    /// Must be called before the member's first start.
    pub(crate) fn mount(&mut self, member: &Member) -> anyhow::Result<()> {
        mount(member, SIZE)
            .context("a disk of its own needs a mount namespace: unshare --map-root-user --mount")?;
        self.0.push(member.dir());
        Ok(())
    }

    /// Like [`Disks::mount`], but ext4 on a loop device, which needs root. The files of a tmpfs would count against the
    /// member's memory cgroup.
    pub(crate) fn mount_ext4(&mut self, member: &Member, bytes: u64) -> anyhow::Result<()> {
        self.mount(member)?;
        let image = member.dir().join("image");
        // This process allocates the memory of the image.
        rustix::fs::fallocate(File::create(&image)?, FallocateFlags::empty(), 0, bytes)?;
        run(Command::new("mkfs.ext4").args(["-q", "-m0", "-b4096", "-N1024", "-Enodiscard"]).arg(&image))?;
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(member.dir()))?;
        self.0.push(member.dir());
        Ok(())
    }

    /// Shrinks the file system to its contents, and uses up the preallocated WAL space.
    pub(crate) async fn fill(&self, member: &Member) -> anyhow::Result<()> {
        assert!(self.0.contains(&member.dir()), "only a disk of our own is filled");
        // The remount fails if the member has written more in between.
        eventually("a disk shrinks", async || {
            let disk = rustix::fs::statvfs(member.dir())?;
            mount(member, &format!("remount,nr_blocks={}", (disk.f_blocks - disk.f_bfree).max(1)))
        })
        .await?;
        // The put is in the branch that is not taken, so it does not appear in the history.
        // Its value is random, because the log compresses.
        let (mut kv, mut rng) = (member.client().kv(), SeededRng::new(0));
        for _ in 0..BALLAST_MIB {
            let put =
                PutRequest { key: "ballast".into(), value: rng.bytes(1 << 20).into(), ..Default::default() };
            let failure = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
            let txn = TxnRequest { failure, ..Default::default() };
            if !matches!(timeout(Duration::from_secs(3), kv.txn(txn)).await, Ok(Ok(_))) {
                break;
            }
        }
        Ok(())
    }

    /// Sets the free space of a stopped member's file system.
    pub(crate) fn leave_free(&self, member: &Member, bytes: u64) -> anyhow::Result<()> {
        let disk = rustix::fs::statvfs(member.dir())?;
        mount(member, &format!("remount,nr_blocks={}", disk.f_blocks - disk.f_bfree + bytes / disk.f_frsize))
    }

    pub(crate) fn free(&self, member: &Member) -> anyhow::Result<()> {
        mount(member, &format!("remount,{SIZE}"))
    }

    /// Stops the cluster after a trial, which must pass [`check_exits`].
    pub(crate) fn close_checked(self, mut cluster: Cluster) -> anyhow::Result<()> {
        check_exits(&cluster)?;
        cluster.iter_mut().try_for_each(Member::kill)?;
        self.unmount(&cluster)?;
        cluster.close();
        Ok(())
    }

    /// Fails if a member runs: it would find its directory gone, and exit some time later.
    fn unmount(self, cluster: &Cluster) -> anyhow::Result<()> {
        ensure!(!cluster.iter().any(Member::is_running), "a disk is unmounted while a member runs");
        drop(self);
        Ok(())
    }
}

fn mount(member: &Member, options: &str) -> anyhow::Result<()> {
    run(Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(member.dir()))
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let done = command.output().with_context(|| command.get_program().display().to_string())?;
    ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    Ok(())
}

impl Drop for Disks {
    fn drop(&mut self) {
        for disk in &self.0 {
            _ = Command::new("umount").arg("--lazy").arg(disk).status();
        }
    }
}
