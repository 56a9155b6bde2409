//! Runs the state machine's maintenance between batches, makes metrics of it, and responds to the calls that wait for it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::{io, mem};

use api::etcdserverpb::{CompactionResponse, ResponseHeader};
use bytes::BytesMut;
use net::front::grpc::{self, Frame};
use replication::{Maintain, Maintenance};
use state::maintenance::{Compacted, Maintainer, Options, Report};

use super::{ARENA_CHUNK_BYTES, Applier};
use crate::apply::Handles;
use crate::metrics::{Metrics, advance_counter};

impl Handles {
    /// Starts the writer and background threads, whose progress each scrape then reads.
    pub(crate) fn start_maintainer(&self, options: Options) -> io::Result<Maintainer> {
        let maintainer = Maintainer::spawn(options, Arc::clone(&self.clock), Arc::clone(&self.memory))?;
        let (stats, clock) = (Arc::clone(maintainer.stats()), Arc::clone(&self.clock));
        self.metrics.on_scrape(move |families| {
            families
                .database_stall_seconds
                .set(stats.writes.in_flight(clock()).unwrap_or_default().as_secs_f64());
            families.scrub_last_completed_seconds.set(stats.scrubbed_at.load(Relaxed).cast_signed());
            advance_counter(&families.scrub_bytes_total, stats.scrubbed_bytes.load(Relaxed));
            advance_counter(&families.scrub_damage_total, stats.corruptions.load(Relaxed));
        });
        Ok(maintainer)
    }
}

fn record(report: &Report, metrics: &Metrics) {
    if let Some(took) = report.checkpoint_time {
        metrics.disk_backend_commit_duration_seconds.observe(took.as_secs_f64());
    }
    if report.log.short_of_space {
        metrics.checkpoint_no_space_total.inc();
    }
    if let Some(Compacted { removed, took, total }) = report.compacted {
        metrics.debugging_mvcc_db_compaction_keys_total.inc_by(removed as u64);
        metrics.debugging_mvcc_db_compaction_pause_duration_milliseconds.observe(took.as_millis() as f64);
        if let Some(total) = total {
            metrics
                .debugging_mvcc_db_compaction_total_duration_milliseconds
                .observe(total.as_millis() as f64);
            metrics.compaction_ended();
        }
    }
    if let Some(bytes) = report.held_bytes {
        metrics.held_by_views_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        metrics.long_views_total.inc_by(report.long_views);
    }
}

impl Applier {
    /// Passes on what other threads want of the next step.
    fn prepare_step(&mut self) {
        self.finisher.held_compactions.release(&*self.handles.clock);
        self.defragment_calls.poll(self.machine.maintainer_mut());
        let store = self.machine.store();
        let has_compacted =
            mem::replace(&mut self.compact_revision, store.compact_revision()) < store.compact_revision();
        // Under a steady load the sweep never ends, so a compaction counts as done once it has the next one to do.
        if has_compacted && self.was_sweeping {
            self.handles.metrics.compaction_ended();
        }
        if self.handles.quota.wants_space() {
            self.machine.free_space();
        }
    }
}

impl Maintain for Applier {
    fn run_maintenance(&mut self) -> Maintenance {
        if self.failed.get() {
            return Maintenance::default();
        }
        if self.store().is_checkpointed() {
            // The arena may still hold the allocation of a large response.
            self.response_arena = BytesMut::with_capacity(ARENA_CHUNK_BYTES);
        }
        self.prepare_step();
        let Handles { quota, witness, metrics, .. } = &self.handles;
        let report = self.machine.run_maintenance(|store| {
            quota.wants_checkpoint(store.checkpoint_backlog()) || witness.wants_checkpoint()
        });
        let Ok(report) = report.inspect_err(|error| self.fail(error)) else {
            return Maintenance::default();
        };
        record(&report, metrics);
        self.was_sweeping = self.machine.store().compaction_pending();
        witness.checkpoint_reached(self.machine.store().durable_applied().index);
        if let Some(run) = report.defragmented {
            let failure = self.machine.maintainer().erasure_failure();
            self.defragment_calls.ended(run, failure, self.data_dir.as_deref());
        }
        if !self.compacting.is_empty() && self.machine.store().is_compaction_stuck() {
            for id in mem::take(&mut self.compacting) {
                self.handles.completions.complete(id, self.handles.budget.hand_over(id, Err(grpc::NO_SPACE)));
            }
        }
        if !self.compacting.is_empty() && !self.machine.is_compacting() {
            for id in mem::take(&mut self.compacting) {
                let header =
                    Some(ResponseHeader { revision: self.machine.store().revision(), ..self.header });
                let frame = Frame::encode(&CompactionResponse { header }, &mut self.response_arena);
                self.handles.completions.complete(id, self.handles.budget.hand_over(id, Ok(frame)));
            }
        }
        report.log
    }

    fn maintenance_delay(&self) -> Duration {
        if self.compacting.is_empty() && self.finisher.held_compactions.is_empty() {
            self.machine.maintainer().maintenance_delay()
        } else {
            Duration::ZERO
        }
    }

    /// A replay waits while this is true, and nothing is stored after a failure.
    fn is_memory_full(&self) -> bool {
        !self.failed.get() && self.machine.maintainer().is_full(self.store())
    }

    fn is_memory_exhausted(&self) -> bool {
        !self.failed.get() && self.machine.maintainer().is_exhausted(self.store())
    }

    fn memory_left_on_full_disk(&self) -> Option<u64> {
        self.machine.maintainer().memory_left_on_full_disk(self.store())
    }

    fn log_durable(&mut self, index: u64) {
        self.machine.maintainer_mut().log_durable(index);
    }

    fn log_restarted(&mut self) {
        if self.machine.maintainer_mut().log_restarted() {
            self.handles.metrics.log_renewals_total.inc();
        }
    }

    fn take_log_erasure_request(&mut self) -> bool {
        self.machine.maintainer_mut().take_log_erasure_request()
    }

    fn log_erased(&mut self, result: Result<(), String>) {
        self.machine.maintainer_mut().log_erased(result);
    }

    fn storage_failed(&mut self, error: &replication::Error) {
        self.failed.set(true);
        tracing::error!(%error, "the log failed, stopping");
    }
}
