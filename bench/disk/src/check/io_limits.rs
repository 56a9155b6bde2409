//! Finds out whether a cgroup's limit on writes, and not the disk, has slowed a load.

use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;

use base::host::{Cgroups, IoLimit};
use base::threads::lock;
use bench::measure::{Storage, read_trimmed};

/// The kernel enforces a limit in slices of 100 ms, so writes wait well before their mean reaches it.
const REACHED_SHARE: f64 = 0.6;

/// The limits on writes to any device below a directory.
pub(super) struct IoLimits {
    limits: Vec<IoLimit>,
    /// The highest share of its limit that a load has used, and the number of that limit.
    highest: Mutex<Option<(f64, usize)>>,
}

impl IoLimits {
    pub(super) fn of(dir: &Path) -> IoLimits {
        let mut limits = Cgroups::own().io_limits();
        limits.retain(|limit| limit.resource.is_of_writes());
        if !limits.is_empty() {
            let storage = Storage::of(dir);
            let volume = storage.top_devices().top.and_then(|top| read_trimmed(&top.join("dev")));
            let numbers: Vec<_> = storage.disks().into_iter().map(|disk| disk.number).chain(volume).collect();
            limits.retain(|limit| numbers.contains(&limit.device));
        }
        IoLimits { limits, highest: Mutex::default() }
    }

    /// Runs `load`, and notes how much of each limit the cgroup has used meanwhile.
    pub(super) fn observe<T>(&self, load: impl FnOnce() -> T) -> T {
        let before: Vec<_> = self.limits.iter().map(IoLimit::used).collect();
        let started = Instant::now();
        let result = load();
        let seconds = started.elapsed().as_secs_f64();
        let mut highest = lock(&self.highest);
        for (number, (limit, before)) in self.limits.iter().zip(before).enumerate() {
            let Some((after, before)) = limit.used().zip(before) else { continue };
            let share = after.saturating_sub(before) as f64 / (limit.per_second as f64 * seconds);
            if share >= highest.map_or(REACHED_SHARE, |(highest, _)| highest) {
                *highest = Some((share, number));
            }
        }
        result
    }

    /// The limit that a load has reached, with its device: `40 writes/s on device 7:0`.
    pub(super) fn reached(&self) -> Option<String> {
        let limit = &self.limits[(*lock(&self.highest))?.1];
        Some(format!("{limit} on device {}", limit.device))
    }
}
