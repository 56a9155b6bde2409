//! Compares a namespace's objects with what they need from the rest of the cluster, which may have changed since.

use std::collections::{BTreeSet, HashMap};

use serde_json::Value;

use super::object::{Object, encryption_key, items, text};
use super::plan::{Action, Item};
use super::registry::{Registry, Resource};
use super::{Namespace, order, rejected};
use crate::cli::exit::Exit;

const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";

/// Leaves out the custom resources that the API server could not read. One of them would make all lists of its
/// resource fail.
pub(super) fn definitions(
    all: &mut [Item],
    earlier: &Registry<'_>,
    current: &Registry<'_>,
) -> Result<(), Exit> {
    let by_resource = all.chunk_by_mut(|one, next| one.object.resource == next.object.resource);
    for same in by_resource.filter(|same| same[0].object.resource.contains('.')) {
        let path = format!("{DEFINITIONS}/{}", same[0].object.resource);
        let Some(definition) = current.get(&path)?.filter(|definition| !definition.is_terminating()) else {
            if earlier.get(&path)?.is_some() {
                let reason = "its CustomResourceDefinition was deleted: create that before the undo";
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
    for pod in restored(all, "pods").filter(|_| !names.is_empty()) {
        let fields = pod.object.fields();
        let node = text(&fields["spec"]["nodeName"]);
        if names.contains(node.as_bytes()) {
            pod.leave_out(Action::Lost, format!("its node {node} was deleted"));
        }
    }
    Ok(())
}

/// Leaves out the Services whose cluster IP or node port another Service has now.
pub(super) fn addresses(all: &mut [Item], current: &Registry<'_>) -> Result<(), Exit> {
    if restored(all, "services").next().is_none() {
        return Ok(());
    }
    let full_name = |service: &Object| format!("{}/{}", service.namespace, service.name);
    let mut holders = HashMap::new();
    current.for_each("ipaddresses", |address| {
        holders.extend(parent(&address).map(|service| (format!("address {}", address.name), service)));
    })?;
    current.for_each("services/specs", |service| {
        holders.extend(allocations(&service).into_iter().map(|one| (one, full_name(&service))));
    })?;
    // An IPAddress also tells the address of an encrypted Service.
    let mut by_service: HashMap<String, Vec<String>> = HashMap::new();
    for Item { object, .. } in restored(all, "ipaddresses") {
        by_service
            .entry(parent(object).unwrap_or_default())
            .or_default()
            .push(format!("address {}", object.name));
    }
    for service in restored(all, "services") {
        let own = full_name(&service.object);
        for needed in allocations(&service.object).iter().chain(by_service.get(&own).into_iter().flatten()) {
            if let Some(holder) = holders.get(needed).filter(|holder| **holder != own) {
                service.leave_out(Action::Lost, format!("its {needed} belongs to Service {holder} now"));
            }
        }
    }
    Ok(())
}

pub(super) fn node_ports(service: &Value) -> Vec<u64> {
    let ports = items(&service["spec"]["ports"]).iter().map(|port| &port["nodePort"]);
    ports
        .chain([&service["spec"]["healthCheckNodePort"]])
        .filter_map(Value::as_u64)
        .filter(|port| *port != 0)
        .collect()
}

/// Adds the volumes that their claims will not get back. No volume is ever written: Kubernetes binds a retained one
/// again by the claim's UID. The claim is restored in any case, so that its pods do not start on a new, empty volume.
pub(super) fn volumes(
    all: &mut Vec<Item>,
    earlier: &Registry<'_>,
    current: &Registry<'_>,
) -> Result<(), Exit> {
    let mut lost = Vec::new();
    for Item { object: claim, .. } in restored(all, "persistentvolumeclaims") {
        let path = format!("persistentvolumes/{}", text(&claim.fields()["spec"]["volumeName"]));
        let Some(volume) = earlier.get(&path)? else { continue };
        let now = current.get(&path)?.filter(|now| now.uid() == volume.uid());
        let fields = now.as_ref().map(Object::fields).unwrap_or_default();
        let (holder, policy) =
            (&fields["spec"]["claimRef"], text(&fields["spec"]["persistentVolumeReclaimPolicy"]));
        let fate = match (now, policy, text(&fields["status"]["phase"])) {
            (None, ..) => "was reclaimed".to_owned(),
            _ if !text(&holder["uid"]).is_empty() && holder["uid"].as_str() != claim.uid() => {
                format!("belongs to claim {}/{} now", text(&holder["namespace"]), text(&holder["name"]))
            }
            (Some(now), ..) if now.is_terminating() => "is being deleted".to_owned(),
            (_, "Recycle", "Available") => "was erased".to_owned(),
            (_, "Delete" | "Recycle", "Released" | "Failed") => {
                "is being reclaimed: set its reclaim policy to Retain, and check its data".to_owned()
            }
            _ => continue,
        };
        let reason = format!("the volume of claim {} {fate}", claim.name);
        lost.push(Item { action: Action::Lost, reason, ..Item::new(volume) });
    }
    all.extend(lost);
    Ok(())
}

/// Fails if the Namespace, which is the first item, cannot be written, or must be written before a controller's pods.
pub(super) fn ownership(namespace: &Namespace, all: &[Item]) -> Result<(), Exit> {
    if !all[0].is_restored() {
        return Err(rejected(format_args!(
            "namespace {} cannot be restored: {}",
            namespace.name, all[0].reason
        )));
    }
    let is_late_pod = |item: &&Item| {
        item.is_restored()
            && item.object.resource == "pods"
            && item.stage > order::NAMESPACE
            && item.object.owners().iter().any(|owner| !owner.refers_to(&all[0].object))
    };
    match all.iter().find(is_late_pod).filter(|_| !namespace.are_controllers_stopped) {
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
pub(super) fn encryption_keys(
    same: &[Item],
    resource: &Resource,
    since: i64,
    current: &Registry<'_>,
) -> Result<(), Exit> {
    let values = same.iter().filter(|item| item.is_restored()).map(|item| &item.object.kv.value);
    let mut unused: BTreeSet<String> = values.map(|value| encryption_key(value)).collect();
    let mut was_written = false;
    current.scan(&resource.path, |kv| {
        unused.remove(&encryption_key(&kv.value));
        was_written |= kv.mod_revision > since;
        !unused.is_empty()
    })?;
    match unused.first().filter(|_| was_written) {
        Some(key) => Err(rejected(format_args!(
            "the namespace has {0} that are stored with the encryption provider {key}, which no other {0} use now. If \
             the API server cannot decrypt one, it cannot list any {0}. Make sure that its EncryptionConfiguration has \
             this provider and add --trust-encryption-keys, or add --exclude {0}",
            same[0].object.resource
        ))),
        None => Ok(()),
    }
}

fn restored<'a>(all: &'a mut [Item], resource: &'a str) -> impl Iterator<Item = &'a mut Item> {
    all.iter_mut().filter(move |item| item.is_restored() && item.object.resource == resource)
}

/// Such as `address 10.96.0.7` and `node port 30080`.
fn allocations(service: &Object) -> Vec<String> {
    let fields = service.fields();
    let addresses =
        items(&fields["spec"]["clusterIPs"]).iter().chain([&fields["spec"]["clusterIP"]]).map(text);
    let addresses = addresses.filter(|ip| !matches!(*ip, "" | "None")).map(|ip| format!("address {ip}"));
    addresses.chain(node_ports(&fields).iter().map(|port| format!("node port {port}"))).collect()
}

/// The Service of an IPAddress, as `namespace/name`.
fn parent(address: &Object) -> Option<String> {
    let parent = &address.fields()["spec"]["parentRef"];
    Some(format!("{}/{}", text(&parent["namespace"]), parent["name"].as_str()?))
}
