//! The client behind a symptom, from the calls that the members have sampled at that time.

use super::Timeline;
use crate::troubles::is_among;

/// A member records a change up to one step after the call that made it.
const LEAD_MS: i64 = 7000;

/// Series and sources of changes, and the methods that can cause them.
const CAUSED_BY: [(&str, &str); 9] = [
    (
        "auth",
        "AuthEnable AuthDisable UserAdd UserDelete UserChangePassword UserGrantRole UserRevokeRole RoleAdd RoleDelete \
         RoleGrantPermission RoleRevokePermission",
    ),
    ("members", "MemberAdd MemberRemove MemberUpdate MemberPromote"),
    ("election leader_changes", "MoveLeader"),
    ("keys-deleted deletes", "DeleteRange LeaseRevoke"),
    ("leases leases_granted", "LeaseGrant"),
    ("watchers watch_events", "Watch"),
    ("lock_waiters", "Lock"),
    ("sent_bytes", "Snapshot"),
    ("compacted_revisions", "Compact"),
];

/// Words to append to a symptom, or none. `subject` is a method and its result, or is in [`CAUSED_BY`].
pub(crate) fn sender(timelines: &[Timeline<'_>], subject: &str, (since_ms, last_ms): (i64, i64)) -> String {
    let methods = CAUSED_BY.iter().find(|row| is_among(subject, row.0)).map_or("", |row| row.1);
    let mut calls = Vec::new();
    for timeline in timelines {
        for event in timeline.record.events.iter().filter(|event| event.kind == "call") {
            let method = event.source.strip_suffix(" OK").filter(|method| is_among(method, methods));
            let (first, last) = (timeline.time(event.time_ms), timeline.time(event.last_ms));
            if (method.is_some() || event.source == subject) && first <= last_ms && last >= since_ms - LEAD_MS
            {
                calls.push((first >= since_ms - LEAD_MS, event.count, first, method, &event.text));
            }
        }
    }
    let Some(&(is_new, _, _, method, text)) = calls.iter().max() else { return String::new() };
    let (is_alone, text) = (calls.iter().all(|call| call.4 == text), text.replace('`', "'"));
    match method {
        // Of several clients that were there before, any may be a bystander.
        _ if !is_new && !is_alone && (method.is_some() || subject.ends_with(" OK")) => String::new(),
        Some(method) => format!(", with {method} from {text}"),
        None => format!(", {}from {text}", if is_alone { "" } else { "some " }),
    }
}
