//! Counts the I/O that the disks below a directory get during a measurement, from all processes.

use std::path::Path;

use crate::measure::disks::{Counts, DeviceStack, Disk};

/// The counters of the disks below a directory at one moment.
#[derive(Clone, Debug)]
pub struct DeviceCounter {
    disks: Vec<(Option<Counts>, Disk)>,
}

impl DeviceCounter {
    /// Starts to count at the disks of [`DeviceStack::below`].
    pub fn start(dir: &Path) -> DeviceCounter {
        let disks = DeviceStack::below(dir).disks.into_iter();
        DeviceCounter { disks: disks.map(|disk| (disk.counts(), disk)).collect() }
    }

    /// The sum of all disks since the start. `None` without a block device, or if one has no counters.
    pub fn traffic(&self) -> Option<Counts> {
        self.of_each_disk()?.into_iter().reduce(|sum, one| sum.combine(one, u64::saturating_add))
    }

    /// The most bytes that were written to one disk since the start. 0 without counters.
    pub fn max_written_bytes(&self) -> u64 {
        self.of_each_disk().into_iter().flatten().map(|one| one.written_bytes).max().unwrap_or(0)
    }

    /// Whether a cache has served reads of `read_bytes` since the start: the disks got less than nine tenths of them.
    /// `None` without counters.
    pub fn were_reads_cached(&self, read_bytes: u64) -> Option<bool> {
        Some(self.traffic()?.read_bytes < read_bytes - read_bytes / 10)
    }

    fn of_each_disk(&self) -> Option<Vec<Counts>> {
        self.disks.iter().map(|(before, disk)| Some(disk.counts()?.since((*before)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn holds_reads_to_the_sum_of_the_disks() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk { name: "sda".into(), path: dir.path().to_owned(), number: "8:0".into() };
        let set = |stat: &str| fs::write(dir.path().join("stat"), stat).unwrap();
        set("1 0 8 0 2 0 16 0 0 0 0 0 0 0 0 3 0");
        let counter = DeviceCounter { disks: vec![(disk.counts(), disk.clone()); 2] };
        set("6 0 48 0 3 0 24 0 0 0 0 0 0 0 0 5 0");
        let sum = Counts { reads: 10, read_bytes: 40_960, writes: 2, written_bytes: 8192, flushes: Some(4) };
        assert_eq!((counter.traffic(), counter.max_written_bytes()), (Some(sum), 4096));
        assert_eq!([40_960, 50_000].map(|bytes| counter.were_reads_cached(bytes)), [Some(false), Some(true)]);
        assert_eq!(DeviceCounter { disks: Vec::new() }.were_reads_cached(1), None);
    }
}
