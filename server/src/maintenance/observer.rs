//! Reports maintenance to the metrics.

use std::sync::Arc;
use std::time::Duration;

use engine::WriterEvent;
use state::maintenance::{Event, Events, Observer};

use crate::metrics::Metrics;

pub(super) struct MetricsObserver {
    pub(super) metrics: Arc<Metrics>,
    pub(super) events: Events,
    pub(super) writes: wal::SyncMonitor,
}

impl Observer for MetricsObserver {
    fn event(&self, event: Event) {
        match event {
            Event::Verified { .. } => {
                self.metrics
                    .scrub_last_completed_seconds
                    .set(base::text::since_epoch().as_secs().cast_signed());
            }
            Event::LogRenewed => self.metrics.log_renewals_total.inc(),
            Event::LongView { .. } => self.metrics.long_views_total.inc(),
            _ => {}
        }
        (self.events)(event);
    }

    fn writer(&self, event: WriterEvent) {
        match event {
            WriterEvent::Waits(now) => self.writes.begin(now),
            WriterEvent::Waited(latency) => self.writes.end(latency),
            WriterEvent::Checkpoint(took) => {
                self.metrics.disk_backend_commit_duration_seconds.observe(took.as_secs_f64());
            }
        }
    }

    fn compacted(&self, removed: u64, took: Duration, total: Option<Duration>) {
        let metrics = &self.metrics;
        metrics.debugging_mvcc_db_compaction_keys_total.inc_by(removed);
        metrics.debugging_mvcc_db_compaction_pause_duration_milliseconds.observe(took.as_millis() as f64);
        if let Some(total) = total {
            metrics
                .debugging_mvcc_db_compaction_total_duration_milliseconds
                .observe(total.as_millis() as f64);
            metrics.compaction_ended();
        }
    }

    fn checkpoint_without_space(&self) {
        self.metrics.checkpoint_no_space_total.inc();
    }

    fn held_by_views(&self, bytes: u64) {
        self.metrics.held_by_views_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    fn scrubbed(&self, bytes: u64) {
        self.metrics.scrub_bytes_total.inc_by(bytes);
    }

    fn scrub_failed(&self) {
        self.metrics.scrub_damage_total.inc();
    }
}
