//! Writes a plan stage by stage, with one guarded txn for each object.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::response_op::Response;
use api::mvccpb::KeyValue;
use bytes::Bytes;
use server_base::kubernetes;

use super::super::apply::{LEASE_NOT_FOUND, guarded, has_revision, is_too_large, send, send_all};
use super::super::plan::{Step, has_expired};
use super::super::report::Report;
use super::namespace::Phase;
use super::object::Metadata;
use super::plan::{Action, Item, Plan};
use super::registry::Registry;
use super::{Objects, States, checks, encrypted, order, port_bitmap, rejected, report, volumes};
use crate::cli::{Exit, note, printable};
use crate::ctl::commands::history::Prefix;
use crate::ctl::concurrent::{MAX_CALLS, MAX_CALLS_BYTES, batches};

/// How often an object is written that controllers keep deleting.
const MAX_ROUNDS: u32 = 3;
/// How often a write is tried whose key keeps changing.
const MAX_ATTEMPTS: usize = 10;
const LEADER_LEASE: &str = "leases/kube-system/kube-controller-manager";

struct Writer<'a> {
    objects: &'a Objects,
    /// The Namespace's key.
    key: &'a Prefix<'a>,
    report: &'a mut Report,
}

/// Updates the plan's actions to what has happened. Returns the revision at which that was checked.
pub(super) fn restore(
    objects: &Objects,
    key: &Prefix<'_>,
    earlier: &Registry<'_>,
    plan: &mut Plan,
    report: &mut Report,
) -> Result<i64, Exit> {
    let mut writer = Writer { objects, key, report };
    if objects.are_controllers_stopped {
        writer.check_controllers_stopped()?;
    }
    if let Phase::Terminating(guard) = plan.phase {
        // If the guard fails, so does that of every later write.
        writer.send(&guarded(&Step { key: key.key.clone(), guard, value: None, lease: 0 }))?;
    }
    if plan.phase != Phase::Restored || objects.namespace.is_none() {
        writer.allocate(&plan.node_ports)?;
        for round in 1..=MAX_ROUNDS {
            let current = writer.current()?;
            if round == MAX_ROUNDS {
                encrypted::take_earlier_states(plan, States { objects, earlier, current: &current })?;
            }
            let mut missing = missing(plan, &current)?;
            missing.retain(|item| item.stage < order::NAMESPACE);
            if round > 1 && missing.is_empty() {
                break;
            }
            writer.write_stages(&mut missing, objects.pause * round)?;
            // A controller may still be sending creations that it decided on before the last objects were back.
            writer.wait(objects.pause * round);
        }
    }
    writer.add_owners(plan)?;
    let mut rest = missing(plan, &writer.current()?)?;
    rest.retain(|item| item.stage >= order::NAMESPACE);
    writer.write_stages(&mut rest, objects.pause)?;
    writer.report.wait_for_check(objects.check_for);
    let current = writer.current()?;
    writer.report_deleted(plan, &current)?;
    for at in volumes::check(plan, &current)? {
        report::changed(writer.report, &plan.items[at]);
    }
    plan.unchecked.extend(checks::unchecked(&plan.items, objects, &current)?);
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
            for mut batch in batches(stage, |item| item.object.kv.value.len(), MAX_CALLS, MAX_CALLS_BYTES) {
                let responses =
                    send_all(self.key, &Vec::from_iter(batch.iter().map(|item| self.creation(item))));
                for (item, response) in batch.iter_mut().zip(responses) {
                    if !response.is_some_and(|response| response.succeeded) {
                        self.write_one(item)?;
                    }
                    report::changed(self.report, item);
                }
                done += batch.len() as u64;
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
                Some(now) if self.may_replace(item, now)? => {
                    // Kubernetes' other controllers do not expect an update that changes a UID or removes a
                    // deletionTimestamp.
                    let is_updated = item.is_storage() && item.object.has_uid_of(&now.value);
                    let active = is_updated.then(|| kubernetes::without_deletion(&now.value));
                    let value = active.flatten().map(Bytes::from);
                    let step = Step { key: now.key.clone(), guard: now.mod_revision, value, lease: 0 };
                    self.send(&self.request(item, &step))?;
                }
                _ if self.objects.namespace.is_none() => break,
                Some(_) if !item.may_replace() && item.stage != order::NAMESPACE => break,
                _ => {
                    return Err(Exit::error(format_args!(
                        "another client has written namespace {} during the undo, so only some objects are back. Stop \
                         that client, delete the namespace, and leave out --as-of and --expect-cluster below",
                        self.objects.name()
                    )));
                }
            }
        }
        item.leave_out(action, reason);
        Ok(())
    }

    fn may_replace(&self, item: &Item, now: &KeyValue) -> Result<bool, Exit> {
        match item.is_in_deleted_namespace || item.stage == order::NAMESPACE {
            true => Ok(item.may_replace() && self.current()?.get_key(&self.key.key)?.is_none()),
            false => Ok((item.action == Action::Replace || !item.object.namespace.is_empty())
                && item.object.has_uid_of(&now.value)),
        }
    }

    /// Gives the objects their owner references, unless their controllers have adopted them.
    fn add_owners(&self, plan: &Plan) -> Result<(), Exit> {
        let is_meant = |item: &Item| item.is_restored() && item.is_written_without_owners;
        if !plan.items.iter().any(is_meant) {
            return Ok(());
        }
        let mut found = plan.read(&self.current()?)?;
        for item in plan.items.iter().filter(|item| is_meant(item)) {
            let (KeyValue { key, value: original, lease, .. }, mut attempts) = (&item.object.kv, 0);
            let lacks_owners = |now: &KeyValue| {
                item.object.has_uid_of(&now.value)
                    && Metadata::of(&now.value)
                        .is_some_and(|now| now.owners.len() < item.object.owners().len())
            };
            let mut current = found.remove(key);
            while let Some(now) = current.filter(lacks_owners) {
                let value = match now.value == first_value(item) {
                    true => Some(original.clone()),
                    false => kubernetes::with_owners_of(&now.value, original).map(Bytes::from),
                };
                attempts += 1;
                if value.is_none() || attempts > MAX_ATTEMPTS {
                    return Err(Exit::error(format_args!(
                        "cannot give {} its owner references",
                        printable(key)
                    )));
                }
                let step = Step { key: key.clone(), guard: now.mod_revision, value, lease: *lease };
                current = read_value(&self.send(&guarded(&step))?).cloned();
            }
        }
        Ok(())
    }

    fn creation(&self, item: &Item) -> pb::TxnRequest {
        let (key, lease) = (item.object.kv.key.clone(), item.object.kv.lease);
        self.request(item, &Step { key, guard: 0, value: Some(first_value(item)), lease })
    }

    fn request(&self, item: &Item, step: &Step) -> pb::TxnRequest {
        let mut request = guarded(step);
        if self.objects.namespace.is_some() && item.stage < order::NAMESPACE {
            request.compare.push(has_revision(self.key.key.clone(), 0));
        }
        request
    }

    fn allocate(&mut self, ports: &BTreeSet<u64>) -> Result<(), Exit> {
        if ports.is_empty() {
            return Ok(());
        }
        for _ in 0..MAX_ATTEMPTS {
            let Some(kv) = self.current()?.get(port_bitmap::NODE_PORTS_PATH)?.map(|bitmap| bitmap.kv) else {
                break;
            };
            let Some(value) = port_bitmap::allocate_node_ports(&kv.value, ports) else { break };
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
        self.wait(self.objects.pause * 3);
        match self.current()?.get(LEADER_LEASE)?.is_some_and(|lease| lease.kv.mod_revision > before) {
            true => Err(rejected("--controllers-stopped: a kube-controller-manager still renews its Lease")),
            false => Ok(()),
        }
    }

    fn report_deleted(&mut self, plan: &mut Plan, current: &Registry<'_>) -> Result<(), Exit> {
        let mut leases = HashMap::new();
        for item in missing(plan, current)? {
            if has_expired(current.session, &mut leases, item.object.kv.lease)? {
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
        Registry::current(self.key, &self.objects.root)
    }

    fn send(&self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, Exit> {
        send(self.key, request).map_err(Exit::error)
    }
}

/// The value with which an object is created.
fn first_value(item: &Item) -> Bytes {
    let value = &item.object.kv.value;
    let edited = item.is_written_without_owners.then(|| kubernetes::without_owners(value));
    edited.flatten().map_or_else(|| value.clone(), Bytes::from)
}

/// What a write whose guard has failed found under its key.
fn read_value(response: &pb::TxnResponse) -> Option<&KeyValue> {
    match response.responses.first()?.response.as_ref()? {
        Response::ResponseRange(range) => range.kvs.first(),
        _ => None,
    }
}
