//! Counts the I/O that the disks below a directory get during a measurement, from all processes.

use std::path::Path;

use crate::measure::disks::{Counts, DeviceStack, Disk};

/// The unit of the block layer's counters, on every device.
const SECTOR_BYTES: u64 = 512;

/// The I/O of one disk, or the sum of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Completed reads. The kernel may merge or split those of a program.
    pub reads: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Completed writes.
    pub writes: u64,
    /// Bytes written.
    pub written_bytes: u64,
    /// Cache flushes, if the kernel counts them.
    pub flushes: Option<u64>,
}

impl Traffic {
    fn of(disk: &Disk) -> Option<Traffic> {
        let Counts { writes, written_bytes, flushes } = disk.counts()?;
        let (reads, read_bytes) = reads_of(disk)?;
        Some(Traffic { reads, read_bytes, writes, written_bytes, flushes })
    }

    pub(crate) fn combine(self, other: Traffic, with: fn(u64, u64) -> u64) -> Traffic {
        Traffic {
            reads: with(self.reads, other.reads),
            read_bytes: with(self.read_bytes, other.read_bytes),
            writes: with(self.writes, other.writes),
            written_bytes: with(self.written_bytes, other.written_bytes),
            flushes: self.flushes.zip(other.flushes).map(|(one, other)| with(one, other)),
        }
    }
}

/// The counters of the disks below a directory at one moment.
#[derive(Clone, Debug)]
pub struct DeviceCounter {
    disks: Vec<(Disk, Option<Traffic>)>,
}

impl DeviceCounter {
    /// Starts to count at the disks of [`DeviceStack::below`].
    pub fn start(dir: &Path) -> DeviceCounter {
        let start = |disk: Disk| {
            let before = Traffic::of(&disk);
            (disk, before)
        };
        DeviceCounter { disks: DeviceStack::below(dir).disks.into_iter().map(start).collect() }
    }

    /// The sum of all disks since the start. `None` without a block device, or if one has no counters.
    pub fn traffic(&self) -> Option<Traffic> {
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

    fn of_each_disk(&self) -> Option<Vec<Traffic>> {
        let since = |(disk, before): &(Disk, Option<Traffic>)| {
            Some(Traffic::of(disk)?.combine((*before)?, u64::saturating_sub))
        };
        self.disks.iter().map(since).collect()
    }
}

/// The requests and the bytes. The first fields of `stat` are requests, merges and sectors.
fn reads_of(disk: &Disk) -> Option<(u64, u64)> {
    let stat = disk.read("stat")?;
    let number = |at: usize| stat.split_whitespace().nth(at)?.parse::<u64>().ok();
    Some((number(0)?, number(2)? * SECTOR_BYTES))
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
        let counter = DeviceCounter { disks: vec![(disk.clone(), Traffic::of(&disk)); 2] };
        set("6 0 48 0 3 0 24 0 0 0 0 0 0 0 0 5 0");
        let sum = Traffic { reads: 10, read_bytes: 40_960, writes: 2, written_bytes: 8192, flushes: Some(4) };
        assert_eq!((counter.traffic(), counter.max_written_bytes()), (Some(sum), 4096));
        assert_eq!([40_960, 50_000].map(|bytes| counter.were_reads_cached(bytes)), [Some(false), Some(true)]);
        assert_eq!(DeviceCounter { disks: Vec::new() }.were_reads_cached(1), None);
    }
}
