//! Finds the state of an encrypted object before its deletion began.
//!
//! A deletion with a finalizer, such as one in the foreground, first updates the object. In an encrypted value only the
//! size shows that, and a user's update can have the same size. So the undo writes the last state first. It takes the
//! earlier state only if controllers keep deleting the last one, as they do with a terminating object.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use api::mvccpb::KeyValue;
use bytes::Bytes;

use super::object::{ENCRYPTED, Object};
use super::plan::{Item, Plan};
use super::{States, checks};
use crate::cli::Exit;

/// What `deletionTimestamp`, `deletionGracePeriodSeconds` and at most one finalizer add to a value, with a cipher's
/// padding. An owner reference adds more.
const PROTOBUF_GROWTH_BYTES: RangeInclusive<usize> = 12..=48;
const JSON_GROWTH_BYTES: RangeInclusive<usize> = 64..=128;
/// The most updates of one deletion: its beginning, and the removals of finalizers.
const MAX_UPDATES: usize = 8;

/// For a new plan: takes the earlier state of each object that an earlier run has written in that state. `found` is
/// what the cluster has now.
pub(super) fn recognize_earlier_states(
    plan: &mut Plan,
    states: States<'_>,
    found: &HashMap<Bytes, KeyValue>,
) {
    for item in plan.items.iter_mut().filter(|item| may_be_terminating(item)) {
        if let Some(now) = found.get(&item.object.kv.key)
            && now.value != item.object.kv.value
            && let Some(before) = before_deletion(&item.object, states)
            && now.value == before.kv.value
        {
            take(item, before);
        }
    }
}

/// Before the last round of writes: takes the earlier state of each object that was deleted again.
pub(super) fn take_earlier_states(plan: &mut Plan, states: States<'_>) -> Result<(), Exit> {
    let found = plan.read(states.current)?;
    for item in plan.items.iter_mut().filter(|item| may_be_terminating(item)) {
        if !found.contains_key(&item.object.kv.key)
            && let Some(before) = before_deletion(&item.object, states)
        {
            if let Some(sentence) = checks::unreadable(item, states.objects) {
                plan.unchecked.remove(&sentence);
            }
            take(item, before);
        }
    }
    Ok(())
}

fn may_be_terminating(item: &Item) -> bool {
    let kv = &item.object.kv;
    item.is_restored() && !item.is_before_deletion && kv.version > 1 && kv.value.starts_with(ENCRYPTED)
}

fn take(item: &mut Item, before: Object) {
    item.reason = format!(
        "it comes back as written at revision {}, because its last state was terminating",
        before.kv.mod_revision
    );
    item.object = before;
    item.is_before_deletion = true;
}

/// `None` if the sizes of the last updates do not fit a deletion, or the history lacks them.
fn before_deletion(object: &Object, states: States<'_>) -> Option<Object> {
    let expected = if object.is_custom() { JSON_GROWTH_BYTES } else { PROTOBUF_GROWTH_BYTES };
    let mut later = object.kv.clone();
    for _ in 0..MAX_UPDATES {
        // The cluster lacks compacted revisions, and the earlier state lacks those after it.
        let before = [states.current, states.earlier].into_iter().find_map(|registry| {
            let found = registry.at(later.mod_revision - 1).get_key(&later.key).ok()??;
            (found.kv.version + 1 == later.version).then_some(found)
        })?;
        match later.value.len().checked_sub(before.kv.value.len()) {
            Some(growth) => return expected.contains(&growth).then_some(before),
            // The update may have removed a finalizer.
            None => later = before.kv,
        }
    }
    None
}
