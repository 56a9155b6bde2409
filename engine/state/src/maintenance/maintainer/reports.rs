//! Reports the work of maintenance to the observer and the log output.

use std::time::Instant;

use engine::{BackgroundWriteOutcome, Slice, Store, TimedSlice};

use super::Maintainer;
use crate::events;
use crate::kv::StoreSizes;
use crate::maintenance::Event;

impl Maintainer {
    /// Warns once for each compaction that stops writes.
    pub(super) fn report_compaction_lag(&mut self, store: &Store) {
        if !store.compaction_pending() {
            self.was_compaction_behind = false;
        }
        if !self.was_compaction_behind && self.engine.is_compaction_behind(store) {
            self.was_compaction_behind = true;
            tracing::warn!(
                compact_revision = store.compact_revision(),
                "history grows faster than compaction removes it; writes that add data are slowed until it catches up"
            );
        }
    }

    pub(super) fn report_long_views(&mut self, store: &Store, now: Instant) {
        self.observer.held_by_views(store.held_bytes());
        for (view, age) in self.long_views.poll(store.held_views(), now) {
            tracing::warn!(
                revision = view.revision,
                current_revision = store.revision(),
                ?age,
                "a view of the store is held for long: what it sees can't be used again"
            );
            self.observer.event(Event::LongView { revision: view.revision });
        }
    }

    pub(super) fn report_compaction(
        &mut self,
        slice: Slice,
        timed: &TimedSlice,
        store: &Store,
        sizes: &StoreSizes,
    ) {
        self.compacted_records += slice.removed as u64;
        let since = *self.compacting_since.get_or_insert(timed.began);
        let total = slice.done.then(|| timed.ended - since);
        self.observer.compacted(slice.removed as u64, timed.ended - timed.began, total);
        if let Some(took) = total {
            self.compacting_since = None;
            let removed = std::mem::take(&mut self.compacted_records);
            events::storage::compaction_finished(
                store.compact_revision(),
                took,
                removed,
                sizes.file_bytes(),
                sizes.in_use_bytes(),
            );
        }
    }

    pub(super) fn report_write(&self, outcome: &BackgroundWriteOutcome, store: &Store) {
        match outcome {
            BackgroundWriteOutcome::Checkpoint { had_no_space } => {
                if *had_no_space {
                    tracing::info!("there is space to store the state again");
                }
                events::storage::checkpoint_written(store.durable_applied());
            }
            BackgroundWriteOutcome::NoSpace { error, retry_in, is_first } => {
                self.observer.checkpoint_without_space();
                if *is_first {
                    tracing::error!(%error, ?retry_in, "no space to store the state: what was written since stays in memory and log");
                } else {
                    tracing::debug!(%error, ?retry_in, "still no space to store the state");
                }
            }
            BackgroundWriteOutcome::NoRoom => self.observer.checkpoint_without_space(),
            BackgroundWriteOutcome::Extents => {}
        }
    }
}
