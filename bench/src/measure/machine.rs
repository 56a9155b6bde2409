//! Describes the machine and disk on which a measurement runs.

use std::path::{Path, PathBuf};

use base::host::{self, CpuInfo, Io, Stat};
use serde::{Deserialize, Serialize};

pub use crate::measure::disks::WriteCache;
use crate::measure::disks::{DeviceStack, counts_of};
use crate::measure::mount::Mount;
use crate::measure::root::Root;

/// The machine and its disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Machine {
    /// The CPU model.
    pub processor: String,
    /// The number of CPUs available to this process.
    pub cpus: usize,
    /// The total memory.
    pub memory_bytes: u64,
    /// The Linux release.
    pub kernel: String,
    /// The file system type and mount options.
    pub file_system: String,
    /// The name, cache mode and FUA support of the block device.
    pub device: String,
    /// The WAL's durable write method on this machine.
    pub method: String,
}

impl Machine {
    /// Describes this machine and the disk that holds `dir`. Unknown fields stay empty.
    pub fn of(dir: &Path, method: String) -> Machine {
        let cpu_info = host::read::<CpuInfo>("/proc/cpuinfo");
        Machine {
            processor: cpu_info.as_ref().and_then(|info| info.model_name(0)).unwrap_or_default().to_owned(),
            cpus: std::thread::available_parallelism().map_or(0, Into::into),
            memory_bytes: memory_bytes(),
            kernel: Root::real().read("proc/sys/kernel/osrelease").unwrap_or_default(),
            file_system: file_system(dir).unwrap_or_default(),
            device: Device::of(dir).map_or_else(String::new, |device| device.describe()),
            method,
        }
    }

    /// A one-line description.
    pub fn line(&self) -> String {
        format!(
            "{} CPUs ({}), {} MiB memory, Linux {}, {} on {}, durable writes by {}",
            self.cpus,
            self.processor,
            self.memory_bytes >> 20,
            self.kernel,
            self.file_system,
            self.device,
            self.method
        )
    }
}

/// The total memory in bytes, or 0 if it is unknown.
pub fn memory_bytes() -> u64 {
    host::total_memory(Path::new("/")).unwrap_or(0)
}

/// The block device that holds a directory.
#[derive(Clone, Debug)]
pub struct Device {
    /// The device's path in `/sys`.
    top: PathBuf,
    stack: DeviceStack,
}

/// The operations that a device has completed since boot, for all processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Writes on all underlying disks, including FUA writes.
    pub writes: u64,
    /// Cache flushes. A flush that goes to several underlying disks counts once.
    pub flushes: u64,
}

impl Counters {
    /// The increase since `before`.
    #[must_use]
    pub fn since(self, before: Counters) -> Counters {
        Counters {
            writes: self.writes.saturating_sub(before.writes),
            flushes: self.flushes.saturating_sub(before.flushes),
        }
    }
}

impl Device {
    /// The device that holds `dir`. `None` for tmpfs, FUSE and the like.
    pub fn of(dir: &Path) -> Option<Device> {
        let stack = DeviceStack::below(dir);
        Some(Device { top: stack.top.clone()?, stack })
    }

    /// Bytes written since boot by all processes. For a partition or volume, only its own bytes are counted.
    pub fn written_bytes(&self) -> Option<u64> {
        counts_of(&self.top).map(|counts| counts.written_bytes)
    }

    /// The counters of the underlying disks, if the kernel reports them.
    pub fn counters(&self) -> Option<Counters> {
        let counts = self.stack.counts()?;
        let flushes = counts.iter().map(|counts| counts.flushes).sum::<Option<u64>>()?;
        let writes = counts.iter().map(|counts| counts.writes).sum();
        Some(Counters { writes, flushes: flushes / counts.len() as u64 })
    }

    /// The cache mode of the underlying disks.
    pub fn write_cache(&self) -> WriteCache {
        self.stack.write_cache()
    }

    fn describe(&self) -> String {
        let mut caches: Vec<_> = self
            .stack
            .disks
            .iter()
            .map(|disk| (disk.read("queue/write_cache"), disk.read("queue/fua")))
            .collect();
        caches.dedup();
        match caches.as_slice() {
            [(Some(cache), fua)] => {
                let fua = fua.as_deref().unwrap_or("unknown");
                format!("{} ({cache} cache, FUA {fua})", self.stack.text)
            }
            _ => self.stack.text.clone(),
        }
    }
}

/// Bytes this process has caused to be written to storage (`/proc/self/io`).
pub(crate) fn own_written_bytes() -> Option<u64> {
    host::read::<Io>("/proc/self/io").map(|io| io.write_bytes)
}

/// The page faults of this process that read from disk.
pub(crate) fn own_major_faults() -> Option<u64> {
    host::read::<Stat>("/proc/self/stat").map(|stat| stat.majflt)
}

/// The type and options of the mount that holds `dir`.
fn file_system(dir: &Path) -> Option<String> {
    let mount = Mount::of(Path::new("/"), &dir.canonicalize().ok()?)?;
    Some(format!("{} ({})", mount.public_kind(), mount.public_options()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn describes_this_machine() {
        let machine = Machine::of(Path::new("/tmp"), "x".to_owned());
        assert!(machine.cpus > 0 && machine.memory_bytes > 1 << 20, "{machine:?}");
        assert!(!machine.kernel.is_empty() && !machine.file_system.is_empty(), "{machine:?}");
        assert!(own_major_faults().is_some());
    }
}
