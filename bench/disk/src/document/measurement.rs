//! What `check` measures: all that the rules of the verdict know about a disk.

use measure::Pauses;
use serde::{Deserialize, Serialize};

use crate::phase::Program;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) nodes: u32,
    pub(crate) writes_per_second: f64,
    pub(crate) seconds: f64,
    pub(crate) graven: Figures,
    pub(crate) etcd: Figures,
    /// The longest stall during the writes of either program.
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
}

/// The results of one program's way of writing. Latencies of writes count from their due time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Figures {
    pub(crate) writes: usize,
    /// Without the rare stalls, and at the slower level if there was a slowdown.
    pub(crate) p99_us: f64,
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
}
