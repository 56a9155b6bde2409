//! The disks of a comparison: one that all members share (`--dir`), or one for each member (`--member-dirs`,
//! `--sync-latency`). They are set up once, and all turns use them.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::arguments::Arguments;
use super::layer::Layer;
use crate::error::{Error, Result};
use crate::measure::machine::{Counters, Device, Machine, WriteCache};
use crate::measure::{DiskBaseline, Probe, ScratchDir, Stop, WorkDir, guard};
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
            let disk = disk(layer.path().to_owned(), Some((layer, latency)))?;
            if let (Some((layer, _)), Some(rate)) = (&disk.layer, arguments.byte_rate) {
                layer.set_byte_rate(rate)?;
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
        layer.set_sync_latency(latency.unwrap_or(*usual))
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
        self.disks.iter().map(|disk| disk.layer.as_ref()?.0.written_bytes()).sum()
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
