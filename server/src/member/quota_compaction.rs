//! `--auto-compaction-before-quota`: discards the oldest history instead of raising NOSPACE.
//!
//! From 90 % of its quota on, a member proposes a compaction that brings it back to 80 %. A write that still finds the
//! quota full waits for that. Only if all history is not enough does the member raise the alarm, and then it keeps the
//! history. Followers do the same, because quotas are local and the leader may be etcd.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::etcdserverpb::{AlarmType, CompactionRequest};
use engine::View;
use front::grpc::{self, Status};
use state::kv::Operation;
use tokio::sync::{Mutex, oneshot};

use crate::Member;

const START_PERCENT: u64 = 90;
const TARGET_PERCENT: u64 = 80;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// About what the quota counts for a record besides its key and value.
const RECORD_BYTES: u64 = 20;

#[derive(Default)]
pub(crate) struct QuotaCompaction {
    is_enabled: AtomicBool,
    /// Held while a compaction is chosen and proposed.
    turn: Mutex<()>,
}

impl Member {
    pub(crate) fn start_quota_compaction(self: &Arc<Self>) {
        let Some(quota) = self.quota.enforced_bytes() else { return };
        self.quota_compaction.is_enabled.store(true, Ordering::Relaxed);
        let member = Arc::clone(self);
        self.tasks.spawn(async move { member.compact_near_quota(quota).await });
    }

    /// Whether a write that exceeds the quota should wait for [`Member::make_room`].
    pub(crate) fn compacts_before_quota(&self) -> bool {
        self.quota_compaction.is_enabled.load(Ordering::Relaxed) && !self.alarms.get().any(AlarmType::Nospace)
    }

    /// Compacts until `cost` more bytes fit, or raises NOSPACE and returns that error.
    pub(crate) async fn make_room(&self, cost: u64) -> Result<(), Status> {
        let _turn = self.quota_compaction.turn.lock().await;
        while !self.quota.has_capacity(cost) {
            if !self.compacts_before_quota() {
                return Err(grpc::NO_SPACE);
            }
            if !self.reader.view().is_compacted() {
                self.sleep(POLL_INTERVAL).await;
            } else if !self.compact_oldest(cost).await? && !self.quota.has_capacity(cost) {
                self.raise_no_space();
                let raised = async {
                    while self.compacts_before_quota() {
                        self.sleep(POLL_INTERVAL).await;
                    }
                };
                self.within(self.limits.request_timeout, raised).await;
                return Err(grpc::NO_SPACE);
            }
        }
        Ok(())
    }

    /// Never returns.
    async fn compact_near_quota(&self, quota: u64) {
        let start = quota / 100 * START_PERCENT;
        let mut next_at = start;
        loop {
            self.sleep(CHECK_INTERVAL).await;
            let used = self.sizes.data_bytes();
            // After an error, the next write or check tries again.
            if !self.compacts_before_quota() || used < start {
                next_at = start;
            } else if self.quota.take_exceeded() {
                let _ = self.make_room(1).await;
            } else if used >= next_at && self.reader.view().is_compacted() {
                let _turn = self.quota_compaction.turn.lock().await;
                // The search reads all history, so repeat it only after the data has grown.
                let is_too_little = self.compact_oldest(0).await == Ok(false);
                next_at = if is_too_little { used + 1 + quota.saturating_sub(used) / 4 } else { start };
            }
        }
    }

    /// `cost` is that of a waiting write, or 0. Returns false if there is too little history; after true, check again.
    async fn compact_oldest(&self, cost: u64) -> Result<bool, Status> {
        // Another member may have compacted already. The size that the quota reads lags behind a compaction.
        self.catch_up().await?;
        let view = self.reader.view();
        let (used, before) = (view.data_bytes(), view.compact_revision());
        let quota = self.quota.bytes().unsigned_abs();
        let enough_below = if cost > 0 { quota } else { quota / 100 * START_PERCENT };
        if !view.is_compacted() || used + cost < enough_below {
            self.sleep(POLL_INTERVAL).await;
            return Ok(true);
        }
        let (sender, result) = oneshot::channel();
        self.environment.run_blocking(Box::new(move || _ = sender.send(choose(&view, used + cost, quota))));
        let chosen = result.await.map_err(|_| grpc::STOPPED)?;
        let Some(revision) = chosen.map_err(|error| self.status_of(error.into()))? else { return Ok(false) };
        if self.reader.view().compact_revision() != before {
            return Ok(true);
        }
        let request = CompactionRequest { revision, physical: false };
        match self.with_timeout(self.propose_and_wait(Operation::Compaction, &request, None)).await {
            Ok(()) => {
                self.metrics.private.quota_compactions_total.inc();
                tracing::warn!(
                    revision,
                    "quota-size-bytes" = quota,
                    "quota-used-bytes" = used,
                    "compacted to stay below the backend quota; earlier revisions cannot be read, watched or undone"
                );
                Ok(true)
            }
            Err(status) if status == grpc::COMPACTED => Ok(true),
            Err(status) => Err(status),
        }
    }
}

/// The revision to compact at, for `needed` bytes of data. If live data alone is near the target, half of the history
/// that fits stays, so that watchers can go on.
fn choose(view: &View, needed: u64, quota: u64) -> Result<Option<i64>, engine::Error> {
    let excess = needed.saturating_sub(quota);
    let wanted = needed.saturating_sub(quota / 100 * TARGET_PERCENT);
    let (_, history) = oldest_history(view, 2 * wanted)?;
    // Below the quota, wait until the history is as large as the free space.
    if history <= needed.abs_diff(quota) {
        return Ok(None);
    }
    Ok(Some(oldest_history(view, wanted.min(excess.midpoint(history) + 1))?.0))
}

/// The first revision at which a compaction frees `bytes`, or else the last one, and what it frees.
fn oldest_history(view: &View, bytes: u64) -> Result<(i64, u64), engine::Error> {
    let mut last = view.compact_revision().max(0);
    let mut freed = 0;
    view.contents().size_changes(last + 1, |revision, _, change| {
        last = revision;
        if change.history_bytes > 0 {
            // A deletion frees its tombstone too.
            freed += change.history_bytes.unsigned_abs() + RECORD_BYTES * (1 + change.keys.unsigned_abs());
        }
        if freed < bytes { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok((last, freed))
}
