//! The volumes of restored claims: how to save them, and which are lost.
//!
//! A volume that exists is not written: Kubernetes binds a retained one again by the claim's UID. The claim is restored
//! in any case, so that its pods do not start on a new, empty volume.

use std::collections::HashSet;

use server_base::kubernetes;

use super::super::rerun::quote;
use super::States;
use super::object::{Object, text};
use super::plan::{Action, Item, Plan};
use super::registry::Registry;
use crate::cli::{Exit, write_err, write_out};
use crate::ctl::commands::history::Prefix;

pub(super) const VOLUMES: &str = "persistentvolumes";
pub(super) const CLAIMS: &str = "persistentvolumeclaims";
const MAY_BE_RECLAIMED: &str = "its storage may be reclaimed";

/// A volume as it was in the earlier state, which a restored claim needs.
pub(super) struct Needed {
    volume: Object,
    claim_name: String,
    claim_uid: String,
}

/// Prints the commands that save the volumes which Kubernetes is about to destroy. `is_meant` gets the namespace of
/// each one's claim.
pub(in super::super) fn advise_on_volumes(
    keys: &Prefix<'_>,
    root: &str,
    is_json: bool,
    is_meant: impl Fn(&str) -> bool,
) -> Result<(), Exit> {
    let (current, mut candidates) = (Registry::current(keys, root)?, Vec::new());
    current.for_each(VOLUMES, |volume| {
        let fields = volume.fields();
        let (spec, claim) = (&fields["spec"], &fields["spec"]["claimRef"]);
        let namespace = text(&claim["namespace"]);
        let key = format!("{root}{CLAIMS}/{namespace}/{}", text(&claim["name"]));
        if matches!(text(&spec["persistentVolumeReclaimPolicy"]), "Delete" | "Recycle")
            && !text(&claim["uid"]).is_empty()
            && is_meant(namespace)
        {
            let is_released = matches!(text(&fields["status"]["phase"]), "Released" | "Failed");
            candidates.push((volume.name, is_released, [key, format!("{root}namespaces/{namespace}")]));
        }
    })?;
    let mut active = HashSet::new();
    for path in [CLAIMS, "namespaces"].into_iter().filter(|_| !candidates.is_empty()) {
        current.scan(path, |kv| {
            active.extend(kubernetes::deletion_timestamp(&kv.value).is_none().then(|| kv.key.to_vec()));
            true
        })?;
    }
    candidates.retain(|(_, is_released, keys)| {
        *is_released || keys.iter().any(|key| !active.contains(key.as_bytes()))
    });
    if candidates.is_empty() {
        return Ok(());
    }
    let mut out =
        "Kubernetes is about to destroy the volumes of deleted claims. To save them, run now:\n".to_owned();
    for (name, ..) in &candidates {
        let (patch, name) = (r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#, format!("pv/{name}"));
        out += &format!("  kubectl patch {} -p '{patch}'\n", quote(name.as_bytes()));
    }
    if is_json {
        write_err(&out)
    } else {
        write_out(out)
    }
    Ok(())
}

/// Takes the claims of a scaled-down StatefulSet from their pods. Otherwise they would be deleted again.
pub(super) fn keep_scaled_claims(all: &mut [Item]) {
    for Item { object, reason, .. } in all.iter_mut().filter(|item| item.object.resource == CLAIMS) {
        let pod = object.owners().iter().find(|owner| owner.kind == "Pod");
        if let Some((set, ordinal)) = pod.and_then(|pod| kubernetes::scaled_down_set(&object.name, &pod.name))
        {
            *reason = format!(
                "to use it, scale StatefulSet {set} up again after the undo, to include pod {set}-{ordinal}"
            );
            object.edit(kubernetes::without_owners);
        }
    }
}

/// Leaves out the deleted volumes whose storage may be gone, and collects those that the claims need.
pub(super) fn collect(plan: &mut Plan, states: States<'_>) -> Result<(), Exit> {
    let States { objects, earlier, current } = states;
    for item in plan.items.iter_mut().filter(|item| item.is_written() && item.object.resource == VOLUMES) {
        let (then, now) = (&item.object, current.get_key(&item.object.kv.key)?);
        let is_retained = |one: &Object| one.fields()["spec"]["persistentVolumeReclaimPolicy"] == "Retain";
        // The policy may have changed since the earlier state.
        let last = objects.nearby.removal(&then.kv.key).and_then(|last| current.object(last.kv.clone()));
        let is_safe = match now {
            Some(now) => now.fields()["status"]["phase"] == "Bound" || is_retained(&now),
            None => is_retained(then) && last.as_ref().is_some_and(is_retained),
        };
        if !is_safe {
            item.leave_out(Action::Lost, MAY_BE_RECLAIMED);
        }
    }
    for Item { object: claim, .. } in
        plan.items.iter().filter(|item| item.is_restored() && item.object.resource == CLAIMS)
    {
        let path = format!("{VOLUMES}/{}", text(&claim.fields()["spec"]["volumeName"]));
        let (claim_name, claim_uid) = (claim.name.clone(), claim.uid().unwrap_or_default().to_owned());
        plan.volumes.extend(earlier.get(&path)?.map(|volume| Needed { volume, claim_name, claim_uid }));
    }
    Ok(())
}

/// Marks the needed volumes as lost that their claims will not get back. Returns their indexes among the items.
pub(super) fn check(plan: &mut Plan, current: &Registry<'_>) -> Result<Vec<usize>, Exit> {
    let mut lost = Vec::new();
    for needed in std::mem::take(&mut plan.volumes) {
        let at = plan.items.iter().position(|item| item.object.kv.key == needed.volume.kv.key);
        let fate =
            if at.is_some_and(|at| plan.items[at].is_written()) { None } else { needed.fate(current)? };
        let Some(fate) = fate else {
            plan.volumes.push(needed);
            continue;
        };
        let reason = format!("the volume of claim {} {fate}", needed.claim_name);
        let item = Item { action: Action::Lost, reason, ..Item::new(needed.volume) };
        lost.push(at.unwrap_or(plan.items.len()));
        match at {
            // Another volume has its storage or its name, which is the better reason.
            Some(at)
                if plan.items[at].action == Action::Lost && plan.items[at].reason != MAY_BE_RECLAIMED => {}
            Some(at) => plan.items[at] = item,
            None => plan.items.push(item),
        }
    }
    Ok(lost)
}

impl Needed {
    /// Why the claim does not get the volume.
    fn fate(&self, current: &Registry<'_>) -> Result<Option<String>, Exit> {
        let now = current.get_key(&self.volume.kv.key)?.filter(|now| now.uid() == self.volume.uid());
        let fields = now.as_ref().map(Object::fields).unwrap_or_default();
        let (holder, policy) =
            (&fields["spec"]["claimRef"], text(&fields["spec"]["persistentVolumeReclaimPolicy"]));
        Ok(Some(match (now, policy, text(&fields["status"]["phase"])) {
            (None, ..) => "was reclaimed".to_owned(),
            _ if !text(&holder["uid"]).is_empty() && text(&holder["uid"]) != self.claim_uid => {
                format!("belongs to claim {}/{} now", text(&holder["namespace"]), text(&holder["name"]))
            }
            (Some(now), ..) if now.is_terminating() => "is being deleted".to_owned(),
            (_, "Recycle", "Available") => "was erased".to_owned(),
            (_, "Delete" | "Recycle", "Released" | "Failed") => {
                "is being reclaimed: set its reclaim policy to Retain, and check its data".to_owned()
            }
            _ => return Ok(None),
        }))
    }
}
