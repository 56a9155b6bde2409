//! Runs the state machine's maintenance between batches, and responds to the calls that wait for it.

use std::mem;
use std::time::Duration;

use net::front::grpc::Frame;
use replication::{Maintain, Maintenance};

use super::Applier;
use crate::apply::Handles;

impl Maintain for Applier {
    fn run_maintenance(&mut self) -> Maintenance {
        if self.failed.get() {
            return Maintenance::default();
        }
        self.defragment_calls.poll(self.machine.maintainer_mut());
        let Handles { quota, witness, .. } = &self.handles;
        let maintenance = self.machine.run_maintenance(|store| {
            quota.wants_checkpoint(store.checkpoint_backlog()) || witness.wants_checkpoint()
        });
        let Ok(maintenance) = maintenance.inspect_err(|error| self.fail(error)) else {
            return Maintenance::default();
        };
        witness.checkpoint_reached(self.machine.store().durable_applied().index);
        if let Some(run) = self.machine.maintainer_mut().take_defragmented() {
            self.defragment_calls.ended(run, self.machine.maintainer().erasure_failure());
        }
        if !self.compacting.is_empty() && !self.machine.is_compacting() {
            for id in mem::take(&mut self.compacting) {
                let frame = Frame::with_prefix(self.machine.compaction_response());
                self.handles.completions.complete(id, self.handles.budget.hand_over(id, Ok(frame)));
            }
        }
        maintenance
    }

    fn maintenance_delay(&self) -> Duration {
        if self.compacting.is_empty() {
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
        self.machine.maintainer_mut().log_restarted();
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
