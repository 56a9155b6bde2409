//! Says what the undo cannot vouch for. Each sentence makes the exit code 7.

use std::collections::{BTreeSet, HashMap, HashSet};

use api::mvccpb::KeyValue;

use super::super::rerun::quote;
use super::Objects;
use super::needs::is_replaceable;
use super::object::{ENCRYPTED, Object};
use super::plan::{Action, Item};
use super::registry::Registry;
use crate::cli::Exit;

/// The sentences have text from users.
pub(super) fn find(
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
