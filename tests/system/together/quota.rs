//! The model of the quota, and the steps of the features near it.
//!
//! The quota counts keys, values, history and leases before compression. The model does not know the exact overhead of
//! a version, or when a compaction has finished. So it has a lower and an upper bound.

use std::ops::RangeInclusive;

use anyhow::{Result, ensure};
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::{AlarmRequest, CompactionRequest, PutRequest, RequestOp};
use api::mvccpb::KeyValue;
use harness::test_support::eventually;
use tests::twin::{Request, Response};

use super::data;
use super::model::{INDEXED_KEY_BYTES, KEPT_RECORD_BYTES, Model, NO_SPACE};
use super::requests::{delete_prefix, put, puts_of};
use super::run::{Run, block_on};

/// What a version takes besides its key and value.
const OVERHEAD_BYTES: RangeInclusive<usize> = 4..=48;
/// etcd's costs of a put, besides its key and value, and of a lease.
const PUT_COST: usize = 256;
const LEASE_COST: usize = 64;
/// The free space at the start.
const ROOM_BYTES: usize = 600_000;
const FILLER_BYTES: usize = 100_000;
const MARKER_KEY_BYTES: usize = 1500;

pub(crate) struct Quota {
    pub(crate) bytes: usize,
    /// `--auto-compaction-before-quota`.
    compacts: bool,
    /// The member has finished the compaction at this revision.
    finished_compaction: i64,
    /// The lower bound before the last write, which the member may not have counted yet.
    earlier_bytes: usize,
    alarm: Alarm,
}

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Alarm {
    Off,
    /// The data may have exceeded the quota, and the member raises the alarm in the background.
    Possible,
    On,
}

/// Whether a version may stay in its record when the base gets its key.
fn is_key_stored_twice(kv: &KeyValue) -> bool {
    kv.key.len() + kv.value.len() + OVERHEAD_BYTES.end() >= KEPT_RECORD_BYTES
        || (kv.lease != 0 && kv.key.len() > INDEXED_KEY_BYTES)
}

/// The bounds of the size after a compaction at `revision`.
fn size_after(model: &Model, revision: i64) -> RangeInclusive<usize> {
    let (mut bytes, mut versions, mut copies) = (0, 0, 0);
    for kv in model.kept(revision) {
        bytes += kv.key.len() + kv.value.len();
        versions += 1;
        if kv.mod_revision < revision.max(model.compacted) && is_key_stored_twice(kv) {
            copies += kv.key.len() + OVERHEAD_BYTES.end();
        }
    }
    let leases = model.leases.len() * LEASE_COST;
    bytes + versions * OVERHEAD_BYTES.start()..=bytes + versions * OVERHEAD_BYTES.end() + copies + leases
}

pub(crate) fn cost(request: &Request) -> usize {
    fn of_put(put: &PutRequest) -> usize {
        PUT_COST + put.key.len() + put.value.len()
    }
    fn of_branch(ops: &[RequestOp]) -> usize {
        let costs = ops.iter().map(|op| match &op.request {
            Some(Op::RequestPut(put)) => of_put(put),
            Some(Op::RequestTxn(txn)) => of_branch(&txn.success).max(of_branch(&txn.failure)),
            _ => 0,
        });
        costs.sum()
    }
    match request {
        Request::Put(put) => of_put(put),
        Request::Txn(txn) => of_branch(&txn.success).max(of_branch(&txn.failure)),
        Request::LeaseGrant(_) => LEASE_COST,
        _ => 0,
    }
}

impl Quota {
    /// The bounds of the size that decides. A member that compacts must do so before it rejects a write.
    fn size(&self, model: &Model) -> RangeInclusive<usize> {
        if self.compacts {
            return size_after(model, model.revision);
        }
        *size_after(model, model.compacted).start()..=*size_after(model, self.finished_compaction).end()
    }

    /// `model` does not have the request yet.
    pub(crate) fn check(&mut self, request: &Request, response: &Response, model: &Model) -> Result<()> {
        let (cost, is_rejected) = (cost(request), *response == NO_SPACE.response());
        if cost == 0 {
            ensure!(!is_rejected, "the quota has rejected a request that adds nothing");
            return Ok(());
        }
        let (size, quota) = (self.size(model), self.bytes);
        if is_rejected {
            let may_reject = self.alarm > Alarm::Off || size.end() + cost >= quota;
            ensure!(may_reject, "NOSPACE for {cost} bytes, although {size:?} of {quota} are needed");
            self.alarm = Alarm::On;
        } else if !matches!(response, Response::Rejected(..)) {
            let must_reject =
                self.alarm == Alarm::On || self.earlier_bytes.min(*size.start()) + cost >= quota;
            ensure!(!must_reject, "{cost} bytes have passed the quota, with {size:?} of {quota} used");
            // These count only after the write.
            let kept = puts_of(request).into_iter().filter(|put| put.ignore_value);
            let kept: usize = kept.filter_map(|put| model.get(&put.key)).map(|kv| kv.value.len()).sum();
            if size.end() + cost + kept >= quota {
                self.alarm = Alarm::Possible;
            }
            self.earlier_bytes = *size.start();
        }
        Ok(())
    }
}

/// Tells the model of the compactions that the member has chosen itself.
pub(crate) fn follow_compactions(run: &mut Run) -> Result<()> {
    if run.quota.as_ref().is_some_and(|quota| quota.compacts) {
        let revision = run.metric("etcd_debugging_mvcc_compact_revision")? as i64;
        if revision > run.model.compacted.max(0) {
            run.model.compacted = revision;
        }
    }
    Ok(())
}

/// The bounds of the size when the sweep has ended. Only a physical compaction must have freed its space. The base
/// keeps the keys that its revision has changed, without their values.
fn size_when_swept(model: &Model) -> RangeInclusive<usize> {
    let changed = model.kept(model.freed).filter(|kv| kv.mod_revision == model.freed);
    let key_bytes: usize = changed.map(|kv| kv.key.len() + OVERHEAD_BYTES.end()).sum();
    *size_after(model, model.compacted).start()..=size_after(model, model.freed).end() + key_bytes
}

/// Waits until the member reports the model's size.
pub(crate) fn compare_size(run: &mut Run) -> Result<()> {
    block_on(eventually("the member has the model's size", async || {
        follow_compactions(run)?;
        let (used, size) = (run.metric("graven_quota_used_bytes")?, size_when_swept(&run.model));
        ensure!(size.contains(&used), "it has {used} bytes, and the model {size:?}");
        Ok(())
    }))?;
    if let Some(quota) = &mut run.quota {
        quota.finished_compaction = run.model.compacted;
    }
    Ok(())
}

/// Does what an operator does after NOSPACE.
pub(crate) fn recover(run: &mut Run) -> Result<()> {
    if run.quota.as_ref().is_none_or(|quota| quota.alarm == Alarm::Off) {
        return Ok(());
    }
    run.send(&delete_prefix("filler/"))?;
    run.send(&Request::Compact(CompactionRequest { revision: run.model.revision, physical: true }))?;
    compare_size(run)?;
    let mut maintenance = run.clients().maintenance;
    for active in block_on(maintenance.alarm(AlarmRequest::default()))?.into_inner().alarms {
        let (action, member_id) = (AlarmAction::Deactivate as i32, active.member_id);
        block_on(maintenance.alarm(AlarmRequest { action, member_id, alarm: active.alarm }))?;
    }
    run.quota.iter_mut().for_each(|quota| quota.alarm = Alarm::Off);
    Ok(())
}

/// Restarts with a quota a little above the store's size, unless it has one.
pub(crate) fn set_quota(run: &mut Run) -> Result<bool> {
    if run.quota.is_none() {
        restart(run, false)?;
    }
    Ok(false)
}

pub(crate) fn set_quota_with_compaction(run: &mut Run) -> Result<bool> {
    run.member_mut().set_flag("--auto-compaction-before-quota");
    restart(run, true).map(|()| false)
}

fn restart(run: &mut Run, compacts: bool) -> Result<()> {
    compare_size(run)?;
    let finished_compaction = run.model.compacted;
    let bytes = size_after(&run.model, finished_compaction).end() + ROOM_BYTES;
    run.quota = Some(Quota { bytes, compacts, finished_compaction, earlier_bytes: 0, alarm: Alarm::Off });
    run.stop()?;
    run.member_mut().set_flag(&format!("--quota-backend-bytes={bytes}"));
    run.start()
}

/// Adds keys until NOSPACE. The alarm lasts for the round.
pub(crate) fn fill(run: &mut Run) -> Result<bool> {
    let mut number = 0;
    loop {
        number += 1;
        match run.send(&Request::Put(put(data::key("filler/", number), data::text(number, FILLER_BYTES))))? {
            Response::Put(_) => {}
            rejected => return Ok(rejected == NO_SPACE.response()),
        }
    }
}

/// Twice fills most of the free space with long keys and deletes them at once. That fits only with compactions.
pub(crate) fn write_and_delete(run: &mut Run) -> Result<bool> {
    recover(run)?;
    let quota = run.quota.as_ref().expect("the feature has set a quota").bytes;
    let free = quota.saturating_sub(*size_after(&run.model, run.model.revision).end());
    for job in 0..2 {
        let prefix = format!("marker/{job}/{}", "m".repeat(MARKER_KEY_BYTES));
        for batch in 0..10 {
            let count = free / 16 / MARKER_KEY_BYTES;
            run.put_all((0..count).map(|n| put(data::key(&prefix, batch * count + n), "")))?;
        }
        run.send(&delete_prefix("marker/"))?;
    }
    // A compaction keeps the deletions of its own revision.
    run.send(&Request::Put(put("marker", "")))?;
    Ok(run.metric("graven_quota_compactions_total")? > 0)
}
