//! What maintenance tells its owner, and the log output about it.

use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use engine::{DefragmentFinished, Slices, Store, WriteOutcome};
use entries::Maintenance;

use super::Maintainer;
use crate::events;
use crate::kv::StoreSizes;

/// What a step has done, and what has ended since the step before it.
pub struct Report {
    /// The tasks of the log's owner.
    pub log: Maintenance,
    /// The outcome of a background write that has ended.
    pub written: Option<WriteOutcome>,
    /// How long that write took with its pauses, if it was a checkpoint.
    pub checkpoint_time: Option<Duration>,
    /// Whether a checkpoint has begun afterward. It may still wait for the log.
    pub began_checkpoint: bool,
    /// Their work on a compaction.
    pub compacted: Option<Compacted>,
    /// A defragmentation that has ended. A requested one ends when the log and the pages of older views are erased too.
    pub defragmented: Option<DefragmentFinished>,
    /// The bytes that old views keep from being reused, if this step has checked the views.
    pub held_bytes: Option<u64>,
    /// The views that it has found to be held for too long.
    pub long_views: u64,
}

/// The work of one step on a compaction.
#[derive(Clone, Copy)]
pub struct Compacted {
    /// The records that it has removed.
    pub removed: usize,
    /// Its time on the owner's thread. The steps of the sweep run on others.
    pub took: Duration,
    /// The time of the whole compaction, if that has ended.
    pub total: Option<Duration>,
}

/// The progress of the threads. It is in no report, because an idle or stalled store has no steps.
#[derive(Default)]
pub struct ThreadStats {
    /// The waits of the writer thread for the device.
    pub writes: wal::SyncMonitor,
    /// The bytes that scrubbing has verified.
    pub scrubbed_bytes: AtomicU64,
    /// The Unix time at which it has last verified everything, or 0.
    pub scrubbed_at: AtomicU64,
    /// How often it has found corruption.
    pub corruptions: AtomicU64,
}

impl Maintainer {
    /// Logs what a step has done, and returns its report.
    pub(super) fn report(
        &mut self,
        slices: Slices,
        began_checkpoint: bool,
        store: &Store,
        sizes: &StoreSizes,
        now: Instant,
    ) -> Report {
        self.log_compaction_lag(store);
        self.log_full_disk(store, sizes);
        let held_bytes = self.long_views.is_due(now).then(|| store.held_bytes());
        let long_views = if held_bytes.is_some() { self.log_long_views(store, now) } else { 0 };
        let written = self.written.take().inspect(|outcome| log_write(outcome, store));

        if let Some(started) = slices.defragmenting {
            events::storage::defragmenting(started);
        }
        if let Some(run) = slices.defragmented {
            // Update the size first: a caller that was rejected for the quota retries immediately.
            sizes.set(store);
            events::storage::defragmented(&run);
            self.defragmented = Some(run);
            self.erasure.database_defragmented();
        }

        // While the log waits, every step repeats the release: only the log's owner knows whether the checkpoint has all
        // its entries.
        let releases =
            matches!(written, Some(WriteOutcome::Checkpoint { .. })) || self.log_waits_for_checkpoint();
        let log = Maintenance {
            // A step takes one result of the sweep, and several may share one wake-up.
            again_soon: slices.again || (self.sweepers.has_finished() && !self.is_hashing()),
            short_of_space: matches!(written, Some(WriteOutcome::NoRoom | WriteOutcome::NoSpace { .. })),
            log_damaged: self.log_corruption.is_some(),
            release_before: releases.then(|| store.durable_applied().index + 1),
            erasure_spares: self.followers_to_spare(now),
        };
        let is_awaited = self.erasure.is_requested && self.has_unfinished_erasure();
        Report {
            log,
            written,
            checkpoint_time: self.writer.take_checkpoint_time(),
            began_checkpoint,
            compacted: self.count_compaction(&slices, store, sizes, now),
            defragmented: self.defragmented.take_if(|_| !is_awaited),
            held_bytes,
            long_views,
        }
    }

    /// Warns once for each compaction that stops writes.
    fn log_compaction_lag(&mut self, store: &Store) {
        if !store.compaction_pending() {
            self.was_compaction_behind = false;
        }
        if !self.was_compaction_behind && self.schedules.is_sweep_behind(store) {
            self.was_compaction_behind = true;
            tracing::warn!(
                compact_revision = store.compact_revision(),
                "history grows faster than compaction removes it; writes that add data are slowed until it catches up"
            );
        }
    }

    /// Warns when the file can no longer grow, and says when it can again.
    fn log_full_disk(&mut self, store: &Store, sizes: &StoreSizes) {
        let room_bytes = store.room_on_full_disk();
        let was_disk_full = std::mem::replace(&mut self.is_disk_full, room_bytes.is_some());
        match room_bytes {
            Some(room_bytes) if !was_disk_full => tracing::warn!(
                file_bytes = sizes.file_bytes(),
                room_bytes,
                "the database cannot grow: when its room is used, only requests that free space are accepted; free space on its disk, or delete keys and compact"
            ),
            None if was_disk_full => tracing::info!("there is space for the database again"),
            _ => {}
        }
    }

    /// Returns their number.
    fn log_long_views(&mut self, store: &Store, now: Instant) -> u64 {
        let views = self.long_views.poll(store.held_views(), now);
        for (view, age) in &views {
            tracing::warn!(
                revision = view.revision,
                current_revision = store.revision(),
                ?age,
                "a view of the store is held for long: what it sees can't be used again"
            );
        }
        views.len() as u64
    }

    fn count_compaction(
        &mut self,
        slices: &Slices,
        store: &Store,
        sizes: &StoreSizes,
        now: Instant,
    ) -> Option<Compacted> {
        if slices.compacted.is_some() || store.compaction_pending() {
            self.compacting_since.get_or_insert((store.compact_revision(), now));
        }
        let took = slices.compacted?;
        let removed = self.hashes.as_ref().map_or(0, |hashes| hashes.take_obsolete_records() as usize);
        self.compacted_records += removed as u64;
        // Under load the sweep never ends, but it passes one compaction after another.
        let is_done = !store.compaction_pending();
        let finished = self
            .compacting_since
            .take_if(|(revision, _)| is_done || store.has_dropped_records_up_to(*revision));
        let total = finished.map(|(_, since)| now + took - since);
        if let Some(((revision, _), took)) = finished.zip(total) {
            let removed = std::mem::take(&mut self.compacted_records);
            events::storage::compaction_finished(
                if is_done { store.compact_revision() } else { revision },
                took,
                removed,
                sizes.file_bytes(),
                sizes.in_use_bytes(),
            );
        }
        Some(Compacted { removed, took, total })
    }
}

pub(super) fn log_write(outcome: &WriteOutcome, store: &Store) {
    match outcome {
        WriteOutcome::Checkpoint { had_no_space } => {
            if *had_no_space {
                tracing::info!("there is space to store the state again");
            }
            events::storage::checkpoint_written(store.durable_applied());
        }
        WriteOutcome::NoSpace { error, retry_in, is_first } => {
            if *is_first {
                tracing::error!(%error, ?retry_in, "no space to store the state: what was written since stays in memory and log");
            } else {
                tracing::debug!(%error, ?retry_in, "still no space to store the state");
            }
        }
        WriteOutcome::NoRoom | WriteOutcome::Extents => {}
    }
}
