//! The disks of a comparison: one that all members share (`--dir`), or one for each member (`--member-dirs`,
//! `--sync-latency`). They are set up once, and all turns use them.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, kill_process};

use super::arguments::Arguments;
use crate::error::{Error, Result};
use crate::measure::machine::{Counters, Device, Machine, WriteCache};
use crate::measure::{DiskBaseline, PanicCleanup, Probe, ScratchDir, Stop, WorkDir, guard};
use crate::server::find_program;

/// The size of the file for baseline probes.
const BASELINE_BYTES: u64 = 16 << 20;
/// The space that a load is assumed to take.
const LOAD_BYTES: u64 = 1 << 30;
/// Stopping a server and removing its files keeps the disk busy for a short time.
const COOLDOWN: Duration = Duration::from_millis(250);

pub(super) struct Disks {
    disks: Vec<Disk>,
    /// The block devices below the disks, each once. Empty if a disk has none.
    devices: Vec<Device>,
}

struct Disk {
    path: PathBuf,
    /// Declared before `layer`, so that its file is closed before the unmount.
    baseline: DiskBaseline,
    /// The layer and its usual sync latency.
    layer: Option<(Layer, Duration)>,
}

impl Disks {
    /// `dirs` are the work directories in `--dir` or in `--member-dirs`. They must outlive the result.
    pub(super) fn open(arguments: &Arguments, dirs: &[WorkDir], stop: &Stop) -> Result<Disks> {
        let disk = |path: PathBuf, layer| {
            let baseline = DiskBaseline::create(&path, BASELINE_BYTES, wal::Method::Auto)?;
            Result::Ok(Disk { path, baseline, layer })
        };
        let program = arguments.layer.clone().unwrap_or_else(|| find_program("graven-layer"));
        let mount = |(member, latency): (usize, Duration)| {
            let path = dirs[0].path().join(format!("disk{}", member + 1));
            let layer = Layer::mount(&program, path, latency, stop)?;
            let disk = disk(layer.path.clone(), Some((layer, latency)))?;
            if let (Some((layer, _)), Some(rate)) = (&disk.layer, arguments.byte_rate) {
                layer.set(&format!("byte-rate {}KiB/s\n", rate >> 10))?;
            }
            Ok(disk)
        };
        if !arguments.sync_latency.is_empty() {
            let disks =
                arguments.sync_latencies().into_iter().enumerate().map(mount).collect::<Result<_>>()?;
            return Ok(Disks { disks, devices: Vec::new() });
        }
        let disks: Vec<Disk> =
            dirs.iter().map(|dir| disk(dir.path().to_owned(), None)).collect::<Result<_>>()?;
        let devices = devices(disks.iter().map(|disk| disk.path.as_path())).unwrap_or_default();
        Ok(Disks { disks, devices })
    }

    /// Describes the machine and the first disk.
    pub(super) fn machine(&self) -> Machine {
        Machine::of(&self.disks[0].path, self.disks[0].baseline.method())
    }

    /// Creates the directory `name` on the disk of the member with index `member`.
    pub(super) fn scratch_dir(&self, member: usize, name: &str) -> Result<ScratchDir> {
        ScratchDir::create(self.disks[member % self.disks.len()].path.join(name))
    }

    /// Fails if a disk has too little space for another load.
    pub(super) fn check_space(&self) -> Result<()> {
        let remedy = "choose another --dir, or a shorter --duration";
        self.disks.iter().try_for_each(|disk| guard::check_space(&disk.path, LOAD_BYTES, remedy))
    }

    /// Probes the disks one after the other, because they may share a device. `duration` is the time for all.
    pub(super) fn probe(&mut self, duration: Duration, stop: &Stop) -> Result<Vec<Probe>> {
        let each = duration.div_f64(self.disks.len() as f64).max(Duration::from_nanos(1));
        self.disks.iter_mut().map(|disk| disk.baseline.probe(each, stop)).collect()
    }

    /// Probes a layer at another sync latency.
    pub(super) fn probe_slow(&mut self, latency: Duration, duration: Duration, stop: &Stop) -> Result<Probe> {
        self.set_sync_latency(0, Some(latency))?;
        let probe = self.disks[0].baseline.probe(duration, stop)?;
        self.set_sync_latency(0, None)?;
        Ok(probe)
    }

    /// Changes the sync latency of a member's layer. `None` restores the usual one.
    pub(super) fn set_sync_latency(&self, member: usize, latency: Option<Duration>) -> Result<()> {
        let (layer, usual) = self.disks[member].layer.as_ref().expect("slow members require --sync-latency");
        layer.set(&format!("sync-latency {}ns\n", latency.unwrap_or(*usual).as_nanos()))
    }

    /// Waits until the disks have finished a server's I/O, so that the next probe measures only the disks.
    pub(super) fn cool_down(&self, stop: &Stop) -> Result<()> {
        if self.has_layers() {
            return Ok(());
        }
        for Disk { path, .. } in &self.disks {
            let synced = File::open(path).and_then(|dir| Ok(rustix::fs::syncfs(dir)?));
            synced.map_err(Error::io("sync", path))?;
        }
        stop.sleep(COOLDOWN)
    }

    /// The operations of all layers or devices together. `None` if they are not counted.
    pub(super) fn counters(&self) -> Option<Counters> {
        let layers =
            self.disks.iter().filter_map(|disk| disk.layer.as_ref()).map(|(layer, _)| layer.counters());
        let all: Vec<Counters> =
            layers.chain(self.devices.iter().map(Device::counters)).collect::<Option<_>>()?;
        all.into_iter().reduce(|sum, one| Counters {
            writes: sum.writes + one.writes,
            flushes: sum.flushes + one.flushes,
        })
    }

    /// The bytes written to all simulated disks. `None` for real disks, which other processes use too.
    pub(super) fn written_bytes(&self) -> Option<u64> {
        self.disks.iter().map(|disk| disk.layer.as_ref()?.0.count("bytes")).sum()
    }

    /// Determines which of the [`Disks::counters`] show a durable write.
    pub(super) fn write_cache(&self) -> WriteCache {
        if self.has_layers() {
            return WriteCache::Volatile;
        }
        let caches = self.devices.iter().map(Device::write_cache);
        caches
            .reduce(|all, one| if all == one { all } else { WriteCache::Unknown })
            .unwrap_or(WriteCache::Unknown)
    }

    fn has_layers(&self) -> bool {
        self.disks[0].layer.is_some()
    }
}

/// The probe of the slowest disk among the fastest majority. A put cannot be faster than a sync of that disk.
pub(super) fn quorum_probe(probes: &[Probe]) -> Probe {
    let mut probes = probes.to_vec();
    probes.sort_by(|one, other| one.p50_us.total_cmp(&other.p50_us));
    probes[probes.len() / 2]
}

/// The device of each file system among `paths`. `None` if one has no device.
fn devices<'a>(paths: impl Iterator<Item = &'a Path>) -> Option<Vec<Device>> {
    let (mut file_systems, mut devices) = (Vec::new(), Vec::new());
    for path in paths {
        let file_system = fs::metadata(path).ok()?.dev();
        if !file_systems.contains(&file_system) {
            file_systems.push(file_system);
            devices.push(Device::of(path)?);
        }
    }
    Some(devices)
}

/// The file in the root of a mount that takes settings and shows counters.
const CONTROL_FILE: &str = ".layer";
/// How long the layer may take to mount, and to exit.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A disk with a chosen sync latency: a mount of `graven-layer`, which runs as a child process.
///
/// The layer unmounts on SIGTERM, which it also gets when its parent dies. If the layer dies instead, dropping the
/// handle removes its mount.
struct Layer {
    child: Child,
    path: PathBuf,
    /// Unmounts after a panic.
    _cleanup: PanicCleanup,
}

impl Layer {
    /// Creates the mount point `path` and a backing directory next to it, and mounts. Syncs do not reach the disk below,
    /// so they take only `sync_latency` and the layer's own time.
    fn mount(program: &Path, path: PathBuf, sync_latency: Duration, stop: &Stop) -> Result<Layer> {
        let rejected = |what: String| Error::Usage(format!("--layer {}: {what}", program.display()));
        let backing = path.with_extension("backing");
        for dir in [&path, &backing] {
            fs::create_dir(dir).map_err(Error::io("create", dir))?;
        }
        // With its own group, the layer does not get the terminal's Ctrl-C and outlives the servers.
        let child = Command::new(program)
            .arg("mount")
            .args([&backing, &path])
            .args(["--backing-sync", "no", "--sync-latency", &format!("{}ns", sync_latency.as_nanos())])
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| {
                rejected(format!("cannot be started: {error}; build it with cargo build -p graven-layer"))
            })?;
        let mount_point = path.clone();
        let mut layer = Layer { child, path, _cleanup: PanicCleanup::new(move || detach(&mount_point)) };
        let begun = Instant::now();
        while !layer.path.join(CONTROL_FILE).exists() {
            if let Ok(Some(status)) = layer.child.try_wait() {
                return Err(rejected(format!(
                    "exited before it mounted the disk ({status}): {}",
                    layer.last_error()
                )));
            }
            if begun.elapsed() > TIMEOUT {
                return Err(rejected(format!("did not mount the disk within {} s", TIMEOUT.as_secs())));
            }
            stop.sleep(POLL_INTERVAL)?;
        }
        Ok(layer)
    }

    /// A counter of the layer, since the mount.
    fn count(&self, name: &str) -> Option<u64> {
        let status = fs::read_to_string(self.path.join(CONTROL_FILE)).ok()?;
        status.lines().find_map(|line| line.strip_prefix(&format!("# {name} "))?.parse().ok())
    }

    fn set(&self, line: &str) -> Result<()> {
        let control = self.path.join(CONTROL_FILE);
        let file = fs::OpenOptions::new().write(true).open(&control);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.map_err(Error::io("write", &control))
    }

    /// Syncs and durable writes both count as flushes.
    fn counters(&self) -> Option<Counters> {
        Some(Counters {
            writes: self.count("writes")?,
            flushes: self.count("syncs")? + self.count("durable-writes")?,
        })
    }

    /// The last line of stderr, after the layer has exited.
    fn last_error(&mut self) -> String {
        let mut text = String::new();
        if let Some(mut stderr) = self.child.stderr.take() {
            let _ = stderr.read_to_string(&mut text);
        }
        text.lines().last().unwrap_or("no message").to_owned()
    }

    fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for Layer {
    fn drop(&mut self) {
        if self.is_running() {
            let _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
        }
        let begun = Instant::now();
        while self.is_running() && begun.elapsed() < TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
        detach(&self.path);
    }
}

fn detach(path: &Path) {
    // This fails if the layer has already unmounted.
    let _ = unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_minority_does_not_set_the_sync_time() {
        let sync_us = |times: &[f64]| {
            let probes: Vec<Probe> =
                times.iter().map(|&p50_us| Probe { p50_us, ..Probe::default() }).collect();
            quorum_probe(&probes).p50_us
        };
        assert_eq!(sync_us(&[5.0]), 5.0);
        assert_eq!(sync_us(&[100.0, 5.0]), 100.0);
        assert_eq!(sync_us(&[6.0, 100.0, 5.0]), 6.0);
        assert_eq!(sync_us(&[100.0, 5.0, 90.0]), 90.0);
    }
}
