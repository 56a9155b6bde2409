//! Writes a namespace's plan stage by stage, with one guarded txn for each object.

use std::collections::BTreeSet;
use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::response_op::Response;
use api::mvccpb::KeyValue;

use super::super::apply::{LEASE_NOT_FOUND, guarded, has_revision, is_too_large, send, send_all};
use super::super::plan::Step;
use super::super::report::Report;
use super::deletion::Phase;
use super::plan::{Action, Item, Plan};
use super::registry::Registry;
use super::{Namespace, node_ports, order, rejected, report};
use crate::cli::exit::Exit;
use crate::cli::output::note;
use crate::ctl::commands::history::Prefix;
use crate::ctl::concurrent::{MAX_CALLS, MAX_CALLS_BYTES};

/// How often an object is written that controllers keep deleting.
const MAX_ROUNDS: u32 = 3;
/// How often a write is tried whose key keeps changing.
const MAX_ATTEMPTS: usize = 10;
const LEADER_LEASE: &str = "leases/kube-system/kube-controller-manager";

struct Writer<'a> {
    namespace: &'a Namespace,
    /// The Namespace's key.
    key: &'a Prefix<'a>,
    report: &'a mut Report,
}

/// Updates the plan's actions to what has happened. Returns the revision at which that was checked.
pub(super) fn restore(
    namespace: &Namespace,
    key: &Prefix<'_>,
    plan: &mut Plan,
    report: &mut Report,
) -> Result<i64, Exit> {
    let mut writer = Writer { namespace, key, report };
    if namespace.are_controllers_stopped {
        writer.check_controllers_stopped()?;
    }
    if let Phase::Terminating(guard) = plan.phase {
        // If the guard fails, so does that of every later write.
        writer.send(&guarded(&Step { key: key.key.clone(), guard, value: None, lease: 0 }))?;
    }
    if plan.phase != Phase::Restored {
        writer.allocate(&plan.node_ports)?;
        for round in 1..=MAX_ROUNDS {
            let mut missing = missing(plan, &writer.current()?)?;
            missing.retain(|item| item.stage < order::NAMESPACE);
            if round > 1 && missing.is_empty() {
                break;
            }
            writer.write_stages(&mut missing, namespace.pause * round)?;
            // A controller may still be sending creations that it decided on before the last objects were back.
            writer.wait(namespace.pause * round);
        }
    }
    let mut rest = missing(plan, &writer.current()?)?;
    rest.retain(|item| item.stage >= order::NAMESPACE);
    writer.write_stages(&mut rest, namespace.pause)?;
    let current = writer.current()?;
    writer.report_deleted(plan, &current)?;
    Ok(current.revision)
}

/// The objects that should exist, and are absent, being deleted, or different.
fn missing<'p>(plan: &'p mut Plan, current: &Registry<'_>) -> Result<Vec<&'p mut Item>, Exit> {
    let found = plan.read(current)?;
    let is_present =
        |item: &Item| found.get(&item.object.kv.key).is_some_and(|now| item.object.is_present_as(&now.value));
    Ok(plan.items.iter_mut().filter(|item| item.is_restored() && !is_present(item)).collect())
}

impl<'a> Writer<'a> {
    fn write_stages(&mut self, items: &mut [&mut Item], pause: Duration) -> Result<(), Exit> {
        let (total, mut done) = (items.len() as u64, 0);
        for stage in items.chunk_by_mut(|one, next| one.stage == next.stage) {
            let mut rest = stage;
            while !rest.is_empty() {
                let fitting = rest.iter().take(MAX_CALLS).scan(MAX_CALLS_BYTES, |budget, item| {
                    budget.checked_sub(item.object.kv.value.len()).map(|left| *budget = left)
                });
                let count = fitting.count().max(1);
                let batch = rest.split_off_mut(..count).expect("the count is within the rest");
                let responses = send_all(self.key, batch.iter().map(|item| self.creation(item)).collect());
                for (item, response) in batch.iter_mut().zip(responses) {
                    if !response.is_some_and(|response| response.succeeded) {
                        self.write_one(item)?;
                    }
                    report::changed(self.report, item);
                }
                done += count as u64;
                self.report.progress.bar(done, total, "objects");
            }
            std::thread::sleep(pause);
        }
        Ok(())
    }

    fn write_one(&self, item: &mut Item) -> Result<(), Exit> {
        let (mut action, mut reason) = (Action::Lost, "another object has its name now");
        for _ in 0..MAX_ATTEMPTS {
            let response = match send(self.key, &self.creation(item)) {
                Ok(response) if response.succeeded => return Ok(()),
                Ok(response) => response,
                Err(failure) if failure.has_message(LEASE_NOT_FOUND) => {
                    (action, reason) = (Action::Obsolete, "its lease has expired");
                    break;
                }
                Err(failure) if is_too_large(&failure) => {
                    reason = "it is too large for --max-request-bytes";
                    break;
                }
                Err(failure) => return Err(Exit::error(failure)),
            };
            match read_value(&response) {
                Some(now) if item.object.is_present_as(&now.value) => return Ok(()),
                // Kubernetes' components do not expect an update that changes a UID or removes a deletionTimestamp.
                Some(now) if item.may_replace() && self.current()?.get_key(&self.key.key)?.is_none() => {
                    let step = Step { key: now.key.clone(), guard: now.mod_revision, value: None, lease: 0 };
                    self.send(&self.request(item, &step))?;
                }
                Some(_) if !item.may_replace() && item.stage != order::NAMESPACE => break,
                _ => {
                    return Err(Exit::error(format_args!(
                        "another client has written namespace {} during the undo, so only some objects are back. Stop \
                         that client, delete the namespace, and leave out --as-of and --expect-cluster below",
                        self.namespace.name
                    )));
                }
            }
        }
        item.leave_out(action, reason);
        Ok(())
    }

    fn creation(&self, item: &Item) -> pb::TxnRequest {
        let KeyValue { key, value, lease, .. } = item.object.kv.clone();
        self.request(item, &Step { key, guard: 0, value: Some(value), lease })
    }

    fn request(&self, item: &Item, step: &Step) -> pb::TxnRequest {
        let mut request = guarded(step);
        if item.stage < order::NAMESPACE {
            request.compare.push(has_revision(self.key.key.clone(), 0));
        }
        request
    }

    fn allocate(&mut self, ports: &BTreeSet<u64>) -> Result<(), Exit> {
        if ports.is_empty() {
            return Ok(());
        }
        for _ in 0..MAX_ATTEMPTS {
            let Some(kv) = self.current()?.get(node_ports::PATH)?.map(|bitmap| bitmap.kv) else { break };
            let Some(value) = node_ports::allocate(&kv.value, ports) else { break };
            let step =
                Step { key: kv.key.clone(), guard: kv.mod_revision, value: Some(value.into()), lease: 0 };
            if step.is_done(Some(&kv)) || self.send(&guarded(&step))?.succeeded {
                return Ok(());
            }
        }
        self.report.progress.erase();
        note("cannot mark the node ports as allocated; the API server does that within three minutes");
        Ok(())
    }

    /// The leader renews its Lease every two seconds, which is the default pause.
    fn check_controllers_stopped(&mut self) -> Result<(), Exit> {
        let before = self.current()?.revision;
        self.wait(self.namespace.pause * 3);
        match self.current()?.get(LEADER_LEASE)?.is_some_and(|lease| lease.kv.mod_revision > before) {
            true => Err(rejected("--controllers-stopped: a kube-controller-manager still renews its Lease")),
            false => Ok(()),
        }
    }

    fn report_deleted(&mut self, plan: &mut Plan, current: &Registry<'_>) -> Result<(), Exit> {
        for item in missing(plan, current)? {
            if item.object.kv.lease != 0 {
                item.leave_out(Action::Obsolete, "its lease has expired");
            } else if item.object.metadata.is_some() || current.get_key(&item.object.kv.key)?.is_none() {
                item.leave_out(Action::Lost, "a controller has deleted it again");
            } else {
                // An encrypted object that a controller has updated.
                continue;
            }
            report::changed(self.report, item);
        }
        Ok(())
    }

    fn wait(&mut self, pause: Duration) {
        self.report.progress.line(|| "waiting for the controllers".to_owned());
        std::thread::sleep(pause);
    }

    fn current(&self) -> Result<Registry<'a>, Exit> {
        Registry::current(self.key, &self.namespace.root)
    }

    fn send(&self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, Exit> {
        send(self.key, request).map_err(Exit::error)
    }
}

/// What a write whose guard has failed found under its key.
fn read_value(response: &pb::TxnResponse) -> Option<&KeyValue> {
    match response.responses.first()?.response.as_ref()? {
        Response::ResponseRange(range) => range.kvs.first(),
        _ => None,
    }
}
