//! Compares the objects with what they need from the rest of the cluster, which may have changed since.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use api::mvccpb::KeyValue;
use server_base::kubernetes::Deletion;

use super::super::rerun::quote;
use super::needs::is_replaceable;
use super::object::{ENCRYPTED, Object, encryption_key, items, text};
use super::plan::{Action, Item};
use super::registry::Registry;
use super::volumes::CLAIMS;
use super::{Objects, States, order, rejected};
use crate::cli::Exit;

pub(super) const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";

/// Leaves out the custom resources that the API server could not read. One of them would make all lists of its
/// resource fail.
pub(super) fn versions(all: &mut [Item], current: &Registry<'_>) -> Result<(), Exit> {
    let by_resource = all.chunk_by_mut(|one, next| one.object.resource == next.object.resource);
    for same in by_resource.filter(|same| same[0].object.is_custom()) {
        let path = format!("{DEFINITIONS}/{}", same[0].object.resource);
        let Some(definition) = current.get(&path)? else { continue };
        let definition = definition.fields();
        let versions = items(&definition["spec"]["versions"]);
        for item in same.iter_mut().filter(|_| !versions.is_empty()) {
            if let Some((_, version)) = text(&item.object.fields()["apiVersion"]).split_once('/')
                && !versions.iter().any(|known| known["name"] == version)
            {
                let reason = format!("its CustomResourceDefinition no longer has version {version}");
                item.leave_out(Action::Lost, reason);
            }
        }
    }
    Ok(())
}

/// Leaves out the objects whose Namespace, Node or definition is deleted, and does not come back with them.
pub(super) fn containers(all: &mut [Item], states: States<'_>) -> Result<(), Exit> {
    let States { objects, earlier, current } = states;
    let planned = all.iter().filter(|item| item.is_restored() && item.object.namespace.is_empty());
    let mut is_gone: HashMap<Vec<u8>, bool> =
        planned.map(|item| (item.object.kv.key.to_vec(), false)).collect();
    for item in all {
        let pod = if item.object.resource == "pods" { item.object.fields() } else { serde_json::Value::Null };
        for (kind, path, name) in [
            ("namespace", "namespaces", item.object.namespace.clone()),
            ("node", "minions", text(&pod["spec"]["nodeName"]).to_owned()),
            ("CustomResourceDefinition", DEFINITIONS, item.object.resource.clone()),
        ] {
            let key = format!("{}{path}/{name}", objects.root).into_bytes();
            let removal = || objects.nearby.removal(&key);
            if !is_gone.contains_key(&key) {
                let is_absent = current.get_key(&key)?.is_none_or(|now| now.is_terminating());
                let was_deleted = is_absent && (removal().is_some() || earlier.get_key(&key)?.is_some());
                is_gone.insert(key.clone(), was_deleted);
            }
            if is_gone[&key] && item.is_restored() {
                item.leave_out(Action::Lost, format!("its {kind} {name} was deleted"));
                item.waits_for = removal().and_then(|removal| removal.deletion);
            }
        }
    }
    Ok(())
}

/// Fails if another undo must come first. An undo waits only for one of a higher rank, so there is no cycle.
pub(super) fn order_of_undos(all: &[Item], objects: &Objects) -> Result<(), Exit> {
    let rank = |one: &Deletion| {
        let mut keys = one.objects.iter().filter_map(|object| objects.parse_key(&object.key));
        (one.namespace.is_some(), keys.any(|key| key.path == "minions"), one.id.revision)
    };
    let find = |id| objects.nearby.found.deletions.iter().find(|one| one.id == id && !one.is_partial);
    let Some(own) = objects.id().and_then(find) else { return Ok(()) };
    let waiting: HashMap<_, _> = all.iter().filter_map(|item| Some((item.waits_for?, item))).collect();
    let mut first: BTreeMap<_, _> =
        waiting.into_iter().filter_map(|(id, item)| Some((rank(find(id)?), (id, item)))).collect();
    first.retain(|other, _| *other > rank(own));
    let Some((_, Item { object, reason, .. })) = first.values().next_back() else { return Ok(()) };
    let mut exit = rejected(format_args!("{} cannot come back yet: {reason}", object.label()));
    exit.text += "Leave such objects out with --exclude, or make and apply these plans in this order:\n";
    for id in first.values().rev().map(|(id, _)| *id).chain([own.id]) {
        exit.text += &format!("  {} {id}\n", objects.other_undo);
    }
    Err(exit)
}

/// Fails if an object would use another claim than before, or have its controller create an empty one.
pub(super) fn claims(all: &[Item]) -> Result<(), Exit> {
    for claim in all.iter().filter(|item| item.action == Action::Lost && item.object.resource == CLAIMS) {
        let mut users = all.iter().filter(|item| item.is_written() && !item.is_storage());
        if let Some(user) = users.find(|item| item.needs.iter().any(|(key, _)| *key == claim.object.kv.key)) {
            let (user, label, reason) = (user.object.label(), claim.object.label(), &claim.reason);
            return Err(rejected(format_args!(
                "{user} would run without the data of {label}: {reason}. To accept that, add --exclude {label}"
            )));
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

/// Says what the undo cannot vouch for. Each sentence makes the exit code 7, and has text from users.
pub(super) fn unchecked(
    all: &[Item],
    objects: &Objects,
    current: &Registry<'_>,
) -> Result<BTreeSet<String>, Exit> {
    let mut found = BTreeSet::new();
    if objects.nearby.has_gap {
        found.insert("the history around the deletion is incomplete, so more may be deleted".to_owned());
    }
    let listed = all.iter().filter(|item| item.is_restored() || item.action == Action::Lost);
    let mut seen: HashSet<_> = listed.map(|item| &item.object.kv.key).collect();
    let omitted: HashSet<_> = all.iter().map(|item| &item.object.kv.key).collect();
    // An earlier run has written it, and could not check it either.
    let has_changed = |item: &Item| item.action == Action::Obsolete && item.object.metadata.is_none();
    for item in all.iter().filter(|one| (one.is_restored() || has_changed(one)) && one.object.kv.lease == 0) {
        found.extend(unreadable(item, objects));
        for (key, is_required) in &item.needs {
            if (*is_required || omitted.contains(key))
                && seen.insert(key)
                && current.get_key(key)?.is_none_or(|now| now.is_terminating())
                && let Some(key) = objects.parse_key(key)
                // Kubernetes creates these in each namespace.
                && !matches!((key.path, key.name), ("serviceaccounts", "default") | ("configmaps", "kube-root-ca.crt"))
            {
                let (user, resource) = (item.object.label(), key.resource());
                found.insert(format!("{user} refers to {resource}/{}, which is missing", key.name));
            }
        }
    }
    found.extend(left_to_operators(all, objects));
    Ok(found)
}

/// The objects that stay deleted, although a restored custom resource owns them or may own them.
fn left_to_operators(all: &[Item], objects: &Objects) -> Vec<String> {
    let custom =
        all.iter().filter(|item| item.is_restored() && item.object.is_custom()).map(|item| &item.object);
    let by_uid: HashMap<_, _> = custom.clone().filter_map(|one| Some((one.uid()?, one))).collect();
    let by_namespace: HashMap<_, _> = custom.rev().map(|one| (one.namespace.as_str(), one)).collect();
    let sentence = |one: &Object| {
        let is_unknown = one.metadata.is_none() && objects.parse_key(&one.kv.key)?.helm_release().is_none();
        let owner = match is_unknown {
            true => by_namespace.get(one.namespace.as_str()).or(by_namespace.get(""))?,
            false => one.owners().iter().find_map(|owner| by_uid.get(owner.uid.as_str()))?,
        };
        let (label, owner, owns) = (one.label(), owner.label(), if is_unknown { "may own" } else { "owns" });
        Some(format!("{label} is left out, but {owner} {owns} it. Stop its operator until both are back"))
    };
    let left_out = all.iter().filter(|item| item.action == Action::LeftOut).map(|item| &item.object);
    left_out.filter(|one| !is_replaceable(one)).filter_map(sentence).collect()
}

pub(super) fn unreadable(item: &Item, objects: &Objects) -> Option<String> {
    let Object { resource, metadata, kv: KeyValue { key, value, version, mod_revision, .. }, .. } =
        &item.object;
    // The fields of an unknown kind in protobuf have only numbers.
    if metadata.is_some() && item.object.fields()["#2"].is_null() {
        return None;
    }
    // These two refer to nothing but their owners. If one is missing, the undo sees that they are deleted again.
    if !(value.starts_with(ENCRYPTED) && matches!(&resource[..], "configmaps" | "secrets")) {
        return Some(format!("{resource}: encrypted or not decodable, so what they refer to is unknown"));
    }
    // Only an update adds a deletionTimestamp.
    let is_active = *version == 1
        || item.is_before_deletion
        || (item.is_in_deleted_namespace && *mod_revision <= objects.nearby.after)
        || objects.parse_key(key)?.helm_release().is_some();
    let (label, key, before) = (item.object.label(), quote(key), mod_revision - 1);
    (!is_active).then(|| {
        format!(
            "{label}: it is encrypted, and its last update may have begun its deletion. If it comes back terminating \
             or is deleted again, take that update back with `undo {key} --exact --to-revision {before}`. If it \
             is still terminating then, go further back: `changes {key} --exact --since 0` lists its updates"
        )
    })
}
