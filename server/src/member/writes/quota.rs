//! What a member does at its quota: it compacts, or activates the alarm.
//!
//! With `--auto-compaction-before-quota`, it discards the oldest history instead of raising NOSPACE.
//!
//! From 90 % of its quota on, a member proposes a compaction that brings it back to 80 %. A write that still finds the
//! quota full waits for that. Only if all history is not enough does the member raise the alarm, and then it keeps the
//! history. Followers do the same, because quotas are local and the leader may be etcd. Learners do not.
//!
//! Some bytes can be freed only after the waiting write: the values that it replaces, and the tombstones of the newest
//! revision, which a compaction at that revision keeps. If the write fits without those, it may exceed the quota, and
//! the compaction follows it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, CompactionRequest};
use base::mutants::fault;
use engine::View;
use net::front::grpc::{self, CallId, Outcome, Status, Timeout};
use prost::Message;
use replication::SpaceEffect;
use state::kv::{Operation, Proposal, QuotaCost};
use tokio::sync::{Mutex, oneshot};

use crate::Member;
use crate::apply::{InternalProposal, Ticket};
use crate::member::IDLE_INTERVAL;

const START_PERCENT: u64 = 90;
const TARGET_PERCENT: u64 = 80;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct QuotaCompaction {
    is_enabled: AtomicBool,
    /// Held while a compaction is chosen and proposed.
    turn: Mutex<()>,
}

/// What makes room in the quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Choice {
    /// A compaction at this revision.
    Compact(i64),
    /// A compaction at the next revision.
    WriteFirst,
    /// There is too little history.
    Nothing,
}

/// Stands for a write that another member has proposed.
struct AppliedWrite;

impl QuotaCost for AppliedWrite {
    fn cost(&self) -> u64 {
        1
    }
}

impl Member {
    pub(crate) fn start_quota_compaction(self: &Arc<Self>) {
        let Some(quota) = self.handles.quota.enforced_bytes() else { return };
        self.writes.quota_compaction.is_enabled.store(true, Ordering::Relaxed);
        let member = Arc::clone(self);
        self.tasks.spawn(async move { member.compact_near_quota(quota).await });
    }

    /// Whether a write that exceeds the quota should wait for [`Member::make_room`].
    pub(crate) fn may_make_room(&self) -> bool {
        self.compacts_before_quota() || (self.is_freeing_space() && !self.has_no_space_alarm())
    }

    fn compacts_before_quota(&self) -> bool {
        self.writes.quota_compaction.is_enabled.load(Ordering::Relaxed)
            && self.is_voter()
            && !self.has_no_space_alarm()
    }

    /// Whether the quota may still count what the last compaction has made obsolete. That must raise no alarm.
    fn is_freeing_space(&self) -> bool {
        self.handles.sizes.may_shrink(&self.reader().view())
    }

    fn has_no_space_alarm(&self) -> bool {
        self.handles.alarms.get().any(AlarmType::Nospace)
    }

    /// Waits for the space of the last compaction, and with the flag compacts further, until the request fits or may
    /// exceed the quota. Otherwise raises NOSPACE and returns that error.
    pub(crate) async fn make_room(
        &self,
        mut cost: u64,
        request: impl QuotaCost + Send + 'static,
    ) -> Result<(), Status> {
        let _turn = self.writes.quota_compaction.turn.lock().await;
        let mut request = Some(request);
        while !self.handles.quota.has_capacity(cost) {
            if self.has_no_space_alarm() {
                return Err(grpc::NO_SPACE);
            }
            if self.is_freeing_space() {
                self.handles.quota.request_space();
                self.writes.proposer.request_maintenance();
                self.sleep(POLL_INTERVAL).await;
                continue;
            }
            // The space may have become free since the loop's condition.
            if self.handles.quota.has_capacity(cost) {
                break;
            }
            if !self.compacts_before_quota() {
                self.raise_no_space_and_wait().await;
                return Err(grpc::NO_SPACE);
            }
            let Some(choice) = self.compact_oldest(cost).await? else { continue };
            if choice == Choice::WriteFirst {
                break;
            }
            // The history is too small. The request may still fit without the bytes that it replaces.
            if let Some(request) = request.take() {
                let view = self.reader().view();
                let net_cost =
                    self.read_blocking(view, move |view| request.net_cost(view.contents())).await?;
                // A cost of zero would always fit, even if earlier writes have exceeded the quota.
                cost = net_cost.max(1);
            } else if !self.handles.quota.has_capacity(cost) {
                self.raise_no_space_and_wait().await;
                return Err(grpc::NO_SPACE);
            }
        }
        Ok(())
    }

    /// Returns when the alarm is active, or after the request timeout.
    async fn raise_no_space_and_wait(&self) {
        self.raise_no_space();
        let raised = async {
            while self.is_voter() && !self.has_no_space_alarm() {
                self.sleep(POLL_INTERVAL).await;
            }
        };
        self.within(self.limits.request_timeout, raised).await;
    }

    /// Never returns.
    async fn compact_near_quota(&self, quota: u64) {
        let start = quota / 100 * START_PERCENT;
        let mut next_at = start;
        loop {
            // Above the threshold, a compaction may be in progress or may have failed.
            let idle_interval = if self.handles.sizes.data_bytes() < next_at || !self.is_voter() {
                IDLE_INTERVAL
            } else {
                CHECK_INTERVAL
            };
            self.next_poll(CHECK_INTERVAL, idle_interval).await;
            let used = self.handles.sizes.data_bytes();
            // After an error, the next write or check tries again.
            if !self.compacts_before_quota() || used < start {
                next_at = start;
            } else if self.handles.quota.take_exceeded() {
                let _ = self.make_room(AppliedWrite.cost(), AppliedWrite).await;
            } else if used >= next_at && !self.is_freeing_space() {
                let _turn = self.writes.quota_compaction.turn.lock().await;
                // The search reads all history, so repeat it only after the data has grown.
                let is_too_little = matches!(self.compact_oldest(0).await, Ok(Some(_)));
                next_at = if is_too_little { used + 1 + quota.saturating_sub(used) / 4 } else { start };
            }
        }
    }

    /// `cost` is that of a waiting write, or 0. Returns the choice if it is not a compaction; after `None`, check again.
    async fn compact_oldest(&self, cost: u64) -> Result<Option<Choice>, Status> {
        // Another member may have compacted already. The size that the quota reads lags behind a compaction.
        self.catch_up().await?;
        let view = self.reader().view();
        let used = view.data_bytes();
        let compacted_before = view.compact_revision();
        let quota = self.handles.quota.bytes().unsigned_abs();
        let enough_below = if cost > 0 { quota } else { quota / 100 * START_PERCENT };
        if self.handles.sizes.may_shrink(&view) || used + cost < enough_below {
            self.sleep(POLL_INTERVAL).await;
            return Ok(None);
        }
        let revision = match self.read_blocking(view, move |view| choose(view, used + cost, quota)).await? {
            Choice::Compact(revision) => revision,
            other => return Ok(Some(other)),
        };
        if self.reader().view().compact_revision() != compacted_before {
            return Ok(None);
        }
        let request = CompactionRequest { revision, physical: false };
        match self.commit(Operation::Compaction, &request).await {
            Ok(()) => {
                self.metrics().quota_compactions_total.inc();
                tracing::warn!(
                    revision,
                    "quota-size-bytes" = quota,
                    "quota-used-bytes" = used,
                    "compacted to stay below the backend quota; earlier revisions cannot be read, watched or undone"
                );
                Ok(None)
            }
            Err(status) if status == grpc::COMPACTED => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Writes wait for `read`, so it must not wait behind a snapshot or a hash.
    async fn read_blocking<T: Send + 'static>(
        &self,
        view: View,
        read: impl FnOnce(&View) -> Result<T, engine::Error> + Send + 'static,
    ) -> Result<T, Status> {
        let (sender, result) = oneshot::channel();
        self.environment.run_io(Box::new(move || _ = sender.send(read(&view))));
        result.await.map_err(|_| grpc::STOPPED)?.map_err(|error| self.status_of(error))
    }
}

/// How to make room for `needed` bytes of data. If live data alone is near the target, half of the history that fits
/// stays, so that watchers can go on.
fn choose(view: &View, needed: u64, quota: u64) -> Result<Choice, engine::Error> {
    let excess = needed.saturating_sub(quota);
    let wanted = needed.saturating_sub(quota / 100 * TARGET_PERCENT);
    let history = view.contents().freed_by_compaction(2 * wanted)?;
    // Below the quota, wait until the history is as large as the free space.
    if history.bytes <= needed.abs_diff(quota) {
        return Ok(if history.bytes + history.tombstone_bytes <= excess {
            Choice::Nothing
        } else if history.bytes > 0 && view.data_bytes() >= quota {
            // Otherwise each write could exceed the quota further.
            Choice::Compact(history.revision)
        } else {
            Choice::WriteFirst
        });
    }
    let wanted = wanted.min(excess.midpoint(history.bytes) + 1);
    Ok(Choice::Compact(view.contents().freed_by_compaction(wanted)?.revision))
}

/// A voter that exceeds its quota activates the NOSPACE alarm, which makes all members reject requests that add data.
/// A learner rejects only those of its own clients.
impl Member {
    /// Rejects a request that exceeds the quota. As in etcd, the caller gets the error only after the alarm is active.
    pub(crate) fn reject_over_quota(&self, call: CallId) -> Outcome {
        if !self.propose_no_space(Ticket::OverQuota(call)) {
            return grpc::NO_SPACE.into();
        }
        Outcome::Pending(Timeout { late: grpc::NO_SPACE, ..self.request_timeout() })
    }

    /// Activates the alarm without a caller, after a write proposed by another member exceeded the local quota.
    pub(crate) fn raise_no_space(&self) {
        self.propose_no_space(Ticket::Internal(InternalProposal::NoSpace));
    }

    /// Returns whether the alarm was proposed.
    fn propose_no_space(&self, ticket: Ticket) -> bool {
        let alarm = AlarmMember { member_id: self.member_id(), alarm: AlarmType::Nospace as i32 };
        let is_voter = self.is_voter();
        fault!(ReplicaFault::RaisesNoSpace, let is_voter = true);
        if !is_voter || self.handles.alarms.get().has(&alarm) {
            return false;
        }
        tracing::warn!(
            "quota-size-bytes" = self.handles.quota.bytes(),
            "quota-size" = base::text::byte_size(self.handles.quota.bytes().unsigned_abs()),
            error = %grpc::NO_SPACE.message,
            "current-db-size-bytes" = self.handles.sizes.file_bytes(),
            "quota-used-bytes" = self.handles.sizes.data_bytes(),
            "message exceeded backend quota; raising alarm"
        );
        let AlarmMember { member_id, alarm } = alarm;
        let request = AlarmRequest { action: AlarmAction::Activate as i32, member_id, alarm }.encode_to_vec();
        let caller = self.authorizer().internal_caller();
        let proposal = Proposal::wrap(caller.header(self.writes.ids.next()), Operation::Alarm, &request);
        let waiter = self.waiter(ticket, Operation::Alarm);
        self.writes.proposer.propose(proposal, waiter, SpaceEffect::Frees).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use engine::Store;

    use super::*;
    use crate::transport::FAKE_DISK_OPTIONS;

    #[test]
    fn tombstones_are_freed_by_the_revision_after_them() {
        let file = harness::fake_disk::Disk::new(Default::default()).file("db");
        let mut store = Store::open(Arc::new(file), FAKE_DISK_OPTIONS).unwrap();
        let keys = || (0..100).map(|key| [key; 200]);
        let mut write = store.begin();
        keys().for_each(|key| _ = write.put(&key, b"", 0).unwrap());
        write.finish().unwrap();
        let quota = store.data_bytes() / 3 * 4;
        let choice = |store: &mut Store, cost: u64| {
            store.publish();
            choose(&store.reader().view(), store.data_bytes() + cost, quota).unwrap()
        };
        assert_eq!(choice(&mut store, quota / 2), Choice::Nothing);
        let mut write = store.begin();
        keys().for_each(|key| _ = write.delete(&key).unwrap());
        write.finish().unwrap();
        assert_eq!([1, quota / 2].map(|cost| choice(&mut store, cost)), [Choice::Compact(3); 2]);
        store.compact(3).unwrap();
        while !store.compact_slice(100).unwrap().done {}
        assert_eq!(
            [quota - 1, quota].map(|cost| choice(&mut store, cost)),
            [Choice::WriteFirst, Choice::Nothing]
        );
        let mut write = store.begin();
        write.put(b"next", b"", 0).unwrap();
        write.finish().unwrap();
        assert_eq!(choice(&mut store, quota / 2), Choice::Compact(4));
    }
}
