//! What `check` measures: all that the rules of the verdict know about a disk.

use std::collections::BTreeMap;
use std::ops::Range;

use bench::measure::Pauses;
use serde::{Deserialize, Serialize};

use crate::phase::Program;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) nodes: u32,
    pub(crate) writes_per_second: f64,
    pub(crate) seconds: f64,
    pub(crate) graven: Figures,
    pub(crate) etcd: Figures,
    /// The longest stall at any moment of the run.
    pub(crate) longest_stall_us: f64,
    /// The lengths of the stalls, if they were so few that chance decided which program met them.
    pub(crate) rare_stalls_us: Vec<f64>,
    /// Whether the disk became slower during the burst at the start.
    pub(crate) credit_ended: bool,
    /// Why syncs do not seem to reach the medium.
    pub(crate) lost_writes: Option<String>,
    /// Other processes that wrote to the disk.
    pub(crate) neighbors: Vec<String>,
    pub(crate) pauses: Pauses,
    /// Whether the reason for `lost_writes` is that the directory is in memory. Older reports lack this and the rest.
    #[serde(default)]
    pub(crate) in_memory: bool,
    /// Whether that reason is a file system without a journal.
    #[serde(default)]
    pub(crate) lacks_journal: bool,
    /// Why it is unknown whether syncs reach the medium.
    pub(crate) unknown_durability: Option<String>,
    /// Whether `unknown_durability` has a sign that synced data can be lost.
    #[serde(default)]
    pub(crate) syncs_doubted: bool,
    /// Why a member cannot start on this file system.
    pub(crate) refused_call: Option<String>,
    /// The limit of a cgroup that the load has reached.
    pub(crate) reached_io_limit: Option<String>,
    /// Without the files of the test.
    pub(crate) free_bytes: Option<u64>,
    /// At the end of the burst. Larger writes are at least as fast.
    pub(crate) burst_bytes_per_second: Option<f64>,
    /// The seconds from the start to the end of the probes.
    #[serde(skip)]
    pub(crate) probes_until: f64,
    /// The seconds from the start to the load.
    #[serde(default)]
    pub(crate) load_from: f64,
    #[serde(default)]
    pub(crate) timeline: LongestWaits,
}

/// For each kind of write, the longest one that was pending in each interval of the run, or 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LongestWaits {
    pub(crate) interval_seconds: f64,
    pub(crate) longest_us: BTreeMap<String, Vec<f64>>,
}

impl LongestWaits {
    pub(crate) fn record(&mut self, kind: &str, seconds: Range<f64>, us: f64) {
        if self.interval_seconds > 0.0 {
            let [first, last] = [seconds.start, seconds.end].map(|at| (at / self.interval_seconds) as usize);
            let series = self.longest_us.entry(kind.to_owned()).or_default();
            series.resize(series.len().max(last + 1), 0.0);
            series.iter_mut().take(last + 1).skip(first).for_each(|longest| *longest = longest.max(us));
        }
    }
}

/// The results of one program's way of writing. Latencies of writes count from their due time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Figures {
    pub(crate) writes: usize,
    /// Without the rare stalls, and at the slower level if there was a slowdown.
    pub(crate) p99_us: f64,
    /// The 95 % confidence interval of `p99_us`.
    pub(crate) p99_range_us: Option<[f64; 2]>,
    /// The p99 that follows from the slow periods of the whole run, or 0 if they took less than 1 % of it.
    #[serde(default)]
    pub(crate) slowdown_p99_us: f64,
    pub(crate) longest_us: f64,
    pub(crate) sync_p50_us: f64,
    pub(crate) sync_p99_us: f64,
    /// The median sync before a lasting slowdown.
    pub(crate) earlier_sync_us: Option<f64>,
    /// The p99 of a write to the database: a backend commit or a checkpoint.
    pub(crate) commit_p99_us: f64,
    /// The mean time that a put of a single client waits for the disk, without the rare stalls.
    pub(crate) put_us: f64,
    /// Written under the load, in whole blocks.
    pub(crate) bytes_per_second: f64,
    /// The same by the kernel's counters, with the file system's metadata and other processes.
    pub(crate) device_bytes_per_second: Option<f64>,
}

impl Measurement {
    pub(crate) fn of(&self, program: Program) -> &Figures {
        [&self.graven, &self.etcd][program as usize]
    }

    /// Whether the storage cannot be called fit, whatever its speed.
    pub(crate) fn is_never_fit(&self) -> bool {
        self.lost_writes.is_some() || self.syncs_doubted || self.refused_call.is_some()
    }

    /// Counts slow periods that give both programs this p99.
    pub(crate) fn add_slowdown(&mut self, p99_us: f64) {
        for figures in [&mut self.graven, &mut self.etcd] {
            figures.slowdown_p99_us = figures.slowdown_p99_us.max(p99_us);
        }
    }
}
