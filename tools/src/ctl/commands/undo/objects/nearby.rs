//! Lists the objects that were deleted from a minute before the deletion until now, and that the undo does not restore.

use std::collections::HashSet;

use server_base::kubernetes::{Deletion, DeletionId, Found, Removal};

use super::super::search::Search;
use super::super::source::{Origin, Source};
use super::Objects;
use super::allocations::is_finished;
use super::plan::{Action, Item, Plan};
use super::registry::Registry;
use crate::cli::Exit;

/// The paths of the resources that own pods.
const OWNERS: [&str; 5] = ["controllers", "daemonsets", "jobs", "replicasets", "statefulsets"];
/// How far before a deletion to look.
const EARLIER_MS: i64 = 60_000;

/// What else was deleted.
#[derive(Default)]
pub(in super::super) struct Nearby {
    /// It may begin long before `after`.
    pub(super) found: Found,
    /// The undo accounts for the deletions after this revision.
    pub(super) after: i64,
    pub(in super::super) has_gap: bool,
}

impl Nearby {
    pub(in super::super) fn read(search: &mut Search<'_, '_>, source: &Source) -> Result<Nearby, Exit> {
        let flags = &search.invocation.flags;
        // The source's revisions are not those of this history.
        if flags.bool("allow-other-cluster") {
            return Ok(Nearby { after: source.revision, ..Nearby::default() });
        }
        let until = search.keys.header()?.revision;
        let after = search.earlier_by(until.min(source.revision + 1), EARLIER_MS)?;
        // Another deletion may follow a state that the user has chosen, and must not end the period.
        let is_chosen = ["to-revision", "to-time", "snapshot"].iter().any(|name| flags.is_changed(name));
        let listed = search.list(after, until, Some(if is_chosen { i64::MAX } else { source.revision + 1 }));
        let (found, is_complete) = listed.unwrap_or_else(|exit| {
            search.note(&format!("cannot read the other deletions. {}", exit.text.trim_end()));
            (Found::default(), false)
        });
        // The undo of a snapshot promises only the snapshot's state.
        Ok(Nearby { found, after, has_gap: !is_complete && !matches!(source.origin, Origin::Snapshot) })
    }

    /// The deletions in the period that have an ID.
    pub(in super::super) fn deletions(&self) -> impl Iterator<Item = &Deletion> {
        self.found.deletions.iter().filter(|one| one.last_revision > self.after && !one.is_partial)
    }

    /// The last deletion of this key, unless it was written since.
    pub(super) fn removal(&self, key: &[u8]) -> Option<&Removal> {
        self.found.removals.get(*self.found.last_removals.get(key)?)
    }
}

/// Adds the objects that the plan lacks, and the deletions that they belong to.
pub(super) fn list(plan: &mut Plan, objects: &Objects, current: &Registry<'_>) -> Result<(), Exit> {
    let (nearby, own) = (&objects.nearby, objects.id());
    let (mut known, mut others) = (plan.indexes(), HashSet::<DeletionId>::new());
    let stale = &plan.stale;
    let is_listed = |one: &&Removal| one.last_revision > nearby.after || stale.contains(&one.kv.key);
    for removal in nearby.found.removals.iter().rev().filter(is_listed) {
        let Some(object) = current.object(removal.kv.clone()) else { continue };
        if let Some(&at) = known.get(&object.kv.key) {
            // The plan may have a newer object under this key.
            others.extend(removal.deletion.filter(|_| plan.items[at].object.uid() != object.uid()));
            continue;
        }
        let (key, kept) = (&removal.kv.key, &removal.kv.value);
        let is_back = |now: &[u8]| object.is_present_as(now) || (removal.is_summary && now.starts_with(kept));
        if removal.is_written_again && current.get_key(key)?.is_some_and(|now| is_back(&now.kv.value)) {
            continue;
        }
        let reason = match removal.deletion {
            None => "its deletion looks like the routine work of a controller".to_owned(),
            id if id == own && objects.deletion.is_some() => "it is newer than the restored state".to_owned(),
            Some(id) => format!("it belongs to deletion {id}"),
        };
        others.extend(removal.deletion);
        known.insert(object.kv.key.clone(), plan.items.len());
        plan.items.push(Item { action: Action::LeftOut, reason, ..Item::new(object) });
    }
    let is_missing =
        |one: &&Deletion| others.contains(&one.id) || (one.prefix.is_some() && !one.is_recreated);
    plan.other_deletions =
        nearby.deletions().filter(is_missing).filter(|one| Some(one.id) != own).cloned().collect();
    mark_replaced_pods(&mut plan.items);
    Ok(())
}

/// A pod that was deleted before its owner, as by `kubectl delete all`, may have a replacement that comes back.
fn mark_replaced_pods(all: &mut [Item]) {
    let owners = all.iter().filter(|item| item.is_restored() && OWNERS.contains(&item.object.path.as_str()));
    let owners = owners.filter(|item| item.object.fields()["spec"]["replicas"] != 0);
    let owners: HashSet<String> = owners.filter_map(|item| item.object.uid().map(str::to_owned)).collect();
    for Item { object: pod, action, reason, .. } in all.iter_mut().filter(|item| item.object.path == "pods") {
        let is_early = (*action == Action::Obsolete && pod.is_terminating())
            || (*action == Action::LeftOut && !is_finished(&pod.fields()));
        if is_early && pod.owners().iter().any(|owner| owners.contains(&owner.uid)) {
            *action = Action::Recreated;
            *reason = "it was deleted before its owner, which replaces it if needed".to_owned();
        }
    }
}
