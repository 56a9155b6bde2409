//! Gives each object a stage after those of its owners, and leaves out the objects whose owners do not come back.
//!
//! Stage numbers are sparse. Only those that occur cost a pause.

use std::collections::HashMap;

use super::object::{Object, Owner, text};
use super::plan::{Action, Item};
use super::registry::{Registry, Resource};
use crate::cli::exit::Exit;

/// Longer than any chain of owners.
const STEP: u64 = 1 << 24;
// The owners of an encrypted object are unknown, so it follows the resources that usually own its resource.
const ENCRYPTED_WORKLOADS: u64 = 1 << 48;
const PODS: u64 = ENCRYPTED_WORKLOADS + 2 * STEP;
const AFTER_PODS: u64 = PODS + STEP;
/// Only the Namespace has this stage. The objects that it owns have later ones.
pub(super) const NAMESPACE: u64 = AFTER_PODS + 2 * STEP;

/// The Namespace is the first item.
pub(super) fn assign_stages(items: &mut [Item], current: &Registry<'_>) -> Result<(), Exit> {
    assign_earliest_stages(items);
    let owners = find_owners(items, current)?;
    let mut dependents = vec![Vec::new(); items.len()];
    for (at, owners) in owners.iter().enumerate() {
        owners.planned.iter().for_each(|&owner| dependents[owner].push(at));
    }
    // The objects in a cycle of owners never become ready, and keep their earliest stages.
    let mut waiting: Vec<usize> = owners.iter().map(|owners| owners.planned.len()).collect();
    let mut ready: Vec<usize> = (0..items.len()).filter(|&at| waiting[at] == 0).collect();
    while let Some(at) = ready.pop() {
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
    Ok(())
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
    items[0].stage = NAMESPACE;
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
    for Item { object, .. } in items {
        let mut owners = Owners::default();
        for owner in object.owners() {
            if let Some(at) = find(&owner.name, &|object| owner.refers_to(object)) {
                owners.planned.push(at);
                continue;
            }
            let exists = match others.get(&owner.uid) {
                Some(exists) => *exists,
                None => may_exist(owner, &resources, current)?,
            };
            others.insert(&owner.uid, exists);
            owners.has_other |= exists;
        }
        // These belong to a Service without an owner reference.
        let service = |name: &str| find(name, &|object| object.resource == "services");
        owners.planned.extend(match object.resource.as_str() {
            "ipaddresses" => service(text(&object.fields()["spec"]["parentRef"]["name"])),
            "endpoints" => service(&object.name),
            _ => None,
        });
        all.push(owners);
    }
    Ok(all)
}

/// Whether the garbage collector may keep the dependents of an owner that was not in the namespace.
fn may_exist(owner: &Owner, resources: &[Resource], current: &Registry<'_>) -> Result<bool, Exit> {
    let (group, version) = owner.group_and_version();
    for Resource { path, is_namespaced } in resources {
        if !is_namespaced
            && path.split_once('/').is_none_or(|(other, _)| other == group)
            && let Some(object) = current.get(&format!("{path}/{}", owner.name))?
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
