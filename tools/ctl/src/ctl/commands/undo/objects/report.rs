//! Prints a namespace's plan and its result, as text or as one JSON object per line.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::super::report::{Report, lines};
use super::super::source::Source;
use super::Namespace;
use super::plan::{Action, Item, Plan};
use crate::cli::exit::{Code, Exit};
use crate::cli::output::printable;

/// In the order of [`Action`].
const NAMES: [&str; 6] = ["create", "replace", "present", "excluded", "obsolete", "lost"];

type Counts = [u64; NAMES.len()];

pub(super) fn planned(
    report: &mut Report,
    namespace: &Namespace,
    plan: &Plan,
    source: &Source,
    as_of: i64,
    command: &str,
) {
    let (mut resources, mut unreadable) = (BTreeMap::new(), 0);
    for item in &plan.items {
        let is_written = item.action < Action::Present;
        if is_written {
            *resources.entry(&item.object.resource).or_insert(0_u64) += 1;
            unreadable += u64::from(item.object.metadata.is_none());
        }
        // With `--yes` a write is listed only when it is done.
        if !is_written || !report.is_applying {
            changed(report, item);
        }
    }
    let (name, counts, Source { revision, origin, .. }) = (&namespace.name, count(plan), source);
    if report.is_json {
        let plan = json!({
            "namespace": name,
            "to_revision": revision,
            "as_of": as_of,
            "source": origin.to_string(),
            "keys": named(counts),
            "resources": resources,
            "unreadable": unreadable,
            "command": command,
        });
        return report.print(&format!("{}\n", json!({ "plan": plan })));
    }
    let mut out = format!(
        "Plan as of revision {as_of}, to return namespace {name} to revision {revision} from {origin}:\n"
    );
    for (resource, count) in &resources {
        out += &lines(&[(*count, &printable(resource))]);
    }
    out += &lines(&[
        (counts[Action::Replace as usize], "of these: replace what the deletion has left"),
        (unreadable, "of these: encrypted or not decodable, so restored without checks of their fields"),
    ]);
    out += &unwritten(counts);
    out += &report.next_step(resources.values().sum(), command);
    report.print(&out);
}

/// Lists an object if it is lost, or if all are listed.
pub(super) fn changed(report: &mut Report, Item { object, action, reason, .. }: &Item) {
    let (name, reason) = (NAMES[*action as usize], Some(reason).filter(|reason| !reason.is_empty()));
    if report.is_json {
        let key = STANDARD.encode(&object.kv.key);
        report.print(&format!(
            "{}\n",
            json!({ "action": name, "key": key, "object": object.label(), "reason": reason })
        ));
    } else if report.lists_all || *action == Action::Lost {
        let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        report.print(&format!("{name:<9} {}\n", printable(object.label() + &reason)));
    }
}

pub(super) fn applied(
    report: &mut Report,
    namespace: &Namespace,
    plan: &Plan,
    as_of: i64,
    revision: i64,
) -> Result<(), Exit> {
    let counts @ [create, replace, .., lost] = count(plan);
    let out = if report.is_json {
        format!("{}\n", json!({ "result": { "revision": revision, "as_of": as_of, "keys": named(counts) } }))
    } else {
        let written = lines(&[(create, "created"), (replace, "replaced")]);
        let (name, except) =
            (&namespace.name, if lost > 0 { ", except for what is listed as lost" } else { "" });
        format!(
            "Done:\n{written}{}At revision {revision} namespace {name} is back{except}.\n",
            unwritten(counts)
        )
    };
    report.print(&out);
    if lost == 0 { Ok(()) } else { Err(Exit::silent(Code::Incomplete)) }
}

fn count(plan: &Plan) -> Counts {
    let mut counts = Counts::default();
    plan.items.iter().for_each(|item| counts[item.action as usize] += 1);
    counts
}

fn unwritten([.., present, excluded, obsolete, lost]: Counts) -> String {
    lines(&[
        (present, "present already"),
        (excluded, "excluded"),
        (obsolete, "obsolete: expired, or deleted apart from the namespace"),
        (lost, "lost: cannot be brought back, as listed above"),
    ])
}

fn named(counts: Counts) -> Value {
    NAMES.into_iter().zip(counts).collect()
}
