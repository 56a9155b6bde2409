//! Starts the maintenance of a server.

use std::io;
use std::sync::Arc;

use state::lease::Clock;
use state::maintenance::{Events, MemoryPressure, Options};

use super::observer::MetricsObserver;
use super::{DefragmentCalls, DefragmentRequests};
use crate::metrics::Metrics;

/// Runs checkpoints, compaction, defragmentation and scrubbing.
pub struct Maintainer {
    pub(crate) work: state::maintenance::Maintainer,
    pub(crate) defragment_calls: DefragmentCalls,
    writes: wal::SyncMonitor,
}

impl Maintainer {
    /// The writer and background threads start when they have work.
    pub(crate) fn spawn(
        options: Options,
        clock: &Clock,
        metrics: &Arc<Metrics>,
        memory: &Arc<MemoryPressure>,
        defragments: &Arc<DefragmentRequests>,
        events: Events,
    ) -> io::Result<Maintainer> {
        let writes = wal::SyncMonitor::default();
        let seen = writes.clone();
        let time = Arc::clone(clock);
        metrics.on_scrape(move |families| {
            let waits = seen.in_flight(time()).unwrap_or_default();
            families.database_stall_seconds.set(waits.as_secs_f64());
        });
        let defragment_calls =
            DefragmentCalls::new(Arc::clone(defragments), Arc::clone(metrics), Arc::clone(&events));
        let observer =
            Arc::new(MetricsObserver { metrics: Arc::clone(metrics), events, writes: writes.clone() });
        let work =
            state::maintenance::Maintainer::spawn(options, Arc::clone(clock), Arc::clone(memory), observer)?;
        Ok(Maintainer { work, defragment_calls, writes })
    }

    /// Observes the database's writes, for a watchdog.
    pub fn writes(&self) -> wal::SyncMonitor {
        self.writes.clone()
    }
}
