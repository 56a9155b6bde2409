//! Collects the objects that went with a namespace or a deletion, and decides what happens to each.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use api::mvccpb::KeyValue;
use bytes::Bytes;
use server_base::kubernetes::{Deletion, DeletionId};

use super::super::plan::has_expired;
use super::super::rerun::quote;
use super::super::scope::Exclusion;
use super::namespace::Phase;
use super::object::{Object, Owner, text};
use super::registry::{Registry, Resource};
use super::volumes::{self, CLAIMS, Needed, VOLUMES};
use super::{Objects, States, allocations, checks, encrypted, nearby, needs, order, rejected};
use crate::cli::{Exit, note, printable};

const NAME_TAKEN: &str =
    "another object has its name now. If that one is not needed, delete it and repeat the undo";
const CLAIM_TAKEN: &str = "another claim has its name now. If its data is not needed, delete it with its pods and repeat \
    the undo. If a StatefulSet would create it again, first delete that with --cascade=orphan, and apply it afterwards";

/// What happens to an object.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    #[default]
    Create,
    /// What the deletion has left under its key is removed first.
    Replace,
    /// The deletion has not reached it, or an earlier run has written it.
    Present,
    /// It was deleted at about the same time, and no restored object needs it.
    LeftOut,
    Excluded,
    /// It would be gone by now without the deletion too.
    Obsolete,
    /// A controller creates another object in its place.
    Recreated,
    /// It cannot be brought back.
    Lost,
}

#[derive(Default)]
pub(super) struct Item {
    /// As it was in the earlier state.
    pub(super) object: Object,
    pub(super) action: Action,
    /// Why it is left out or added.
    pub(super) reason: String,
    /// Lower stages are written first.
    pub(super) stage: u64,
    /// It is in the namespace that this undo restores, or is the address of a Service there.
    pub(super) is_in_deleted_namespace: bool,
    /// It is written before its owners, and gets its owner references after them.
    pub(super) is_written_without_owners: bool,
    /// It is not part of the deletion, but a restored object needs it.
    pub(super) is_added: bool,
    /// It is encrypted, and `object` is its state before the update that began its deletion.
    pub(super) is_before_deletion: bool,
    /// The keys that it may refer to, and whether each must exist.
    pub(super) needs: Vec<(Bytes, bool)>,
    /// The other keys that come back if it does: its owners, and what was deleted with it.
    pub(super) brings: Vec<Bytes>,
    /// The deletion of its Namespace, Node or definition.
    pub(super) waits_for: Option<DeletionId>,
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) phase: Phase,
    /// Sorted by stage, once the plan is made.
    pub(super) items: Vec<Item>,
    /// The node ports of the restored Services.
    pub(super) node_ports: BTreeSet<u64>,
    /// The volumes that are not lost so far.
    pub(super) volumes: Vec<Needed>,
    /// Those with keys that are left out.
    pub(super) other_deletions: Vec<Deletion>,
    /// Deleted well before, and named only by objects that work without them: probably revoked, so only listed.
    pub(super) stale: HashSet<Bytes>,
    pub(super) unchecked: BTreeSet<String>,
}

impl Item {
    pub(super) fn new(object: Object) -> Item {
        Item { object, ..Item::default() }
    }

    /// Whether the object is to exist after the undo.
    pub(super) fn is_restored(&self) -> bool {
        self.action <= Action::Present
    }

    pub(super) fn is_written(&self) -> bool {
        self.action < Action::Present
    }

    /// Whether its deletion is canceled by an update. If it were removed even briefly, its storage could be reclaimed.
    pub(super) fn is_storage(&self) -> bool {
        matches!(&self.object.resource[..], CLAIMS | VOLUMES)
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
        self.is_in_deleted_namespace && self.stage < order::NAMESPACE && !self.object.namespace.is_empty()
    }
}

impl Plan {
    pub(super) fn make(states: States<'_>, phase: Phase, exclusions: &[Exclusion]) -> Result<Plan, Exit> {
        let States { objects, earlier, current } = states;
        let mut plan = Plan { phase, ..Plan::default() };
        if objects.namespace.is_some() {
            plan.add_namespace(states)?;
        }
        if let Some(deletion) = &objects.deletion {
            plan.add_deleted(deletion, states)?;
        }
        needs::add(&mut plan, states)?;
        while objects.namespace.is_none() && plan.add_orphans(states)? {
            needs::add(&mut plan, states)?;
        }
        volumes::keep_scaled_claims(&mut plan.items);
        plan.items[usize::from(objects.namespace.is_some())..]
            .sort_by(|a, b| a.object.kv.key.cmp(&b.object.kv.key));
        for Item { object, is_in_deleted_namespace, .. } in &mut plan.items {
            *is_in_deleted_namespace |= objects.namespace.as_ref() == Some(&object.namespace);
        }
        plan.exclude(exclusions)?;
        plan.skip_obsolete(current)?;
        let found = plan.read(current)?;
        encrypted::recognize_earlier_states(&mut plan, states, &found);
        plan.compare_outside(states, &found)?;
        checks::versions(&mut plan.items, current)?;
        allocations::release_devices(&mut plan.items);
        allocations::check(&mut plan.items, earlier.revision, current)?;
        checks::containers(&mut plan.items, states)?;
        order::assign_stages(&mut plan.items, objects.namespace.is_some(), current)?;
        needs::prune(&mut plan.items);
        checks::order_of_undos(&plan.items, objects)?;
        checks::ownership(objects, &plan.items)?;
        checks::claims(&plan.items)?;
        for same in plan.items.chunk_by(|one, next| one.object.path == next.object.path) {
            if !objects.trusts_encryption_keys && same.iter().any(Item::is_written) {
                checks::encryption_keys(same, earlier.revision, current)?;
            }
        }
        volumes::collect(&mut plan, states)?;
        volumes::check(&mut plan, current)?;
        let services =
            plan.items.iter().filter(|item| item.is_restored() && item.object.resource == "services");
        plan.node_ports = services.flat_map(|item| allocations::node_ports(&item.object.fields())).collect();
        nearby::list(&mut plan, objects, current)?;
        plan.items.sort_by(|a, b| (a.stage, &a.object.kv.key).cmp(&(b.stage, &b.object.kv.key)));
        plan.compare_rest(objects, &found);
        plan.unchecked = checks::unchecked(&plan.items, objects, current)?;
        Ok(plan)
    }

    pub(super) fn indexes(&self) -> HashMap<Bytes, usize> {
        self.items.iter().map(|item| item.object.kv.key.clone()).zip(0..).collect()
    }

    pub(super) fn unreadable(&self) -> u64 {
        self.items.iter().filter(|item| item.is_written() && item.object.metadata.is_none()).count() as u64
    }

    /// What the cluster has under the keys of the restored objects, and beside them in the namespace.
    pub(super) fn read(&self, current: &Registry<'_>) -> Result<HashMap<Bytes, KeyValue>, Exit> {
        let restored = self.items.iter().filter(|item| item.is_restored()).map(|item| &item.object);
        let (global, local): (Vec<_>, Vec<_>) = restored.partition(|one| one.namespace.is_empty());
        let mut found = HashMap::new();
        for (path, namespace) in BTreeSet::from_iter(local.iter().map(|one| (&one.path, &one.namespace))) {
            current.scan(&format!("{path}/{namespace}"), |kv| {
                found.insert(kv.key.clone(), kv);
                true
            })?;
        }
        for object in global {
            found.extend(current.get_key(&object.kv.key)?.map(|now| (now.kv.key.clone(), now.kv)));
        }
        Ok(found)
    }

    /// The Namespace becomes the first item.
    fn add_namespace(&mut self, states: States<'_>) -> Result<(), Exit> {
        let States { objects, earlier, .. } = states;
        self.items.extend(earlier.get_key(objects.key().as_bytes())?.map(Item::new));
        let (namespaced, cluster_scoped): (Vec<_>, Vec<_>) =
            earlier.resources()?.into_iter().partition(|resource| resource.is_namespaced);
        self.add_owned(&cluster_scoped, states)?;
        earlier.for_each("ipaddresses", |address| {
            if text(&address.fields()["spec"]["parentRef"]["namespace"]) == objects.name() {
                self.items.push(Item { is_in_deleted_namespace: true, ..Item::new(address) });
            }
        })?;
        for resource in &namespaced {
            let path = format!("{}/{}", resource.path, objects.name());
            earlier.for_each(&path, |object| self.items.push(Item::new(object)))?;
        }
        Ok(())
    }

    /// Adds the objects that were there when the deletion began, or were written before it reached them.
    fn add_deleted(&mut self, deletion: &Deletion, states: States<'_>) -> Result<(), Exit> {
        let States { objects, earlier, .. } = states;
        let mut known = self.indexes();
        // The newest record of each release that Helm has uninstalled.
        let mut records = BTreeMap::new();
        for deleted in &deletion.objects {
            let key = Bytes::copy_from_slice(&deleted.key);
            let object = match deleted.kv.clone() {
                Some(kv) => earlier.object(kv),
                None if known.contains_key(&key) => None,
                None => earlier.get_key(&key)?,
            };
            match (object, known.get(&key).copied()) {
                // A controller has replaced the claim with an empty one.
                (Some(new), Some(at)) if new.path == CLAIMS && new.uid() != self.items[at].object.uid() => {}
                (Some(object), Some(at)) => self.items[at].object = object,
                (Some(object), None) => {
                    known.insert(key.clone(), self.items.len());
                    self.items.push(Item::new(object));
                }
                (None, _) => {}
            }
            if let Some(parts) = objects.parse_key(&key)
                && let (Some((name, version)), Some(&at)) = (parts.helm_release(), known.get(&key))
            {
                let newest = records.entry(format!("{}/{name}", parts.namespace)).or_insert((version, at));
                *newest = (version, at).max(*newest);
            }
        }
        for release in &deletion.releases {
            match records.get(release) {
                Some(&(_, at)) => before_uninstall(&mut self.items[at].object, earlier),
                None => note(&format!(
                    "the records of Helm release {} are not restored: check `helm history`",
                    printable(release)
                )),
            }
        }
        Ok(())
    }

    /// Adds the cluster-scoped objects that the garbage collector has deleted because the Namespace owned them.
    fn add_owned(&mut self, resources: &[Resource], states: States<'_>) -> Result<(), Exit> {
        let States { earlier, current, .. } = states;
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
                if item.object.resource == "namespaces" {
                    item.leave_out(Action::Lost, "it needs an undo of its own, after this one");
                }
                self.items.push(item);
            }
            next += 1;
        }
        Ok(())
    }

    /// Adds the objects that have outlived an owner in the plan, so that they get their owner references back.
    /// Returns whether one of them was deleted later, and so may need further objects.
    fn add_orphans(&mut self, states: States<'_>) -> Result<bool, Exit> {
        let States { objects, earlier, current } = states;
        let owners = self.items.iter().map(|item| &item.object);
        let uids: HashSet<&str> = owners.clone().filter_map(Object::uid).collect();
        let namespaces: BTreeSet<&str> = owners.map(|owner| &owner.namespace[..]).collect();
        let mut dependents = Vec::new();
        for Resource { path, is_namespaced } in earlier.resources()? {
            for namespace in namespaces.iter().filter(|name| name.is_empty() != is_namespaced) {
                earlier.for_each(format!("{path}/{namespace}").trim_end_matches('/'), |one| {
                    let is_owned = one.owners().iter().any(|owner| uids.contains(&owner.uid[..]));
                    dependents
                        .extend((is_owned && !uids.contains(one.uid().unwrap_or_default())).then_some(one));
                })?;
            }
        }
        let (known, mut has_deleted) = (self.indexes(), false);
        for then in dependents.into_iter().filter(|then| !known.contains_key(&then.kv.key)) {
            let now = current.get_key(&then.kv.key)?;
            let was_deleted = || match objects.nearby.removal(&then.kv.key) {
                Some(one) if one.revision > objects.as_of => false,
                Some(one) if one.deletion.is_some() => then.path != "pods",
                _ => !needs::is_replaceable(&then),
            };
            if now.is_none() && !needs::CONTAINERS.contains(&then.path.as_str()) && was_deleted() {
                self.items
                    .push(Item { reason: "its owner may create it anew".to_owned(), ..Item::new(then) });
                has_deleted = true;
                continue;
            }
            let now = now.filter(|now| then.is_present_as(&now.kv.value));
            // One that has a new owner keeps it.
            let is_old = |one: &Owner| then.owners().iter().any(|old| old.uid == one.uid);
            let owners = now.as_ref().map(Object::owners);
            if owners.is_some_and(|left| left.len() < then.owners().len() && left.iter().all(is_old)) {
                self.items.push(Item { reason: "it gets its owner back".to_owned(), ..Item::new(then) });
            }
        }
        Ok(has_deleted)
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
                    "--exclude {} matches no object. The deletion had {}",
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
            } else if has_expired(current.session, &mut leases, item.object.kv.lease)? {
                item.leave_out(Action::Obsolete, "its lease has expired");
            }
        }
        Ok(())
    }

    /// Finds the objects that are present. Outside a deleted namespace, another object under the key is not replaced.
    fn compare_outside(&mut self, states: States<'_>, found: &HashMap<Bytes, KeyValue>) -> Result<(), Exit> {
        let States { objects, earlier, .. } = states;
        for item in self.items.iter_mut().filter(|item| item.is_restored()) {
            let Some(now) = found.get(&item.object.kv.key) else { continue };
            if item.object.is_present_as(&now.value) {
                item.action = Action::Present;
            } else if item.is_in_deleted_namespace || item.object.resource == "namespaces" {
                // See `compare_rest`.
            } else if !item.object.has_uid_of(&now.value) {
                // Kubernetes creates these two again at once, so deleting them does not help.
                match item.object.label().as_str() {
                    "configmaps/kube-root-ca.crt" => {
                        item.leave_out(Action::Recreated, "Kubernetes maintains it")
                    }
                    "serviceaccounts/default" if earlier.get_key(&now.key)?.is_some() => {
                        let undo =
                            format!("undo {} --exact --to-revision {}", quote(&now.key), earlier.revision);
                        let reason = format!("Kubernetes has created a new one. Overwrite it with `{undo}`");
                        item.leave_out(Action::Lost, reason);
                    }
                    _ if item.object.path == CLAIMS => item.leave_out(Action::Lost, CLAIM_TAKEN),
                    _ => item.leave_out(Action::Lost, NAME_TAKEN),
                }
            } else if item.is_storage() || objects.are_controllers_stopped {
                item.action = Action::Replace;
            } else {
                return Err(rejected(format_args!(
                    "{} is still being deleted. Wait until it is gone. If a finalizer blocks it, stop the controller of \
                     that finalizer and every kube-controller-manager, and add --controllers-stopped",
                    item.object.label()
                )));
            }
        }
        Ok(())
    }

    fn compare_rest(&mut self, objects: &Objects, found: &HashMap<Bytes, KeyValue>) {
        let present = self.items.iter().filter(|item| item.action == Action::Present);
        let mut written: HashSet<String> =
            present.filter_map(|item| item.object.uid().map(str::to_owned)).collect();
        // Owners come first in this order.
        for item in self.items.iter_mut().rev().filter(|item| item.action == Action::Create) {
            // An earlier run has written it before the Namespace, or before its owners.
            let was_written = match objects.namespace {
                Some(_) => item.stage < order::NAMESPACE,
                None => {
                    item.is_written_without_owners
                        && !item.is_storage()
                        && item.object.owners().iter().any(|owner| written.contains(&owner.uid))
                }
            };
            match found.get(&item.object.kv.key) {
                None if self.phase == Phase::Restored && was_written && objects.namespace.is_none() => {
                    written.extend(item.object.uid().map(str::to_owned));
                    item.leave_out(Action::Lost, "it is missing, although its owner is back");
                }
                _ if self.phase == Phase::Restored && was_written => {
                    item.leave_out(Action::Obsolete, "it has changed since it was restored");
                }
                Some(_) if item.may_replace() || item.stage == order::NAMESPACE => {
                    item.action = Action::Replace
                }
                Some(_) => item.leave_out(Action::Lost, NAME_TAKEN),
                None => {}
            }
        }
    }
}

/// Before it deletes anything, `helm uninstall` marks the release's record. That is the record's third write.
fn before_uninstall(record: &mut Object, earlier: &Registry<'_>) {
    let is_marked = match record.metadata {
        Some(_) => record.fields()["metadata"]["labels"]["status"] == "uninstalling",
        None => record.kv.version > 2,
    };
    if is_marked {
        match earlier.at(record.kv.mod_revision - 1).get_key(&record.kv.key) {
            Ok(Some(before)) => *record = before,
            _ => note(&format!(
                "{} still says \"uninstalling\": run `helm rollback` afterwards",
                printable(record.label())
            )),
        }
    }
}
