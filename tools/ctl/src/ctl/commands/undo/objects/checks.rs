//! Compares the objects with what they need from the rest of the cluster, which may have changed since.

use std::collections::BTreeSet;

use super::object::{encryption_key, items, text};
use super::plan::{Action, Item};
use super::registry::Registry;
use super::{Objects, order, rejected};
use crate::cli::exit::Exit;

pub(super) const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";

/// Leaves out the custom resources that the API server could not read. One of them would make all lists of its
/// resource fail.
pub(super) fn definitions(
    all: &mut [Item],
    earlier: &Registry<'_>,
    current: &Registry<'_>,
) -> Result<(), Exit> {
    let planned = all.iter().filter(|item| item.is_written() && item.object.path == DEFINITIONS);
    let planned: BTreeSet<String> = planned.map(|item| item.object.name.clone()).collect();
    let by_resource = all.chunk_by_mut(|one, next| one.object.resource == next.object.resource);
    let by_resource = by_resource.filter(|same| !planned.contains(&same[0].object.resource));
    for same in by_resource.filter(|same| same[0].object.resource.contains('.')) {
        let path = format!("{DEFINITIONS}/{}", same[0].object.resource);
        let Some(definition) = current.get(&path)?.filter(|definition| !definition.is_terminating()) else {
            if earlier.get(&path)?.is_some() {
                let reason = "its CustomResourceDefinition was deleted: undo that first";
                same.iter_mut().for_each(|item| item.leave_out(Action::Lost, reason));
            }
            continue;
        };
        let definition = definition.fields();
        let versions = items(&definition["spec"]["versions"]);
        for item in same.iter_mut().filter(|_| !versions.is_empty()) {
            if let Some((_, version)) = text(&item.object.fields()["apiVersion"]).split_once('/')
                && !versions.iter().any(|known| known["name"] == version)
            {
                item.leave_out(
                    Action::Lost,
                    format!("its CustomResourceDefinition no longer has version {version}"),
                );
            }
        }
    }
    Ok(())
}

/// Leaves out the pods of deleted nodes, which Kubernetes would delete.
pub(super) fn nodes(all: &mut [Item], earlier: &Registry<'_>, current: &Registry<'_>) -> Result<(), Exit> {
    let deleted = &earlier.keys("minions")? - &current.keys("minions")?;
    let names: BTreeSet<&[u8]> =
        deleted.iter().filter_map(|key| key.rsplit(|byte| *byte == b'/').next()).collect();
    for pod in all.iter_mut().filter(|item| item.object.resource == "pods" && !names.is_empty()) {
        let fields = pod.object.fields();
        let node = text(&fields["spec"]["nodeName"]);
        if names.contains(node.as_bytes()) {
            pod.leave_out(Action::Lost, format!("its node {node} was deleted"));
        }
    }
    Ok(())
}

/// Leaves out the objects of a deleted namespace that this undo does not restore.
pub(super) fn namespaces(
    all: &mut [Item],
    earlier: &Registry<'_>,
    current: &Registry<'_>,
) -> Result<(), Exit> {
    let others = all.iter().filter(|item| !item.is_in_deleted_namespace && !item.object.namespace.is_empty());
    let names: BTreeSet<String> = others.map(|item| item.object.namespace.clone()).collect();
    for name in names {
        let path = format!("namespaces/{name}");
        if current.get(&path)?.is_none_or(|now| now.is_terminating()) && earlier.get(&path)?.is_some() {
            for item in all.iter_mut().filter(|item| item.object.namespace == name) {
                item.leave_out(Action::Lost, "its namespace was deleted: undo that first");
            }
        }
    }
    Ok(())
}

/// Fails if the Namespace, which is the first item, cannot be written, or must be written before a controller's pods.
pub(super) fn ownership(objects: &Objects, all: &[Item]) -> Result<(), Exit> {
    let Some(name) = &objects.namespace else { return Ok(()) };
    if !all[0].is_restored() {
        return Err(rejected(format_args!("namespace {name} cannot be restored: {}", all[0].reason)));
    }
    let is_late_pod = |item: &&Item| {
        item.is_restored()
            && item.object.resource == "pods"
            && item.stage > order::NAMESPACE
            && item.object.owners().iter().any(|owner| !owner.refers_to(&all[0].object))
    };
    match all.iter().find(is_late_pod).filter(|_| !objects.are_controllers_stopped) {
        Some(pod) => Err(rejected(format_args!(
            "the Namespace object owns the controller of {}, which would therefore create other pods before this one is \
             back. Add --exclude pods to get new pods, or stop every kube-controller-manager and add \
             --controllers-stopped",
            pod.object.label()
        ))),
        None => Ok(()),
    }
}

/// Fails if the encryption key of one of a resource's objects seems to be retired: the API server has written the
/// resource since revision `since`, and no object has that key any more.
pub(super) fn encryption_keys(same: &[Item], since: i64, current: &Registry<'_>) -> Result<(), Exit> {
    let values = same.iter().filter(|item| item.is_restored()).map(|item| &item.object.kv.value);
    let mut unused: BTreeSet<String> = values.map(|value| encryption_key(value)).collect();
    let mut was_written = false;
    current.scan(&same[0].object.path, |kv| {
        unused.remove(&encryption_key(&kv.value));
        was_written |= kv.mod_revision > since;
        !unused.is_empty()
    })?;
    match unused.first().filter(|_| was_written) {
        Some(key) => Err(rejected(format_args!(
            "the undo has {0} that are stored with the encryption provider {key}, which no other {0} use now. If \
             the API server cannot decrypt one, it cannot list any {0}. Make sure that its EncryptionConfiguration has \
             this provider and add --trust-encryption-keys, or add --exclude {0}",
            same[0].object.resource
        ))),
        None => Ok(()),
    }
}
