//! Collects the objects that went with a namespace, and decides what happens to each.

use std::collections::{BTreeSet, HashMap};

use api::mvccpb::KeyValue;
use bytes::Bytes;

use super::super::plan::is_alive;
use super::super::scope::Exclusion;
use super::deletion::Phase;
use super::object::{Object, text};
use super::registry::{Registry, Resource};
use super::{Namespace, checks, order, rejected};
use crate::cli::exit::Exit;

/// What happens to an object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Create,
    /// What the deletion has left under its key is removed first.
    Replace,
    /// The deletion has not reached it, or an earlier run has written it.
    Present,
    Excluded,
    /// It would be gone by now without the deletion too.
    Obsolete,
    /// It cannot be brought back.
    Lost,
}

pub(super) struct Item {
    /// As it was in the earlier state.
    pub(super) object: Object,
    pub(super) action: Action,
    /// Why it is left out.
    pub(super) reason: String,
    /// Lower stages are written first.
    pub(super) stage: u64,
}

pub(super) struct Plan {
    pub(super) phase: Phase,
    /// Sorted by stage, once the plan is made.
    pub(super) items: Vec<Item>,
    /// The node ports of the restored Services.
    pub(super) node_ports: BTreeSet<u64>,
    /// Where the namespace has objects, such as `pods/shop`.
    paths: Vec<String>,
}

impl Item {
    pub(super) fn new(object: Object) -> Item {
        Item { object, action: Action::Create, reason: String::new(), stage: 0 }
    }

    /// Whether the object is to exist after the undo.
    pub(super) fn is_restored(&self) -> bool {
        self.action <= Action::Present
    }

    /// The first reason counts.
    pub(super) fn leave_out(&mut self, action: Action, reason: impl Into<String>) {
        if self.is_restored() {
            self.action = action;
            self.reason = reason.into();
        }
    }

    /// Whether anything else under its key can only be a remainder of the deletion.
    pub(super) fn may_replace(&self) -> bool {
        self.stage < order::NAMESPACE && !self.object.namespace.is_empty()
    }
}

impl Plan {
    pub(super) fn make(
        namespace: &Namespace,
        phase: Phase,
        earlier: &Registry<'_>,
        current: &Registry<'_>,
        exclusions: &[Exclusion],
    ) -> Result<Plan, Exit> {
        let own = earlier.get_key(namespace.key().as_bytes())?.map(Item::new);
        let mut plan =
            Plan { phase, items: Vec::from_iter(own), node_ports: BTreeSet::new(), paths: Vec::new() };
        let (namespaced, cluster_scoped): (Vec<_>, Vec<_>) =
            earlier.resources()?.into_iter().partition(|resource| resource.is_namespaced);
        plan.add_owned(&cluster_scoped, earlier, current)?;
        earlier.for_each("ipaddresses", |address| {
            if text(&address.fields()["spec"]["parentRef"]["namespace"]) == namespace.name {
                plan.items.push(Item::new(address));
            }
        })?;
        let mut spans = Vec::new();
        for resource in &namespaced {
            let (path, first) = (format!("{}/{}", resource.path, namespace.name), plan.items.len());
            earlier.for_each(&path, |object| plan.items.push(Item::new(object)))?;
            if plan.items.len() > first {
                plan.paths.push(path);
                spans.push((resource, first..plan.items.len()));
            }
        }
        plan.exclude(exclusions)?;
        plan.skip_obsolete(current)?;
        checks::definitions(&mut plan.items, earlier, current)?;
        checks::nodes(&mut plan.items, earlier, current)?;
        checks::addresses(&mut plan.items, current)?;
        order::assign_stages(&mut plan.items, current)?;
        checks::ownership(namespace, &plan.items)?;
        for (resource, span) in spans.into_iter().filter(|_| !namespace.trusts_encryption_keys) {
            checks::encryption_keys(&plan.items[span], resource, earlier.revision, current)?;
        }
        checks::volumes(&mut plan.items, earlier, current)?;
        let services =
            plan.items.iter().filter(|item| item.is_restored() && item.object.resource == "services");
        plan.node_ports = services.flat_map(|item| checks::node_ports(&item.object.fields())).collect();
        plan.compare(current)?;
        plan.items.sort_by(|a, b| (a.stage, &a.object.kv.key).cmp(&(b.stage, &b.object.kv.key)));
        Ok(plan)
    }

    /// What the cluster has under the keys of the plan, and beside them in the namespace.
    pub(super) fn read(&self, current: &Registry<'_>) -> Result<HashMap<Bytes, KeyValue>, Exit> {
        let mut found = HashMap::new();
        for path in &self.paths {
            current.scan(path, |kv| {
                found.insert(kv.key.clone(), kv);
                true
            })?;
        }
        for item in self.items.iter().filter(|item| item.object.namespace.is_empty()) {
            found.extend(current.get_key(&item.object.kv.key)?.map(|now| (now.kv.key.clone(), now.kv)));
        }
        Ok(found)
    }

    /// Adds the cluster-scoped objects that the garbage collector has deleted because the Namespace owned them.
    fn add_owned(
        &mut self,
        resources: &[Resource],
        earlier: &Registry<'_>,
        current: &Registry<'_>,
    ) -> Result<(), Exit> {
        let mut deleted = Vec::new();
        for Resource { path, .. } in resources.iter().filter(|resource| resource.path != "ipaddresses") {
            for key in earlier.keys(path)?.difference(&current.keys(path)?) {
                let is_candidate =
                    |object: &Object| !object.owners().is_empty() && *key != self.items[0].object.kv.key;
                deleted.extend(earlier.get_key(key)?.filter(is_candidate));
            }
        }
        let mut next = 0;
        while let Some(Item { object: parent, .. }) = self.items.get(next) {
            let is_owned = |object: &mut Object| object.owners().iter().any(|owner| owner.refers_to(parent));
            for mut item in deleted.extract_if(.., is_owned).map(Item::new).collect::<Vec<_>>() {
                match item.object.resource.as_str() {
                    "namespaces" => {
                        item.leave_out(Action::Lost, "it needs an undo of its own, after this one")
                    }
                    "persistentvolumes" => item.leave_out(Action::Lost, "its storage may be reclaimed"),
                    _ => {}
                }
                self.items.push(item);
            }
            next += 1;
        }
        Ok(())
    }

    fn exclude(&mut self, exclusions: &[Exclusion]) -> Result<(), Exit> {
        for exclusion in exclusions {
            let mut has_matched = false;
            for item in &mut self.items {
                if exclusion.matches(&item.object.kv.key) || exclusion.matches(item.object.label().as_bytes())
                {
                    item.leave_out(Action::Excluded, "it matches --exclude");
                    has_matched = true;
                }
            }
            if !has_matched {
                let resources: BTreeSet<&str> =
                    self.items.iter().map(|item| &*item.object.resource).collect();
                return Err(rejected(format_args!(
                    "--exclude {} matches no object. The namespace had {}",
                    exclusion.0,
                    Vec::from_iter(resources).join(", ")
                )));
            }
        }
        Ok(())
    }

    fn skip_obsolete(&mut self, current: &Registry<'_>) -> Result<(), Exit> {
        let mut leases = HashMap::new();
        for item in &mut self.items {
            if item.object.is_terminating() {
                item.leave_out(Action::Obsolete, "it was already being deleted");
            } else if item.object.kv.lease != 0
                && !is_alive(current.session, &mut leases, item.object.kv.lease)?
            {
                item.leave_out(Action::Obsolete, "its lease has expired");
            }
        }
        Ok(())
    }

    fn compare(&mut self, current: &Registry<'_>) -> Result<(), Exit> {
        let found = self.read(current)?;
        for item in self.items.iter_mut().filter(|item| item.is_restored()) {
            match found.get(&item.object.kv.key) {
                Some(now) if item.object.is_present_as(&now.value) => item.action = Action::Present,
                _ if self.phase == Phase::Restored && item.stage < order::NAMESPACE => {
                    item.leave_out(Action::Obsolete, "it has changed since the namespace was restored");
                }
                Some(_) if item.may_replace() || item.stage == order::NAMESPACE => {
                    item.action = Action::Replace
                }
                Some(_) => item.leave_out(Action::Lost, "another object has its name now"),
                None => {}
            }
        }
        Ok(())
    }
}
