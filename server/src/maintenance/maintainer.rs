//! Starts the maintenance of a server.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::observer::MetricsObserver;
use super::{CheckpointPolicy, DefragmentCalls, DefragmentRequests, Events, MemoryPressure, ScrubParts};
use crate::lease::Clock;
use crate::metrics::Metrics;

/// The components of a [`Maintainer`].
pub struct Parts {
    /// When to checkpoint.
    pub checkpoints: CheckpointPolicy,
    /// Whether to defragment automatically.
    pub auto_defragment: bool,
    /// What to scrub, if scrubbing is on.
    pub scrub: Option<ScrubParts>,
    /// The clock.
    pub clock: Clock,
    /// The member's metrics.
    pub metrics: Arc<Metrics>,
    /// Publishes the memory pressure.
    pub gauge: Arc<MemoryPressure>,
    /// The queue of Defragment calls.
    pub defragments: Arc<DefragmentRequests>,
    /// A view that is held for this long causes a warning.
    pub long_view: Duration,
    /// Receives maintenance events.
    pub events: Events,
}

/// Runs checkpoints, compaction, defragmentation and scrubbing.
pub struct Maintainer {
    pub(crate) work: state::maintenance::Maintainer,
    pub(crate) defragment_calls: DefragmentCalls,
    writes: wal::SyncMonitor,
}

impl Maintainer {
    /// Starts the writer and background threads.
    pub fn start(parts: Parts) -> io::Result<Maintainer> {
        let Parts {
            checkpoints,
            auto_defragment,
            scrub,
            clock,
            metrics,
            gauge,
            defragments,
            long_view,
            events,
        } = parts;
        let writes = wal::SyncMonitor::default();
        let (seen, time) = (writes.clone(), Arc::clone(&clock));
        metrics.on_scrape(move |families| {
            let waits = seen.in_flight(time()).unwrap_or_default();
            families.database_stall_seconds.set(waits.as_secs_f64());
        });
        let defragment_calls = DefragmentCalls::new(defragments, Arc::clone(&metrics), Arc::clone(&events));
        let observer = Arc::new(MetricsObserver { metrics, events, writes: writes.clone() });
        let parts = state::maintenance::Parts {
            checkpoints,
            auto_defragment,
            scrub,
            clock,
            gauge,
            long_view,
            observer,
        };
        Ok(Maintainer { work: state::maintenance::Maintainer::start(parts)?, defragment_calls, writes })
    }

    /// Observes the database's writes, for a watchdog.
    pub fn writes(&self) -> wal::SyncMonitor {
        self.writes.clone()
    }
}
