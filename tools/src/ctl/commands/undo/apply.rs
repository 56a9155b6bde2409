//! Writes a plan with one guarded txn for each key, so a request whose response was lost can be sent again.
//!
//! Each key needs a revision of its own. Kubernetes uses the revision as an object's resourceVersion, and an informer
//! resumes after the last one that it has seen. It would miss all other objects of that revision.

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;

use api::etcdserverpb as pb;
use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::response_op::Response;
use api::mvccpb::KeyValue;
use api::mvccpb::event::EventType;
use bytes::Bytes;
use prost::Message as _;

use super::super::history::{Events, Prefix, Replayed, retry_rate_limited};
use super::pages::Pages;
use super::plan::{ExpiredLeases, Fingerprint, Plan, Rules, Step, fingerprint};
use super::report::{Outcome, Report};
use crate::cli::Exit;
use crate::ctl::client::{CallError, Retry};
use crate::ctl::concurrent::{MAX_CALLS, MAX_CALLS_BYTES, try_concurrently};
use crate::ctl::range::Extent;

pub(super) const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
const PERMISSION_DENIED: &str = "etcdserver: permission denied";

struct Writer<'a> {
    prefix: &'a Prefix<'a>,
    rules: Rules<'a>,
    report: &'a mut Report,
    /// The revisions that this run has written, in ascending order.
    own: Vec<RangeInclusive<i64>>,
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
    rules: Rules<'_>,
    report: &mut Report,
) -> Result<Option<i64>, Exit> {
    let left_out = std::mem::take(&mut plan.left_out);
    let mut writer = Writer { prefix, rules, report, own: Vec::new(), left_out, found_done: HashMap::new() };
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for done in 0..plan.steps {
        let step = plan.next_step()?;
        if batch.len() >= MAX_CALLS || bytes + step.encoded_len() > MAX_CALLS_BYTES {
            writer.write(&std::mem::take(&mut batch))?;
            bytes = 0;
        }
        writer.report.progress.bar(done - batch.len() as u64, plan.steps, "keys");
        bytes += step.encoded_len();
        batch.push(step);
    }
    writer.write(&batch)?;
    let until = prefix.header()?.revision;
    let is_known =
        writer.report_other_changes(plan.revision, until)? && writer.report_deleted_again(until)?;
    Ok(is_known.then_some(until))
}

impl Writer<'_> {
    /// Writes the steps concurrently, and then repeats those that failed, one by one.
    fn write(&mut self, steps: &[Step]) -> Result<(), Exit> {
        let responses = send_all(self.prefix, &Vec::from_iter(steps.iter().map(guarded)));
        // Report all written keys first, because a repeated step may end the run.
        let (mut revisions, mut failed) = (Vec::new(), Vec::new());
        for (step, response) in steps.iter().zip(responses) {
            match response {
                Some(response) => revisions.extend(self.record(step, &response)),
                None => failed.push(step),
            }
        }
        for step in failed {
            revisions.extend(self.write_one(step)?);
        }
        revisions.sort_unstable();
        for revision in revisions {
            match self.own.last_mut() {
                Some(last) if last.end() + 1 == revision => *last = *last.start()..=revision,
                _ => self.own.push(revision..=revision),
            }
        }
        Ok(())
    }

    /// Returns the revision, if the key was written. A failure that concerns only this key leaves it out.
    fn write_one(&mut self, step: &Step) -> Result<Option<i64>, Exit> {
        let failure = match send(self.prefix, &guarded(step)) {
            Ok(response) => return Ok(self.record(step, &response)),
            Err(failure) => failure,
        };
        let outcome = if is_too_large(&failure) {
            Outcome::TooLarge
        } else if step.lease != 0 && failure.has_message(LEASE_NOT_FOUND) {
            match self.rules.expired_leases {
                ExpiredLeases::Skip => Outcome::Expired,
                ExpiredLeases::Detach => return self.write_one(&Step { lease: 0, ..step.clone() }),
            }
        } else if step.lease != 0 && failure.has_message(PERMISSION_DENIED) {
            // A put with a lease needs the permission for all keys of that lease, which can change at any time.
            check_permission(self.prefix)?;
            Outcome::LeaseDenied
        } else {
            return Err(Exit::error(failure));
        };
        self.leave_out(outcome, &step.key);
        Ok(None)
    }

    /// Returns the revision, if the key was written.
    fn record(&mut self, step: &Step, response: &pb::TxnResponse) -> Option<i64> {
        let revision = response.header.unwrap_or_default().revision;
        match response.responses.first().and_then(|response| response.response.as_ref()) {
            _ if response.succeeded => {}
            Some(Response::ResponseRange(current)) if step.is_done(current.kvs.first()) => {
                self.found_done.insert(fingerprint(&step.key), revision);
            }
            _ => {
                self.leave_out(Outcome::Conflict, &step.key);
                return None;
            }
        }
        self.report.key(step.outcome(), &step.key);
        response.succeeded.then_some(revision)
    }

    fn leave_out(&mut self, outcome: Outcome, key: &[u8]) {
        if self.left_out.insert(fingerprint(key)) {
            self.report.key(outcome, key);
        }
    }

    /// The guards miss a change to a key that needed no write, or that was already written.
    /// Returns false if a compaction hides some.
    fn report_other_changes(&mut self, after: i64, until: i64) -> Result<bool, Exit> {
        let prefix = self.prefix;
        if after == until {
            return Ok(true);
        }
        // A watch of the puts would return every value that this run has written.
        let mut keys = Pages::new(prefix, None, until).without_values();
        while let Some(kv) = keys.next()? {
            if kv.mod_revision > after {
                self.report_unless_own(&kv);
            }
        }
        let replayed = prefix.replay(after, until, Events::Deletions, |events| {
            events.iter().flat_map(|event| &event.kv).for_each(|kv| self.report_unless_own(kv));
            Ok(())
        })?;
        Ok(matches!(replayed, Replayed::Completely))
    }

    /// Waits, and reports the written keys whose deletion has begun after revision `after`. Returns false if a
    /// compaction hides some.
    fn report_deleted_again(&mut self, after: i64) -> Result<bool, Exit> {
        if self.own.is_empty() || self.rules.check_for.is_zero() {
            return Ok(true);
        }
        self.report.wait_for_check(self.rules.check_for);
        let prefix = self.prefix;
        let replayed = prefix.replay(after, prefix.header()?.revision, Events::All, |events| {
            for (event, kv) in events.iter().filter_map(|event| Some((event, event.kv.as_ref()?))) {
                if event.r#type() == EventType::Delete
                    || server_base::kubernetes::deletion_timestamp(&kv.value).is_some()
                {
                    let key = Prefix::new(prefix.session, &kv.key, Extent::One);
                    let written = Pages::new(&key, None, after).without_values().next()?;
                    if written.is_some_and(|written| self.is_own(written.mod_revision)) {
                        self.leave_out(Outcome::DeletedAgain, &kv.key);
                    }
                }
            }
            Ok(())
        })?;
        Ok(matches!(replayed, Replayed::Completely))
    }

    fn is_own(&self, revision: i64) -> bool {
        let at = self.own.partition_point(|range| *range.end() < revision);
        self.own.get(at).is_some_and(|range| range.contains(&revision))
    }

    fn report_unless_own(&mut self, change: &KeyValue) {
        if !self.is_own(change.mod_revision)
            && !self.rules.excludes(&change.key)
            && self.found_done.get(&fingerprint(&change.key)).is_none_or(|at| *at < change.mod_revision)
        {
            self.leave_out(Outcome::Conflict, &change.key);
        }
    }
}

/// Writes the key if it is unchanged, and otherwise reads it.
pub(super) fn guarded(step: &Step) -> pb::TxnRequest {
    let key = || step.key.clone();
    let write = match step.value.clone() {
        Some(value) => {
            Request::RequestPut(pb::PutRequest { key: key(), value, lease: step.lease, ..Default::default() })
        }
        None => Request::RequestDeleteRange(pb::DeleteRangeRequest { key: key(), ..Default::default() }),
    };
    let read = Request::RequestRange(pb::RangeRequest { key: key(), ..Default::default() });
    let compare = vec![has_revision(key(), step.guard)];
    pb::TxnRequest { compare, success: vec![operation(write)], failure: vec![operation(read)] }
}

/// A missing key has mod revision 0.
pub(super) fn has_revision(key: Bytes, mod_revision: i64) -> pb::Compare {
    pb::Compare {
        key,
        target: CompareTarget::Mod.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
        ..Default::default()
    }
}

pub(super) fn is_too_large(failure: &CallError) -> bool {
    failure.has_message("etcdserver: request is too large")
        || failure.to_string().contains("message larger than max")
}

fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// Tries each request once, concurrently. `None` is a failure, whose outcome may be unknown.
pub(super) fn send_all(prefix: &Prefix<'_>, requests: &[pb::TxnRequest]) -> Vec<Option<pb::TxnResponse>> {
    let session = prefix.session;
    session.run(try_concurrently(&session.client, session.deadline(), KvClient::txn, requests))
}

pub(super) fn send(prefix: &Prefix<'_>, request: &pb::TxnRequest) -> Result<pb::TxnResponse, CallError> {
    prefix.session.client.check_size(request)?;
    retry_rate_limited(|| prefix.session.unary(Retry::Yes, KvClient::txn, request))
}
