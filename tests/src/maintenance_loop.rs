//! Flags and calls that make a server checkpoint, compact and defragment continuously.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use api::etcdserverpb::{CompactionRequest, DefragmentRequest};
use tokio::task::JoinHandle;
use tonic::Code;

use crate::Clients;

/// Graven's flags for the smallest WAL segments that fit the default request size, and a checkpoint after a few changed
/// pages.
pub const FREQUENT_CHECKPOINTS: [&str; 4] =
    ["--wal-segment-bytes", "3276800", "--checkpoint-bytes", "131072"];

/// Runs until the server exits or this value is dropped.
#[derive(Debug)]
pub struct MaintenanceLoop {
    task: JoinHandle<()>,
    counters: Arc<Counters>,
}

/// The successful calls.
#[derive(Debug, Default)]
struct Counters {
    compactions: AtomicUsize,
    defragmentations: AtomicUsize,
}

impl MaintenanceLoop {
    /// Defragments in a loop. Before each call it compacts one step further, from `compacted` up to `until`.
    pub async fn start(endpoint: &str, compacted: i64, until: i64) -> anyhow::Result<MaintenanceLoop> {
        let mut clients = Clients::connect(endpoint).await?;
        let counters = Arc::new(Counters::default());
        let task_counters = Arc::clone(&counters);
        let task = tokio::spawn(async move {
            let mut at = compacted;
            let step = ((until - compacted) / 8).max(1);
            loop {
                if at < until {
                    at = (at + step).min(until);
                    let compaction = CompactionRequest { revision: at, physical: false };
                    if count(clients.kv.compact(compaction).await, &task_counters.compactions) {
                        return;
                    }
                }
                let defragmentation = clients.maintenance.defragment(DefragmentRequest {});
                if count(defragmentation.await, &task_counters.defragmentations) {
                    return;
                }
            }
        });
        Ok(MaintenanceLoop { task, counters })
    }

    /// The number of successful defragmentations.
    #[must_use]
    pub fn defragmentations(&self) -> usize {
        self.counters.defragmentations.load(Ordering::Relaxed)
    }

    /// The number of successful compactions.
    #[must_use]
    pub fn compactions(&self) -> usize {
        self.counters.compactions.load(Ordering::Relaxed)
    }
}

impl Drop for MaintenanceLoop {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Counts a successful call. Returns whether the server is gone. Other errors are ignored: the revision may be
/// compacted already.
fn count<T>(response: Result<T, tonic::Status>, counters: &AtomicUsize) -> bool {
    match response {
        Ok(_) => {
            counters.fetch_add(1, Ordering::Relaxed);
            false
        }
        Err(status) => matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled),
    }
}
