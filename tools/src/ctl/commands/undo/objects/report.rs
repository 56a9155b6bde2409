//! Prints a plan for objects and its result, as text or as one JSON object per line.

use std::collections::{BTreeMap, HashSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use server_base::kubernetes::Deletion;

use super::super::exit_for;
use super::super::report::{Report, lines};
use super::super::source::Source;
use super::Objects;
use super::plan::{Action, Item, Plan};
use crate::cli::{Exit, printable};

/// In the order of [`Action`].
const NAMES: [&str; 8] =
    ["create", "replace", "present", "left_out", "excluded", "obsolete", "recreated", "lost"];
const LISTED_OBJECTS: usize = 30;
const LISTED_DELETIONS: usize = 10;

type Counts = [u64; NAMES.len()];

/// The result is that of a run without `--yes`.
pub(super) fn planned(
    report: &mut Report,
    objects: &Objects,
    plan: &Plan,
    source: &Source,
    command: &str,
) -> Result<(), Exit> {
    let (mut resources, unreadable, as_of) = (BTreeMap::new(), plan.unreadable(), objects.as_of);
    let (mut left_out, own): (Vec<&Item>, Vec<&Item>) =
        plan.items.iter().partition(|item| item.action == Action::LeftOut);
    for item in &own {
        if item.is_written() {
            *resources.entry(&item.object.resource).or_insert(0_u64) += 1;
        }
        // With `--yes` a write is listed only when it is done.
        if !item.is_written() || !report.is_applying {
            changed(report, item);
        }
    }
    let namespaces: HashSet<&str> = own.iter().map(|item| &item.object.namespace[..]).collect();
    left_out.sort_by_key(|item| !namespaces.contains(&item.object.namespace[..]));
    let listed = if report.lists_all { usize::MAX } else { LISTED_OBJECTS };
    left_out.iter().take(listed).for_each(|item| changed(report, item));
    if left_out.len() > listed {
        report.print(&format!("... and {} more left out; --all lists them\n", left_out.len() - listed));
    }
    let (title, counts, Source { revision, origin, .. }) = (objects.title(), count(plan), source);
    if report.is_json {
        let other = |one: &Deletion| {
            let command = format!("{} {}", objects.other_undo, one.id);
            json!({ "id": one.id.to_string(), "title": one.title(), "keys": one.keys, "command": command })
        };
        let line = json!({
            "namespace": objects.namespace,
            "deletion": objects.deletion.as_ref().map(|deletion| deletion.id.to_string()),
            "to_revision": revision,
            "as_of": as_of,
            "source": origin.to_string(),
            "keys": named(counts),
            "resources": resources,
            "unreadable": unreadable,
            "unchecked": plan.unchecked,
            "other_deletions": Vec::from_iter(plan.other_deletions.iter().map(other)),
            "command": command,
        });
        report.print(&format!("{}\n", json!({ "plan": line })));
        return exit(plan);
    }
    let mut out =
        unchecked(plan) + &other_deletions(objects, plan.other_deletions.iter().collect(), *revision);
    out += &format!("Plan as of revision {as_of}, to return {title} to revision {revision} from {origin}:\n");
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
    exit(plan)
}

/// Names the deletions that are nearest to `revision`, each with the command that plans its undo.
pub(super) fn other_deletions(objects: &Objects, mut others: Vec<&Deletion>, revision: i64) -> String {
    others.sort_by_key(|one| one.id.revision.abs_diff(revision));
    let mut out = String::new();
    for one in others.iter().take(LISTED_DELETIONS) {
        let (title, command) = (printable(one.title()), &objects.other_undo);
        out += &format!("Also deleted: {title}. If that was a mistake too: {command} {}\n", one.id);
    }
    if others.len() > LISTED_DELETIONS {
        out += &format!("... and {} more deletions; `deleted` lists them\n", others.len() - LISTED_DELETIONS);
    }
    out
}

/// Lists an object if there is something to say about it, or if all are listed.
pub(super) fn changed(report: &mut Report, Item { object, action, reason, .. }: &Item) {
    let (name, reason) = (NAMES[*action as usize], Some(reason).filter(|reason| !reason.is_empty()));
    if report.is_json {
        let key = STANDARD.encode(&object.kv.key);
        report.print(&format!(
            "{}\n",
            json!({ "action": name, "key": key, "object": object.label(), "namespace": object.namespace, "reason": reason })
        ));
    } else if report.lists_all
        || *action >= Action::Recreated
        || (reason.is_some() && *action != Action::Excluded && object.kv.lease == 0)
    {
        let namespace = if *action == Action::LeftOut { &object.namespace[..] } else { "" };
        let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        let line = format!("{namespace}/{}{reason}", object.label());
        report.print(&format!("{name:<9} {}\n", printable(line.trim_start_matches('/'))));
    }
}

pub(super) fn applied(
    report: &mut Report,
    objects: &Objects,
    plan: &Plan,
    revision: i64,
) -> Result<(), Exit> {
    let counts @ [create, replace, .., lost] = count(plan);
    let out = if report.is_json {
        let result = json!({ "revision": revision, "as_of": objects.as_of, "keys": named(counts), "unchecked": plan.unchecked });
        format!("{}\n", json!({ "result": result }))
    } else {
        let written = lines(&[
            (create, "created"),
            (replace, "replaced"),
            (plan.unreadable(), "of these: encrypted or not decodable, so only their keys were checked"),
        ]);
        let state = match (plan.unchecked.is_empty(), lost, counts[Action::LeftOut as usize]) {
            (false, ..) => "is written, but may be incomplete: see what is listed as unchecked or lost",
            (_, 1.., _) => "is back, except for what is listed as lost",
            (_, _, 1..) => "is back. What is listed as left out stays deleted",
            _ => "is back",
        };
        let (rest, title) = (unwritten(counts) + &unchecked(plan), objects.title());
        format!("Done:\n{written}{rest}At revision {revision} {title} {state}.\n")
    };
    report.print(&out);
    exit(plan)
}

fn unchecked(plan: &Plan) -> String {
    plan.unchecked.iter().map(|sentence| format!("unchecked {}\n", printable(sentence))).collect()
}

fn exit(plan: &Plan) -> Result<(), Exit> {
    exit_for(count(plan)[Action::Lost as usize] == 0 && plan.unchecked.is_empty())
}

fn count(plan: &Plan) -> Counts {
    let mut counts = Counts::default();
    plan.items.iter().for_each(|item| counts[item.action as usize] += 1);
    counts
}

fn unwritten([.., present, left_out, excluded, obsolete, recreated, lost]: Counts) -> String {
    lines(&[
        (present, "present already"),
        (left_out, "left out: deleted shortly before or since, as listed above"),
        (excluded, "excluded"),
        (obsolete, "obsolete: expired, or deleted for another reason"),
        (recreated, "recreated by their controllers as new objects, as listed above"),
        (lost, "lost: cannot be brought back, as listed above"),
    ])
}

fn named(counts: Counts) -> Value {
    NAMES.into_iter().zip(counts).collect()
}
