//! Writes a plan in txns. Each key has a nested txn with its own guard, so a conflict does not hold up other keys, and a
//! request whose response was lost can be sent again.

use std::collections::{HashMap, HashSet};

use api::etcdserverpb as pb;
use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::response_op::Response;
use api::mvccpb::KeyValue;
use prost::Message as _;

use super::super::super::client::{CallError, Retry};
use super::super::super::exit::Exit;
use super::super::history::{Events, Prefix, Replayed};
use super::pages::Pages;
use super::plan::{ExpiredLeases, Fingerprint, Plan, Step, fingerprint};
use super::report::{Outcome, Report};

/// The default of `--max-txn-ops` is 128, and the operation of a nested txn counts too.
const MAX_TXN_STEPS: usize = 127;
/// A third of the default of `--max-request-bytes`, because a request has each key three times.
const MAX_TXN_BYTES: usize = 512 << 10;

const TOO_MANY_OPERATIONS: &str = "etcdserver: too many operations in txn request";
const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
const PERMISSION_DENIED: &str = "etcdserver: permission denied";

struct Writer<'a> {
    prefix: &'a Prefix<'a>,
    expired_leases: ExpiredLeases,
    report: &'a mut Report,
    /// A member does not tell its limits. These shrink when it rejects a request.
    max_steps: usize,
    max_bytes: usize,
    /// The revisions that this run has written.
    own: HashSet<i64>,
    /// The keys that were reported as left out.
    left_out: HashSet<Fingerprint>,
    /// The keys that were found as planned without being written, and at which revision.
    found_done: HashMap<Fingerprint, i64>,
}

/// Fails unless the user may write the whole prefix, so that an undo does not stop halfway for that reason.
pub(super) fn check_permission(prefix: &Prefix<'_>) -> Result<(), Exit> {
    let (key, range_end) = (prefix.key.clone(), prefix.range_end.clone());
    let delete = Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false });
    // Permissions are checked for both branches. Without a comparison, the failure branch never runs.
    let request = pb::TxnRequest { failure: vec![operation(delete)], ..Default::default() };
    send(prefix, &request).map(drop).map_err(Exit::error)
}

/// Returns the revision at which the prefix equals the earlier state, except for the reported keys. `None` if a
/// compaction hides what other clients changed during the run.
pub(super) fn apply(
    prefix: &Prefix<'_>,
    mut plan: Plan,
    expired_leases: ExpiredLeases,
    report: &mut Report,
) -> Result<Option<i64>, Exit> {
    let mut writer = Writer {
        prefix,
        expired_leases,
        report,
        max_steps: MAX_TXN_STEPS,
        max_bytes: MAX_TXN_BYTES,
        own: HashSet::new(),
        left_out: std::mem::take(&mut plan.left_out),
        found_done: HashMap::new(),
    };
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for done in 0..plan.steps {
        let step = plan.next_step()?;
        if batch.len() >= writer.max_steps || bytes + step.encoded_len() > writer.max_bytes {
            writer.write(&std::mem::take(&mut batch))?;
            bytes = 0;
        }
        writer.report.progress.bar(done - batch.len() as u64, plan.steps, "keys");
        bytes += step.encoded_len();
        batch.push(step);
    }
    writer.write(&batch)?;
    writer.report_other_changes(plan.revision)
}

impl Writer<'_> {
    fn write(&mut self, steps: &[Step]) -> Result<(), Exit> {
        let request = match steps {
            [] => return Ok(()),
            [step] => guarded(step),
            _ => {
                let success =
                    steps.iter().map(|step| operation(Request::RequestTxn(guarded(step)))).collect();
                pb::TxnRequest { success, ..Default::default() }
            }
        };
        match send(self.prefix, &request) {
            Ok(response) => self.record(steps, &response),
            Err(failure) => self.recover(steps, &failure),
        }
    }

    /// Splits a request that the member has rejected as a whole, until the cause is one key.
    fn recover(&mut self, steps: &[Step], failure: &CallError) -> Result<(), Exit> {
        let is_too_large = failure.has_message("etcdserver: request is too large")
            || failure.to_string().contains("message larger than max");
        let lacks_lease = failure.has_message(LEASE_NOT_FOUND);
        // A put with a lease needs the permission for all keys of that lease, which can change at any time.
        let is_lease_denied = failure.has_message(PERMISSION_DENIED)
            && steps.iter().any(|step| step.lease != 0)
            && check_permission(self.prefix).is_ok();
        match steps {
            [step] if is_lease_denied => self.leave_out(Outcome::LeaseDenied, &step.key),
            [step] if is_too_large => self.leave_out(Outcome::TooLarge, &step.key),
            [step] if lacks_lease && step.lease != 0 => match self.expired_leases {
                ExpiredLeases::Skip => self.leave_out(Outcome::Expired, &step.key),
                ExpiredLeases::Detach => self.write(&[Step { lease: 0, ..step.clone() }])?,
            },
            [_, _, ..]
                if is_too_large
                    || lacks_lease
                    || is_lease_denied
                    || failure.has_message(TOO_MANY_OPERATIONS) =>
            {
                let (first, second) = steps.split_at(steps.len() / 2);
                if is_too_large {
                    self.max_bytes =
                        self.max_bytes.min(steps.iter().map(Step::encoded_len).sum::<usize>() / 2);
                } else if !lacks_lease && !is_lease_denied {
                    self.max_steps = self.max_steps.min(first.len());
                }
                self.write(first)?;
                self.write(second)?;
            }
            _ => return Err(Exit::error(failure)),
        }
        Ok(())
    }

    fn record(&mut self, steps: &[Step], response: &pb::TxnResponse) -> Result<(), Exit> {
        let revision = response.header.unwrap_or_default().revision;
        let nested = response.responses.iter().filter_map(|response| match &response.response {
            Some(Response::ResponseTxn(result)) => Some(result),
            _ => None,
        });
        let results = if steps.len() == 1 { vec![response] } else { nested.collect() };
        if results.len() != steps.len() {
            return Err(Exit::error("the response to a txn lacks results"));
        }
        for (step, result) in steps.iter().zip(results) {
            match result.responses.first().and_then(|response| response.response.as_ref()) {
                _ if result.succeeded => _ = self.own.insert(revision),
                Some(Response::ResponseRange(current)) if step.is_done(current.kvs.first()) => {
                    self.found_done.insert(fingerprint(&step.key), revision);
                }
                _ => {
                    self.leave_out(Outcome::Conflict, &step.key);
                    continue;
                }
            }
            self.report.key(step.outcome(), &step.key);
        }
        Ok(())
    }

    fn leave_out(&mut self, outcome: Outcome, key: &[u8]) {
        if self.left_out.insert(fingerprint(key)) {
            self.report.key(outcome, key);
        }
    }

    /// The guards miss a change to a key that needed no write, or that was already written.
    fn report_other_changes(&mut self, after: i64) -> Result<Option<i64>, Exit> {
        let (prefix, until) = (self.prefix, self.prefix.header()?.revision);
        if after == until {
            return Ok(Some(until));
        }
        // A watch of the puts would return every value that this run has written.
        let mut keys = Pages::keys_only(prefix, until);
        while let Some(kv) = keys.peek()?.cloned() {
            keys.take(&kv.key);
            if kv.mod_revision > after {
                self.report_unless_own(&kv);
            }
        }
        let replayed = prefix.replay(after, until, Events::Deletions, |events| {
            events.iter().flat_map(|event| &event.kv).for_each(|kv| self.report_unless_own(kv));
            Ok(())
        })?;
        Ok(matches!(replayed, Replayed::Completely).then_some(until))
    }

    fn report_unless_own(&mut self, change: &KeyValue) {
        if !self.own.contains(&change.mod_revision)
            && self.found_done.get(&fingerprint(&change.key)).is_none_or(|at| *at < change.mod_revision)
        {
            self.leave_out(Outcome::Conflict, &change.key);
        }
    }
}

/// Writes the key if it is unchanged, and otherwise reads it.
fn guarded(step: &Step) -> pb::TxnRequest {
    let key = || step.key.clone();
    let write = match step.value.clone() {
        Some(value) => {
            Request::RequestPut(pb::PutRequest { key: key(), value, lease: step.lease, ..Default::default() })
        }
        None => Request::RequestDeleteRange(pb::DeleteRangeRequest { key: key(), ..Default::default() }),
    };
    pb::TxnRequest {
        compare: vec![pb::Compare {
            key: key(),
            target: CompareTarget::Mod.into(),
            result: CompareResult::Equal.into(),
            target_union: Some(TargetUnion::ModRevision(step.guard)),
            ..Default::default()
        }],
        success: vec![operation(write)],
        failure: vec![operation(Request::RequestRange(pb::RangeRequest {
            key: key(),
            ..Default::default()
        }))],
    }
}

fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn send(prefix: &Prefix<'_>, request: &pb::TxnRequest) -> Result<pb::TxnResponse, CallError> {
    let (client, deadline) = (&prefix.session.client, prefix.session.deadline());
    client.check_size(request)?;
    prefix.session.call(Retry::Yes, deadline, async |channel| {
        let mut kv = KvClient::new(channel).max_decoding_message_size(client.limits().1);
        kv.txn(client.request(request.clone(), deadline)).await
    })
}
