//! Detects I/O by other processes on the device under test.

use std::path::Path;

use measure::disks::{Counts, DeviceStack};

/// Fewer foreign bytes per second than this are ignored.
const MIN_FOREIGN_BYTES: u64 = 2 << 20;
/// Fewer foreign cache flushes per second than this are ignored.
const MIN_FOREIGN_FLUSHES: u64 = 20;

/// Reads the counters of the disks under a directory. Without a kernel block device, nothing is detected.
pub(super) struct ForeignIo {
    stack: DeviceStack,
    last: Option<Sample>,
}

struct Sample {
    /// One entry per disk.
    counts: Vec<Counts>,
    own_bytes: u64,
}

impl ForeignIo {
    pub(super) fn on_device_of(dir: &Path) -> ForeignIo {
        ForeignIo::on(DeviceStack::below(dir))
    }

    fn on(stack: DeviceStack) -> ForeignIo {
        let mut others = ForeignIo { stack, last: None };
        others.last = others.read();
        others
    }

    /// Whether other processes did significant I/O since the last call, while we made `syncs` durable writes.
    pub(super) fn detected(&mut self, syncs: u64) -> bool {
        let Some(now) = self.read() else { return false };
        let own_now = now.own_bytes;
        let before = self.last.replace(now);
        let (Some(before), Some(now)) = (before, &self.last) else { return false };
        let own = own_now.saturating_sub(before.own_bytes);
        // A mirrored disk gets all our writes and a striped disk gets a part, so none gets more than we write.
        now.counts
            .iter()
            .zip(&before.counts)
            .any(|(now, before)| is_significant(now.since(*before), own, syncs))
    }

    fn read(&self) -> Option<Sample> {
        Some(Sample { counts: self.stack.counts()?, own_bytes: measure::machine::own_written_bytes()? })
    }
}

fn is_significant(delta: Counts, own_bytes: u64, syncs: u64) -> bool {
    delta.written_bytes.saturating_sub(own_bytes) > MIN_FOREIGN_BYTES + own_bytes / 10
        || delta.flushes.unwrap_or(0) > syncs + syncs / 10 + MIN_FOREIGN_FLUSHES
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use super::*;

    /// A fake sysfs tree with one disk and the partition under test.
    fn disk() -> (tempfile::TempDir, PathBuf) {
        let root = tempfile::tempdir().unwrap();
        let disk = root.path().join("sys/block/sda");
        fs::create_dir_all(disk.join("sda1")).unwrap();
        fs::write(disk.join("sda1/partition"), "1").unwrap();
        stat(&disk.join("sda1"), 8, 0);
        stat(&disk, 8, 0);
        fs::create_dir_all(root.path().join("sys/dev/block")).unwrap();
        std::os::unix::fs::symlink(disk.join("sda1"), root.path().join("sys/dev/block/8:1")).unwrap();
        (root, disk)
    }

    fn stat(device: &Path, sectors: u64, flushes: u64) {
        fs::write(device.join("stat"), format!("1 2 3 4 5 6 {sectors} 8 9 10 11 12 13 14 15 {flushes} 9"))
            .unwrap();
    }

    #[test]
    fn detects_io_on_another_partition() {
        let (root, disk) = disk();
        // Far more than the test process writes meanwhile.
        const GIGABYTE_SECTORS: u64 = (1 << 30) / 512;
        let mut others = ForeignIo::on(DeviceStack::of(root.path(), (8, 1), None));
        assert!(!others.detected(0), "nothing has changed");
        stat(&disk, GIGABYTE_SECTORS, 0);
        assert!(others.detected(100), "another process wrote a gigabyte");
        assert!(!others.detected(100), "the same I/O is not detected twice");
        stat(&disk, GIGABYTE_SECTORS, 110);
        assert!(!others.detected(100), "the flushes are ours");
        stat(&disk, GIGABYTE_SECTORS, 310);
        assert!(others.detected(100), "these flushes are foreign");
    }

    #[test]
    fn detects_nothing_without_a_device() {
        let mut others = ForeignIo::on(DeviceStack::default());
        assert!(!others.detected(0) && !others.detected(0));
    }
}
