//! The time that a disk takes to make data durable, by the kernel's counters. It can be measured for each disk of a
//! stack, whatever the file system above it does for a sync.

use std::time::Duration;

use measure::disks::{Disk, WriteCache};

/// The positions in `/sys/block/*/stat` of a count of requests. Their milliseconds are in the second position.
const WRITES: [usize; 2] = [4, 7];
const FLUSHES: [usize; 2] = [15, 16];

/// Durable requests: flushes, or the writes of a disk without a cache.
#[derive(Clone, Copy, Debug, Default)]
struct Requests {
    count: u64,
    milliseconds: u64,
}

impl Requests {
    fn of(disk: &Disk) -> Option<Requests> {
        let stat = disk.read("stat")?;
        let fields = if disk.write_cache() == WriteCache::Safe { WRITES } else { FLUSHES };
        let [count, milliseconds] = fields.map(|at| stat.split_whitespace().nth(at)?.parse().ok());
        Some(Requests { count: count?, milliseconds: milliseconds? })
    }

    /// An upper bound, because the kernel rounds its sum to milliseconds.
    fn mean(self) -> Option<Duration> {
        Duration::from_millis(self.milliseconds + 1).checked_div(u32::try_from(self.count).ok()?)
    }
}

/// The durable requests of one disk, in each of several intervals.
#[derive(Clone, Debug)]
pub(super) struct ServiceTime {
    pub(super) disk: Disk,
    at_start: Option<Requests>,
    intervals: Vec<Requests>,
}

impl ServiceTime {
    pub(super) fn new(disk: Disk) -> ServiceTime {
        ServiceTime { disk, at_start: None, intervals: Vec::new() }
    }

    pub(super) fn begin_interval(&mut self) {
        self.at_start = Requests::of(&self.disk);
    }

    pub(super) fn end_interval(&mut self) {
        self.intervals.extend(self.at_start.zip(Requests::of(&self.disk)).map(|(before, after)| Requests {
            count: after.count.saturating_sub(before.count),
            milliseconds: after.milliseconds.saturating_sub(before.milliseconds),
        }));
    }

    /// The mean of the fastest interval, since a busy CPU only adds time. `None` without requests.
    pub(super) fn shortest(&self) -> Option<Duration> {
        let all = Requests {
            count: self.intervals.iter().map(|requests| requests.count).sum(),
            milliseconds: self.intervals.iter().map(|requests| requests.milliseconds).sum(),
        };
        self.intervals.iter().chain([&all]).filter_map(|requests| requests.mean()).min()
    }
}
