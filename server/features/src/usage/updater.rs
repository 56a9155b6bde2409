//! Advances the statistics and saves the times of revisions, in steps that the member's thread calls.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::threads::lock;
use engine::Reader;

use crate::usage::statistics::{LastIdle, Statistics};
use crate::usage::times::{ReadIndex, RevisionTimes, Sampler, TimesFile};

const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Dropping it saves the times.
pub struct StatisticsUpdater {
    statistics: Arc<Statistics>,
    reader: Reader,
    file: TimesFile,
    saved_at: Instant,
}

impl StatisticsUpdater {
    /// The time between two steps of an active member.
    pub const TICK: Duration = Duration::from_millis(100);

    /// Loads the times of revisions from `path`, if the member with this cluster id and member id wrote them. A file that
    /// cannot be read or written costs only a warning and the older times. A time is recorded only after `read_index`
    /// has confirmed that the store had the cluster's revision.
    pub fn open(
        statistics: Arc<Statistics>,
        reader: Reader,
        (path, ids): (PathBuf, [u64; 2]),
        read_index: ReadIndex,
        last_idle: LastIdle,
    ) -> StatisticsUpdater {
        let (file, marks) = TimesFile::open(path, ids);
        *lock(&statistics.times) = RevisionTimes::new(marks);
        *lock(&statistics.sampler) = Some((Sampler::new(read_index), last_idle));
        statistics.tick(&reader);
        StatisticsUpdater { statistics, reader, file, saved_at: Instant::now() }
    }

    /// Advances everything that depends on time. It may wait for the disk.
    pub fn step(&mut self) {
        self.statistics.tick(&self.reader);
        if self.saved_at.elapsed() >= SAVE_INTERVAL {
            self.saved_at = Instant::now();
            self.file.save(&self.statistics.times);
        }
    }

    /// Whether a ReadIndex request is in flight.
    pub fn is_confirming(&self) -> bool {
        self.statistics.is_confirming()
    }

    /// Takes the response to that request. Call it before a long pause: after the next write, it confirms nothing.
    pub fn take_confirmation(&self) {
        self.statistics.take_confirmation(&self.reader);
    }
}

impl Drop for StatisticsUpdater {
    fn drop(&mut self) {
        self.statistics.tick(&self.reader);
        self.file.save(&self.statistics.times);
        *lock(&self.statistics.sampler) = None;
    }
}
