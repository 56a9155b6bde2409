//! The client behind a symptom, from the calls that the members have sampled at that time.

use super::events::how_often;
use super::{GAP_MS, Symptom, Timeline};
use crate::diagnosis::words::is_among;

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
    ("keys-deleted", "DeleteRange LeaseRevoke"),
    ("leases leases_granted", "LeaseGrant"),
    ("watchers", "Watch"),
    ("lock_waiters", "Lock"),
    ("sent_bytes", "Snapshot"),
    ("compacted_revisions", "Compact"),
];
/// These also result from calls that are not sampled.
const WITH_OTHER_CAUSES: &str = "keys-deleted sent_bytes";

/// A failure of requests that a call or a start can lead to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Failure {
    Compacted,
    LeaseNotFound,
    FutureRevision,
    Unavailable,
}

impl Failure {
    /// The stored record has the errors of sampled calls and of log lines only as etcd's texts, which a symptom quotes.
    fn quoted_in(text: &str) -> Option<Failure> {
        let errors = [
            ("compacted", Failure::Compacted),
            ("lease not found", Failure::LeaseNotFound),
            ("future revision", Failure::FutureRevision),
        ];
        errors.into_iter().find_map(|(words, failure)| text.contains(words).then_some(failure))
    }
}

/// A call or a start that can lead to the symptom, and first happened when that began.
pub(crate) fn trigger(timeline: &Timeline<'_>, symptom: &Symptom) -> Option<String> {
    // The methods or kinds of events that can lead to the failure.
    let names = match symptom.failure.or_else(|| Failure::quoted_in(&symptom.text))? {
        Failure::Compacted => "Compact",
        Failure::LeaseNotFound => "LeaseRevoke",
        Failure::FutureRevision => "start",
        Failure::Unavailable => "Defragment MoveLeader",
    };
    timeline.record.events.iter().rev().find_map(|event| {
        let name = event.source.strip_suffix(" OK").unwrap_or(&event.kind);
        let is_near = (-GAP_MS..=LEAD_MS).contains(&(timeline.time(event.time_ms) - symptom.since_ms));
        (is_near && is_among(name, names)).then(|| match name {
            "start" => "a member started".to_owned(),
            _ => format!("{name} was called{}, from {}", how_often(event.count), event.detail),
        })
    })
}

/// Words to append to a symptom, or none. `subject` is a method and its result, or is in [`CAUSED_BY`].
///
/// `some from` says that there were other clients too. `with METHOD from` names a call that can have this effect. Deleted
/// keys name a client only if no other client, transaction or expired lease is seen to have deleted any. Slow ranges
/// name one only if it sent all sampled ones.
pub(crate) fn sender(timelines: &[Timeline<'_>], subject: &str, (since_ms, last_ms): (i64, i64)) -> String {
    let methods = CAUSED_BY.iter().find(|row| is_among(subject, row.0)).map_or("", |row| row.1);
    let (mut calls, mut has_other_results) = (Vec::new(), false);
    for timeline in timelines {
        for event in timeline.record.events.iter().filter(|event| event.kind == "call") {
            let method = event.source.strip_suffix(" OK").filter(|method| is_among(method, methods));
            let (first, last) = (timeline.time(event.time_ms), timeline.time(event.last_ms));
            if first > last_ms || last < since_ms - LEAD_MS {
                continue;
            }
            if method.is_some() || event.source == subject {
                calls.push((first >= since_ms - LEAD_MS, event.count, first, method, &event.detail));
            } else {
                has_other_results |=
                    subject.strip_suffix("OK").is_some_and(|own| event.source.starts_with(own));
            }
        }
    }
    let Some(&(is_new, _, _, method, text)) = calls.iter().max() else { return String::new() };
    let has_other_causes = has_other_results || is_among(subject, WITH_OTHER_CAUSES);
    let is_only_one = calls.iter().all(|call| call.4 == text);
    let is_alone = !has_other_causes && is_only_one;
    let sums = |name, label| timelines.iter().map(move |own| own.sum(name, label, (since_ms, last_ms)));
    let total = |name, label| sums(name, label).sum::<f64>();
    // Every member applies each deletion, but only one receives its request.
    let has_more = sums("deletes", "").any(|applied| applied > total("requests", "DeleteRange"));
    let have_others_deleted = total("leases_expired", "") > 0.0 || has_more && total("requests", "Txn") > 0.0;
    let text = text.replace('`', "'");
    match method {
        _ if subject == "keys-deleted" && (have_others_deleted || !is_only_one) => String::new(),
        _ if subject == "Range Slow" && is_only_one => format!(", with slow ranges from {text}"),
        _ if subject == "Range Slow" => String::new(),
        // Of several clients that were there before, any may be a bystander.
        _ if !is_new && !is_alone && (method.is_some() || subject.ends_with(" OK")) => String::new(),
        Some(method) => format!(", with {method} from {text}"),
        None => format!(", {}from {text}", if is_alone { "" } else { "some " }),
    }
}
