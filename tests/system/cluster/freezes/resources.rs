//! What a member uses outside of its process, and how a test freezes each.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail};
use cluster_tests::{Cluster, Member, Plan, WITNESS};
use harness::test_size;
use harness::test_support::{Port, Process, TestCommand, binary, memory_dir, server_binary, until};
use rustix::fs::{CWD, Mode, OFlags};
use tempfile::TempDir;

use super::Case;
use crate::cluster::witness::bucket::{self, Bucket, Conditions};

/// It belongs to member 0, which is the leader at the time of the freeze.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    LogDisk,
    DatabaseDisk,
    WholeDisk,
    /// The whole disk of one member of three.
    LeadersDisk,
    /// One direction between two members of three.
    Link {
        from: usize,
        to: usize,
    },
    AllLinks,
    BackupBucket,
    WitnessBucket,
    AuditReader,
    Stderr,
    /// This and the journal are full before the member starts.
    StderrAtStart,
    Journal,
}

pub(super) const SOLE_DISKS: [Resource; 3] = [Resource::LogDisk, Resource::DatabaseDisk, Resource::WholeDisk];
/// From the leader, to it, and between the followers.
pub(super) const LINKS: [Resource; 3] =
    [Resource::Link { from: 0, to: 1 }, Resource::Link { from: 1, to: 0 }, Resource::Link { from: 1, to: 2 }];
pub(super) const BUCKETS_AND_OUTPUTS: [Resource; 6] = [
    Resource::BackupBucket,
    Resource::WitnessBucket,
    Resource::AuditReader,
    Resource::Stderr,
    Resource::StderrAtStart,
    Resource::Journal,
];

/// What a freeze does to writes.
pub(super) enum Effect {
    None,
    /// `/readyz` must give this cause.
    StopsWrites(&'static str),
    /// It depends on the member, and on the elections.
    MayStopWrites,
}

impl Resource {
    pub(super) fn effect(self) -> Effect {
        use Resource::*;
        match self {
            LogDisk | WholeDisk => Effect::StopsWrites("the disk does not answer"),
            DatabaseDisk => Effect::StopsWrites("checkpoints do not keep up"),
            LeadersDisk | Link { .. } | AllLinks => Effect::MayStopWrites,
            BackupBucket | WitnessBucket | AuditReader | Stderr | StderrAtStart | Journal => Effect::None,
        }
    }

    fn plan(self) -> Plan {
        use Resource::*;
        match self {
            LogDisk | DatabaseDisk | WholeDisk | AuditReader | Stderr | StderrAtStart | Journal => {
                Plan::of(1)
            }
            LeadersDisk | Link { .. } | AllLinks => Plan::of(3).proxied().real_timers(),
            BackupBucket => Plan::of(1).proxied(),
            WitnessBucket => Plan::of(2).proxied(),
        }
    }
}

/// A running cluster, and the means to freeze one resource.
pub(super) struct Setup {
    // The fields are dropped in this order, and a member cannot exit while its disk is frozen.
    _thaw: Option<ThawOnDrop>,
    pub(super) cluster: Cluster,
    pub(super) metrics_ports: Vec<Port>,
    /// The member to which the writers connect.
    pub(super) writes_at: usize,
    freezer: Freezer,
}

enum Freezer {
    Disk(Disk),
    /// Pairs of sender and receiver.
    Links(Vec<(usize, usize)>),
    Pipe(Pipe),
    Socket(Socket),
}

impl Setup {
    /// `None` if this machine cannot mount a disk.
    pub(super) async fn start(case: Case) -> Result<Option<Setup>> {
        let mut cluster = case.resource.plan().prepare()?;
        let mut metrics_ports = Vec::new();
        for member in cluster.iter_mut() {
            let port = Port::reserve()?;
            member.set_flag(&format!("--listen-metrics-urls=http://{}", port.address()));
            member.set_flag(&format!("--cores={}", case.cores));
            let fault = case.fault.map(|fault| format!("FreezeFault::{fault:?}"));
            member.environment.extend(fault.map(|fault| ("GRAVEN_TEST_FAULT".into(), fault)));
            metrics_ports.push(port);
        }
        let Some(freezer) = Freezer::attach(case.resource, &mut cluster)? else { return Ok(None) };
        let thaw = match &freezer {
            Freezer::Disk(disk) => Some(ThawOnDrop(disk.control_file())),
            _ => None,
        };
        let writes_at = if let Resource::Link { from, .. } = case.resource { from } else { 0 };
        let mut setup = Setup { _thaw: thaw, cluster, metrics_ports, writes_at, freezer };
        // The emulator has no listings, so a backup would only be waiting to try again.
        if matches!(case.resource, Resource::BackupBucket | Resource::StderrAtStart | Resource::Journal) {
            setup.freeze()?;
        }
        setup.cluster.start().await?;
        setup.cluster.move_leader(0).await?;
        if case.resource == Resource::WitnessBucket {
            setup.cluster[0].ctl(&["witness", "add", bucket::URL]).await?;
        }
        Ok(Some(setup))
    }

    pub(super) fn freeze(&self) -> Result<()> {
        match &self.freezer {
            Freezer::Disk(disk) => fs::write(disk.control_file(), "freeze")?,
            Freezer::Links(links) => {
                links.iter().for_each(|(from, to)| self.cluster.network().cut(*from, *to))
            }
            Freezer::Pipe(pipe) => pipe.fill()?,
            Freezer::Socket(socket) => socket.fill()?,
        }
        Ok(())
    }

    /// Waits until a call is blocked on a frozen disk. It opens no connection, which would end inline writes.
    pub(super) async fn wait_until_reached(&self) -> Result<()> {
        let Freezer::Disk(disk) = &self.freezer else { return Ok(()) };
        // The writers send their first puts.
        tokio::task::yield_now().await;
        let is_blocked = async || Ok(!fs::read_to_string(disk.control_file())?.contains("# blocked 0\n"));
        until("a call is blocked", is_blocked).await
    }

    pub(super) fn freeze_reads(&self) -> Result<()> {
        let Freezer::Disk(disk) = &self.freezer else { bail!("the resource is no disk") };
        Ok(fs::write(disk.control_file(), "freeze-reads")?)
    }

    /// Thaws a pipe, and returns its contents once the member has closed it.
    pub(super) fn read_pipe(self) -> Result<String> {
        let Freezer::Pipe(pipe) = self.freezer else { bail!("the resource is no pipe") };
        let reader = File::open(&pipe.path)?;
        drop(pipe);
        Ok(io::read_to_string(reader)?)
    }

    pub(super) fn thaw(&self) -> Result<()> {
        match &self.freezer {
            Freezer::Disk(disk) => fs::write(disk.control_file(), "thaw")?,
            Freezer::Links(_) => self.cluster.network().heal(),
            Freezer::Pipe(pipe) => pipe.start_reading()?,
            Freezer::Socket(socket) => socket.start_reading()?,
        }
        Ok(())
    }

    /// Stops the cluster without printing its logs.
    pub(super) fn close(self) {
        self.cluster.close();
    }
}

impl Freezer {
    /// Changes the members' flags so that they use the resource.
    fn attach(resource: Resource, cluster: &mut Cluster) -> Result<Option<Freezer>> {
        use Resource::*;
        let freezer = match resource {
            LogDisk | DatabaseDisk | WholeDisk | LeadersDisk => {
                let Some(disk) = Disk::mount()? else { return Ok(None) };
                let member = &mut cluster[0];
                let data_dir = if resource == LogDisk { member.dir() } else { disk.path() };
                let wal_dir = if resource == DatabaseDisk { member.dir() } else { disk.path() };
                member.set_flag(&format!("--data-dir={}/data", data_dir.display()));
                member.set_flag(&format!("--wal-dir={}/wal", wal_dir.display()));
                member.set_flag("--checkpoint-bytes=262144");
                Freezer::Disk(disk)
            }
            Link { from, to } => Freezer::Links(vec![(from, to)]),
            AllLinks => Freezer::Links(vec![(0, 1), (1, 0), (0, 2), (2, 0)]),
            BackupBucket | WitnessBucket => {
                let bucket = Bucket::start(Conditions::Honored)?;
                let proxy = cluster.proxy_for_witness(bucket.address(), Duration::ZERO)?;
                for member in cluster.iter_mut() {
                    member.environment.extend(bucket.environment());
                    member.environment.push(("AWS_ENDPOINT".into(), format!("http://{proxy}")));
                }
                if resource == BackupBucket {
                    cluster[0].set_flag("--backup-url=s3://bucket/backup");
                    cluster[0].set_flag("--backup-max-lag=100ms");
                }
                Freezer::Links((0..cluster.len()).map(|member| (member, WITNESS)).collect())
            }
            AuditReader => {
                let pipe = Pipe::create(cluster.dir())?;
                cluster[0].set_flag(&format!("--audit-log-path={}", pipe.path.display()));
                Freezer::Pipe(pipe)
            }
            Stderr | StderrAtStart => {
                let pipe = Pipe::create(cluster.dir())?;
                run_by_script(&mut cluster[0], "with-stderr", "MEMBER_STDERR", &pipe.path);
                cluster[0].set_flag("--log-outputs=stderr,stdout");
                Freezer::Pipe(pipe)
            }
            Journal => {
                let namespace =
                    Command::for_test("unshare").args(["--map-root-user", "--mount", "true"]).status();
                if !namespace.is_ok_and(|status| status.success()) {
                    test_size::skip("a private journal needs a mount namespace");
                    return Ok(None);
                }
                let path = cluster.dir().join("journal");
                run_by_script(&mut cluster[0], "with-journal", "MEMBER_JOURNAL", &path);
                cluster[0].set_flag("--log-outputs=systemd/journal");
                Freezer::Socket(Socket(UnixDatagram::bind(path)?))
            }
        };
        Ok(Some(freezer))
    }
}

/// The script gets `path` in `variable`.
fn run_by_script(member: &mut Member, script: &str, variable: &str, path: &Path) {
    member.program = Path::new(env!("CARGO_MANIFEST_DIR")).join("system/cluster/freezes").join(script);
    member.environment.push(("MEMBER_PROGRAM".into(), server_binary().display().to_string()));
    member.environment.push((variable.into(), path.display().to_string()));
}

/// A process of `graven-layer`.
struct Disk {
    layer: Process,
    dir: TempDir,
}

impl Disk {
    fn mount() -> Result<Option<Disk>> {
        if !rustix::process::geteuid().is_root() || !Path::new("/dev/fuse").exists() {
            test_size::skip("a disk that freezes needs root and /dev/fuse");
            return Ok(None);
        }
        let dir = memory_dir();
        let paths = ["backing", "mounted"].map(|name| dir.path().join(name));
        paths.iter().try_for_each(fs::create_dir)?;
        let mut layer = Process::spawn(Command::for_test(binary("graven-layer")).arg("mount").args(paths))?;
        layer.wait_for_line("mounted ")?;
        Ok(Some(Disk { layer, dir }))
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("mounted")
    }

    fn control_file(&self) -> PathBuf {
        self.path().join(".layer")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // SIGKILL would leave it mounted.
        _ = self.layer.terminate();
    }
}

/// Holds the control file of a disk.
struct ThawOnDrop(PathBuf);

impl Drop for ThawOnDrop {
    fn drop(&mut self) {
        _ = fs::write(&self.0, "thaw");
    }
}

/// A named pipe, whose reader does not read until the thaw.
struct Pipe {
    path: PathBuf,
    both_ends: File,
}

impl Pipe {
    fn create(dir: &Path) -> Result<Pipe> {
        let path = dir.join("pipe");
        rustix::fs::mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR)?;
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        let both_ends = File::options().read(true).write(true).custom_flags(flags).open(&path)?;
        Ok(Pipe { path, both_ends })
    }

    /// Afterward not even one byte fits.
    fn fill(&self) -> io::Result<()> {
        loop {
            match (&self.both_ends).write_all(b"\n") {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                result => result?,
            }
        }
    }

    fn start_reading(&self) -> io::Result<()> {
        let mut reader = File::open(&self.path)?;
        std::thread::spawn(move || io::copy(&mut reader, &mut io::sink()));
        Ok(())
    }
}

/// A datagram socket, which is not read until the thaw.
struct Socket(UnixDatagram);

impl Socket {
    fn fill(&self) -> io::Result<()> {
        loop {
            // The buffer of a single sender could be full before the receiver's queue is.
            let sender = UnixDatagram::unbound()?;
            sender.set_nonblocking(true)?;
            match sender.send_to_addr(b"\n", &self.0.local_addr()?) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                result => _ = result?,
            }
        }
    }

    fn start_reading(&self) -> io::Result<()> {
        let reader = self.0.try_clone()?;
        reader.set_read_timeout(Some(harness::test_support::TIMEOUT))?;
        std::thread::spawn(move || while reader.recv(&mut [0]).is_ok() {});
        Ok(())
    }
}
