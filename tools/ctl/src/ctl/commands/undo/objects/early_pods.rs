//! Lists the pods that were deleted before their owner, as by `kubectl delete all`.
//!
//! They are not restored: the owner may have replaced them already, and those replacements come back with it.

use std::collections::HashSet;

use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use kubernetes::{Deletion, ObjectKey};

use super::super::pages::Pages;
use super::super::search::{Search, compact_revision};
use super::super::source::Source;
use super::allocations::is_finished;
use super::object::Object;
use super::plan::{Action, Item};
use super::registry::Registry;
use crate::cli::backup_flags;
use crate::cli::exit::Exit;
use crate::ctl::commands::backup_log;
use crate::ctl::commands::history::{Events, Prefix, Replayed};
use crate::ctl::range::Extent;

/// The paths of the resources that own pods.
const OWNERS: [&str; 5] = ["controllers", "daemonsets", "jobs", "replicasets", "statefulsets"];
/// How far before a deletion to look: by time, or else by revisions.
const EARLIER_MS: i64 = 60_000;
const EARLIER_REVISIONS: i64 = 2_000;
const REASON: &str = "it was deleted before its owner, which replaces it if needed";

/// The pods that were removed in the deletion's namespaces, shortly before it or during it, and are not part of it.
/// The undo does not need them, so a failure is only a note.
pub(in super::super) fn find_early_pods(
    search: &mut Search<'_, '_>,
    source: &Source,
    deletion: &Deletion,
) -> Vec<KeyValue> {
    let mut found = Vec::new();
    if !read(search, source, deletion, &mut found).unwrap_or(false) {
        search.note(
            "cannot read the minute before the deletion, so pods that were deleted then may not be listed",
        );
    }
    found
}

/// Returns whether the history was complete.
fn read(
    search: &Search<'_, '_>,
    source: &Source,
    deletion: &Deletion,
    found: &mut Vec<KeyValue>,
) -> Result<bool, Exit> {
    let (session, root) = (search.keys.session, search.root);
    let own: HashSet<&[u8]> = deletion.objects.iter().map(|object| &object.key[..]).collect();
    let keys = own.iter().filter_map(|key| ObjectKey::parse(root.as_bytes(), key));
    let namespaces: HashSet<&str> =
        keys.filter(|key| OWNERS.contains(&key.path)).map(|key| key.namespace).collect();
    if namespaces.is_empty() || deletion.prefix.is_some() {
        return Ok(true);
    }
    let pods = Prefix::new(session, format!("{root}pods/").as_bytes(), Extent::Prefix);
    let after = search.earlier_by(deletion.id.revision, EARLIER_MS, EARLIER_REVISIONS)?.max(1);
    let (until, mut removed) = (deletion.last_revision, Vec::new());
    let mut add = |events: &[Event]| {
        let events = events.iter().filter(|event| event.r#type() == EventType::Delete && pods.covers(event));
        let is_meant = |kv: &KeyValue| {
            !own.contains(&kv.key[..])
                && ObjectKey::parse(root.as_bytes(), &kv.key)
                    .is_some_and(|key| namespaces.contains(key.namespace))
        };
        removed.extend(events.filter_map(|event| event.kv.clone()).filter(is_meant));
    };
    let compacted = compact_revision(&pods, after)?.min(until);
    let mut is_complete = compacted <= after;
    if !is_complete && search.invocation.flags.is_changed("backup-url") {
        let archive = backup_flags::open(search.invocation)?;
        let log = backup_log::of_cluster(&archive, &pods)?;
        is_complete =
            log.read(after, compacted, &mut |events, _| add(events)).map_err(Exit::error)?.is_empty();
    }
    let replayed = pods.replay(after.max(compacted), until, Events::Deletions, |events| {
        add(events);
        Ok(())
    })?;
    is_complete &= matches!(replayed, Replayed::Completely);
    for kv in removed {
        let key = Prefix::new(session, &kv.key, Extent::One);
        match Pages::new(&key, source.view.as_ref(), source.revision.min(kv.mod_revision - 1)).next() {
            Ok(previous) => found.extend(previous),
            Err(_) => is_complete = false,
        }
    }
    Ok(is_complete)
}

/// Lists the `removed` pods and those that were terminating, if their owner comes back and wants pods.
pub(super) fn list(all: &mut Vec<Item>, removed: &[KeyValue], earlier: &Registry<'_>) {
    let owners = all.iter().filter(|item| item.is_restored() && OWNERS.contains(&item.object.path.as_str()));
    let owners = owners.filter(|item| item.object.fields()["spec"]["replicas"] != 0);
    let owners: HashSet<String> = owners.filter_map(|item| item.object.uid().map(str::to_owned)).collect();
    let is_replaced = |pod: &Object| {
        pod.resource == "pods"
            && pod.owners().iter().any(|owner| owners.contains(&owner.uid))
            && (pod.is_terminating() || !is_finished(&pod.fields()))
    };
    for item in all.iter_mut().filter(|item| item.object.is_terminating() && item.action == Action::Obsolete)
    {
        if is_replaced(&item.object) {
            item.action = Action::Recreated;
            item.reason = REASON.to_owned();
        }
    }
    let mut known: HashSet<_> = all.iter().map(|item| item.object.kv.key.clone()).collect();
    for pod in removed.iter().filter_map(|kv| earlier.object(kv.clone())) {
        if is_replaced(&pod) && known.insert(pod.kv.key.clone()) {
            all.push(Item { action: Action::Recreated, reason: REASON.to_owned(), ..Item::new(pod) });
        }
    }
}
