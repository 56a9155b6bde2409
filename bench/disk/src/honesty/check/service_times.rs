//! The time that a disk takes to make data durable, by the kernel's counters. It can be measured for each disk of a
//! stack, whatever the file system above it does for a sync.

use std::time::Duration;

use bench::measure::disks::{Disk, WriteCache};

/// The positions in `/sys/block/*/stat` of a count of requests. Their milliseconds are in the second position.
const WRITES: [usize; 2] = [4, 7];
const FLUSHES: [usize; 2] = [15, 16];

/// A disk's durable requests since the boot: its flushes, or its writes if it has no cache.
#[derive(Clone, Copy, Debug)]
struct Requests {
    count: u64,
    milliseconds: u64,
}

impl Requests {
    /// An upper bound, because the kernel rounds its sum to milliseconds.
    fn mean_since(self, earlier: Requests) -> Option<Duration> {
        let count = u32::try_from(self.count.checked_sub(earlier.count)?).ok()?;
        Duration::from_millis(self.milliseconds.checked_sub(earlier.milliseconds)? + 1).checked_div(count)
    }
}

/// The counters of one disk at several moments.
#[derive(Clone, Debug)]
pub(super) struct ServiceTime {
    pub(super) disk: Disk,
    fields: [usize; 2],
    samples: Vec<Requests>,
}

impl ServiceTime {
    pub(super) fn new(disk: Disk) -> ServiceTime {
        let fields = if disk.write_cache() == WriteCache::Safe { WRITES } else { FLUSHES };
        ServiceTime { disk, fields, samples: Vec::new() }
    }

    pub(super) fn sample(&mut self) {
        let stat = self.disk.read("stat").unwrap_or_default();
        let [count, milliseconds] = self.fields.map(|at| stat.split_whitespace().nth(at)?.parse().ok());
        self.samples
            .extend(count.zip(milliseconds).map(|(count, milliseconds)| Requests { count, milliseconds }));
    }

    /// The lowest mean between any two samples, since a busy CPU only adds time. `None` without requests.
    pub(super) fn shortest(&self) -> Option<Duration> {
        let means_since = |(at, earlier): (usize, &Requests)| {
            self.samples[at..].iter().filter_map(|later| later.mean_since(*earlier)).min()
        };
        self.samples.iter().enumerate().filter_map(means_since).min()
    }
}
