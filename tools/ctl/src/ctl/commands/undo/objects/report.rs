//! Prints a plan for objects and its result, as text or as one JSON object per line.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::super::report::{Report, lines};
use super::super::source::Source;
use super::Objects;
use super::plan::{Action, Item, Plan};
use crate::cli::exit::{Code, Exit};
use crate::cli::output::printable;

/// In the order of [`Action`].
const NAMES: [&str; 7] = ["create", "replace", "present", "excluded", "obsolete", "recreated", "lost"];

type Counts = [u64; NAMES.len()];

/// The result is that of a run without `--yes`.
pub(super) fn planned(
    report: &mut Report,
    objects: &Objects,
    plan: &Plan,
    source: &Source,
    as_of: i64,
    command: &str,
) -> Result<(), Exit> {
    let (mut resources, mut unreadable) = (BTreeMap::new(), 0);
    for item in &plan.items {
        let is_written = item.is_written();
        if is_written {
            *resources.entry(&item.object.resource).or_insert(0_u64) += 1;
            unreadable += u64::from(item.object.metadata.is_none());
        }
        // With `--yes` a write is listed only when it is done.
        if !is_written || !report.is_applying {
            changed(report, item);
        }
    }
    let (title, counts, Source { revision, origin, .. }) = (objects.title(), count(plan), source);
    if report.is_json {
        let plan = json!({
            "namespace": objects.namespace,
            "deletion": objects.deletion.as_ref().map(|deletion| deletion.id.to_string()),
            "to_revision": revision,
            "as_of": as_of,
            "source": origin.to_string(),
            "keys": named(counts),
            "resources": resources,
            "unreadable": unreadable,
            "command": command,
        });
        report.print(&format!("{}\n", json!({ "plan": plan })));
        return exit(counts);
    }
    let mut out =
        format!("Plan as of revision {as_of}, to return {title} to revision {revision} from {origin}:\n");
    for (resource, count) in &resources {
        out += &lines(&[(*count, &printable(resource))]);
    }
    out += &lines(&[
        (counts[Action::Replace as usize], "of these: replace what the deletion has left"),
        (
            unreadable,
            "of these: encrypted or not decodable, so their owners, finalizers, addresses and volumes are not checked",
        ),
    ]);
    out += &unwritten(counts);
    out += &report.next_step(resources.values().sum(), command);
    report.print(&out);
    exit(counts)
}

/// Lists an object if it does not come back, or if all are listed.
pub(super) fn changed(report: &mut Report, Item { object, action, reason, .. }: &Item) {
    let (name, reason) = (NAMES[*action as usize], Some(reason).filter(|reason| !reason.is_empty()));
    if report.is_json {
        let key = STANDARD.encode(&object.kv.key);
        report.print(&format!(
            "{}\n",
            json!({ "action": name, "key": key, "object": object.label(), "namespace": object.namespace, "reason": reason })
        ));
    } else if report.lists_all || *action >= Action::Recreated {
        let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        report.print(&format!("{name:<9} {}\n", printable(object.label() + &reason)));
    }
}

pub(super) fn applied(
    report: &mut Report,
    objects: &Objects,
    plan: &Plan,
    as_of: i64,
    revision: i64,
) -> Result<(), Exit> {
    let counts @ [create, replace, .., lost] = count(plan);
    let out = if report.is_json {
        format!("{}\n", json!({ "result": { "revision": revision, "as_of": as_of, "keys": named(counts) } }))
    } else {
        let unreadable = plan.items.iter().filter(|item| item.is_written() && item.object.metadata.is_none());
        let unreadable = unreadable.count() as u64;
        let written = lines(&[
            (create, "created"),
            (replace, "replaced"),
            (unreadable, "of these: encrypted or not decodable, so only their keys were checked"),
        ]);
        let except = if lost > 0 { ", except for what is listed as lost" } else { "" };
        format!(
            "Done:\n{written}{}At revision {revision} {} is back{except}.\n",
            unwritten(counts),
            objects.title()
        )
    };
    report.print(&out);
    exit(counts)
}

fn exit([.., lost]: Counts) -> Result<(), Exit> {
    if lost == 0 { Ok(()) } else { Err(Exit::silent(Code::Incomplete)) }
}

fn count(plan: &Plan) -> Counts {
    let mut counts = Counts::default();
    plan.items.iter().for_each(|item| counts[item.action as usize] += 1);
    counts
}

fn unwritten([.., present, excluded, obsolete, recreated, lost]: Counts) -> String {
    lines(&[
        (present, "present already"),
        (excluded, "excluded"),
        (obsolete, "obsolete: expired, or deleted for another reason"),
        (recreated, "recreated by their controllers as new objects, as listed above"),
        (lost, "lost: cannot be brought back, as listed above"),
    ])
}

fn named(counts: Counts) -> Value {
    NAMES.into_iter().zip(counts).collect()
}
