//! Gives each object a stage, and leaves out the objects whose owners do not come back.
//!
//! Stage numbers are sparse. Only those that occur cost a pause.

use std::collections::HashMap;

use super::checks::DEFINITIONS;
use super::object::{Object, Owner, text};
use super::plan::{Action, Item};
use super::registry::{Registry, Resource};
use crate::cli::Exit;

/// Outside a deleted namespace: the stages that follow all owners, and the end of all stages.
const AFTER_OWNERS: u64 = 1 << 19;
const OUTSIDE_END: u64 = 1 << 20;
/// The longest chain of references that is put in order. The limit ends a cycle.
const MAX_CHAIN: usize = 8;
/// Longer than any chain of owners.
const STEP: u64 = 1 << 24;
// The owners of an encrypted object are unknown, so it follows the resources that usually own its resource.
const ENCRYPTED_WORKLOADS: u64 = 1 << 48;
const PODS: u64 = ENCRYPTED_WORKLOADS + 2 * STEP;
const AFTER_PODS: u64 = PODS + STEP;
/// Only the Namespace has this stage. The objects that it owns have later ones.
pub(super) const NAMESPACE: u64 = AFTER_PODS + 2 * STEP;

/// With `has_namespace`, the first item is the deleted Namespace.
pub(super) fn assign_stages(
    items: &mut [Item],
    has_namespace: bool,
    current: &Registry<'_>,
) -> Result<(), Exit> {
    assign_earliest_stages(items);
    if has_namespace {
        items[0].stage = NAMESPACE;
    }
    let owners = find_owners(items, current)?;
    let mut dependents = vec![Vec::new(); items.len()];
    for (at, owners) in owners.iter().enumerate() {
        owners.planned.iter().for_each(|&owner| dependents[owner].push(at));
    }
    // The objects in a cycle of owners never become ready, and keep their earliest stages.
    let mut waiting: Vec<usize> = owners.iter().map(|owners| owners.planned.len()).collect();
    let mut ready: Vec<usize> = (0..items.len()).filter(|&at| waiting[at] == 0).collect();
    let mut owners_first = Vec::new();
    while let Some(at) = ready.pop() {
        owners_first.push(at);
        let planned = owners[at].planned.iter().map(|&owner| &items[owner]);
        let after = planned.clone().filter(|owner| owner.is_restored()).map(|owner| owner.stage + 1).max();
        if let Some(stage) = after {
            items[at].stage = items[at].stage.max(stage);
        } else if !owners[at].has_other {
            let left_out =
                planned.map(|owner| (owner.action, format!("{} is left out", owner.object.label())));
            let deleted =
                |owner: &Owner| (Action::Lost, format!("{} {} was deleted", owner.kind, owner.name));
            if let Some((action, why)) =
                left_out.max().or_else(|| items[at].object.owners().first().map(deleted))
            {
                items[at].leave_out(action, format!("its owner {why}"));
            }
        }
        for &dependent in &dependents[at] {
            waiting[dependent] -= 1;
            if waiting[dependent] == 0 {
                ready.push(dependent);
            }
        }
    }
    for item in items.iter_mut().filter(|item| item.stage < NAMESPACE) {
        item.stage =
            if item.is_in_deleted_namespace { item.stage + OUTSIDE_END } else { stage_outside(&item.object) };
    }
    for _ in 0..MAX_CHAIN {
        put_needed_first(items);
        put_dependents_first(items, &owners, &owners_first);
    }
    Ok(())
}

/// Only outside a deleted namespace. In one, no controller can create an object before all are back.
fn put_needed_first(items: &mut [Item]) {
    let is_ordered = |item: &Item| item.is_written() && item.stage < AFTER_OWNERS;
    let ordered = items.iter().filter(|item| is_ordered(item));
    let stages: HashMap<_, _> = ordered.map(|item| (item.object.kv.key.clone(), item.stage)).collect();
    for item in items.iter_mut().filter(|item| is_ordered(item)) {
        // These name the claim, the tokens or the webhook that depend on them.
        if !matches!(&item.object.path[..], "persistentvolumes" | "serviceaccounts" | DEFINITIONS) {
            let needed = item.needs.iter().filter_map(|(key, _)| stages.get(key));
            item.stage = needed.fold(item.stage, |stage, needed| stage.max(needed + 1));
        }
    }
}

/// Reverses the order outside a deleted namespace.
fn put_dependents_first(items: &mut [Item], owners: &[Owners], owners_first: &[usize]) {
    for &at in owners_first.iter().rev() {
        for &owner in &owners[at].planned {
            if items[at].stage >= AFTER_OWNERS || !items[at].is_restored() || !items[owner].is_restored() {
                continue;
            }
            // The controller would delete a slice that does not name its Service as the owner.
            if items[at].object.resource == "endpointslices" && items[at].is_written() {
                items[at].leave_out(Action::Recreated, "Kubernetes creates another one for its Service");
                continue;
            }
            items[at].is_written_without_owners = !items[at].object.owners().is_empty();
            if items[owner].object.path != DEFINITIONS {
                items[owner].stage = items[owner].stage.max(items[at].stage + 1);
            }
        }
    }
}

fn stage_outside(object: &Object) -> u64 {
    match (object.path.as_str(), &object.metadata) {
        (DEFINITIONS | "persistentvolumes" | "minions", _) => 0,
        ("secrets", _) => 2,
        ("pods", Some(_)) => 3,
        // The API server deletes the address of a missing Service.
        ("ipaddresses", _) => AFTER_OWNERS + 8,
        // Requests fail while the server behind one of these is missing.
        (
            "validatingwebhookconfigurations"
            | "mutatingwebhookconfigurations"
            | "apiregistration.k8s.io/apiservices",
            _,
        ) => AFTER_OWNERS + 8,
        // Their owner references cannot be removed.
        ("pods" | "replicasets" | "controllerrevisions" | "jobs" | "endpointslices", None) => {
            AFTER_OWNERS + (earliest_stage(object) - ENCRYPTED_WORKLOADS) / STEP
        }
        _ => 1,
    }
}

fn assign_earliest_stages(items: &mut [Item]) {
    // An owner is usually older than its dependents. So encrypted custom resources go by their oldest objects.
    items.iter_mut().for_each(|item| item.stage = earliest_stage(&item.object));
    let is_custom = |item: &&mut Item| item.object.metadata.is_none() && item.object.resource.contains('.');
    let mut custom: Vec<&mut Item> = items.iter_mut().filter(is_custom).collect();
    custom.sort_by_key(|item| item.object.kv.create_revision);
    let mut stages = HashMap::new();
    for item in custom {
        let next = (stages.len() as u64 + 1) * STEP;
        item.stage = *stages.entry(item.object.resource.clone()).or_insert(next);
    }
}

fn earliest_stage(object: &Object) -> u64 {
    match (object.resource.as_str(), &object.metadata) {
        // A pod should find its volumes, Secrets and network policies.
        ("pods", _) => PODS,
        // The controller deletes the slices that a Service's pods do not need.
        ("endpointslices", None) => AFTER_PODS + STEP,
        ("endpointslices" | "endpoints", _) => AFTER_PODS,
        // The token controller deletes the Secret of a missing ServiceAccount.
        ("secrets", Some(_)) => 1,
        (_, Some(_)) => 0,
        ("serviceaccounts" | "deployments" | "statefulsets" | "daemonsets" | "cronjobs", None) => {
            ENCRYPTED_WORKLOADS
        }
        (
            "replicasets"
            | "replicationcontrollers"
            | "controllerrevisions"
            | "jobs"
            | "services"
            | "networkpolicies",
            None,
        ) => ENCRYPTED_WORKLOADS + STEP,
        (_, None) => AFTER_PODS,
    }
}

/// The owners of one object.
#[derive(Default)]
struct Owners {
    /// Indexes of items.
    planned: Vec<usize>,
    /// An owner outside of the plan exists, or may exist.
    has_other: bool,
}

fn find_owners(items: &[Item], current: &Registry<'_>) -> Result<Vec<Owners>, Exit> {
    let mut by_name: HashMap<&str, Vec<usize>> = HashMap::new();
    for (at, item) in items.iter().enumerate() {
        by_name.entry(&item.object.name).or_default().push(at);
    }
    let find = |name: &str, is_meant: &dyn Fn(&Object) -> bool| {
        by_name.get(name)?.iter().copied().find(|&at| is_meant(&items[at].object))
    };
    let (resources, mut others, mut all) = (current.resources()?, HashMap::new(), Vec::new());
    for item @ Item { object, .. } in items {
        let mut owners = Owners::default();
        for owner in object.owners() {
            if let Some(at) = find(&owner.name, &|object| owner.refers_to(object)) {
                owners.planned.push(at);
                continue;
            }
            let exists = match others.get(&owner.uid) {
                Some(exists) => *exists,
                None => may_exist(owner, item, &resources, current)?,
            };
            others.insert(&owner.uid, exists);
            owners.has_other |= exists;
        }
        // These belong to a Service without an owner reference.
        let service = |namespace: &str, name: &str| {
            find(name, &|other| other.resource == "services" && other.namespace == namespace)
        };
        owners.planned.extend(match object.resource.as_str() {
            "ipaddresses" => {
                let parent = &object.fields()["spec"]["parentRef"];
                service(text(&parent["namespace"]), text(&parent["name"]))
            }
            "endpoints" => service(&object.namespace, &object.name),
            _ => None,
        });
        all.push(owners);
    }
    Ok(all)
}

/// Whether the garbage collector may keep the dependents of an owner that is not in the plan.
fn may_exist(
    owner: &Owner,
    dependent: &Item,
    resources: &[Resource],
    current: &Registry<'_>,
) -> Result<bool, Exit> {
    let (group, version) = owner.group_and_version();
    for Resource { path, is_namespaced } in resources {
        let namespace =
            if *is_namespaced { format!("{}/", dependent.object.namespace) } else { String::new() };
        if !(*is_namespaced && dependent.is_in_deleted_namespace)
            && path.split_once('/').is_none_or(|(other, _)| other == group || other == "services")
            && let Some(object) = current.get(&format!("{path}/{namespace}{}", owner.name))?
            && owner.refers_to(&object)
        {
            return Ok(!object.is_terminating());
        }
    }
    // An aggregated API stores its objects elsewhere, and the collector ignores an owner whose API is gone. The API
    // server puts this label on the APIs that it serves itself.
    let api = current.get(&format!("apiregistration.k8s.io/apiservices/{version}.{group}"))?;
    Ok(api.is_none_or(|api| {
        api.fields()["metadata"]["labels"]["kube-aggregator.kubernetes.io/automanaged"].is_null()
    }))
}
