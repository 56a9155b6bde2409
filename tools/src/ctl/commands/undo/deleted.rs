//! The `deleted` command: recent deletions as a person made them.

use chrono::{DateTime, SecondsFormat};
use serde_json::json;
use server_base::admin_api::gravenpb::RevisionTimesRequest;
use server_base::kubernetes::{Deletion, Found};

use super::objects::{self, REGISTRY_PREFIX};
use super::rerun::quote;
use super::search::{Search, check_backup_flags};
use super::{NO_BACKUP, exit_for};
use crate::cli::{
    Code, Command, Exit, Flag, Format, Invocation, Kind, Progress, backup_flags, note, printable, switch,
    write_out,
};
use crate::ctl::commands::changes::Since;
use crate::ctl::commands::history::{Prefix, backup_log};
use crate::ctl::range::Extent;
use crate::ctl::session::Session;

pub(in super::super) static DELETED: Command = Command {
    usage: "deleted [prefix] [options]",
    short: "Lists recent deletions, each with an ID for undo",
    long: "Lists deletions as a person made them, oldest first: a namespace of Kubernetes, a CustomResourceDefinition with
its objects, a Helm release, objects with what the garbage collector took, or keys below a prefix. It only counts routine
deletions, such as events, keys with a lease and the pods of a rollout. Compacted history comes from the members' backup.

The exit code is 7 if a part of the period of --since is compacted, and not in the backup.
",
    examples: "  {ctl} deleted
  {ctl} deleted /registry/ --since 6h",
    flags: &[
        Flag::new("since", Kind::Text("1h"), "A revision, a time such as 2026-01-31T14:05:00Z, or a duration"),
        switch("all", "List every deletion, not only 50"),
        REGISTRY_PREFIX,
        backup_flags::URL,
        backup_flags::KEY_FILE,
        backup_flags::CA_FILE,
        backup_flags::HISTORY,
        NO_BACKUP,
    ],
    usage_error: Code::BadArgs,
    ..Command::running(run)
};

const LISTED: usize = 50;

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let prefix = match &invocation.args[..] {
        [] => Vec::new(),
        [prefix] => prefix.clone(),
        _ => return Err(Exit::bad_args("deleted takes at most one prefix")),
    };
    let since = Since::parse(invocation.flags.text("since"))?;
    check_backup_flags(&invocation.flags)?;
    let session = Session::open(&mut invocation)?;
    let (flags, format) = (&invocation.flags, session.style.format);
    format.check_simple_or_json()?;
    let (has_since, lists_all) = (flags.is_changed("since"), flags.bool("all"));
    let (keys, root) = (Prefix::new(&session, &prefix, Extent::Prefix), objects::root(flags));
    let until = keys.header()?.revision;
    let advise = || objects::advise_on_volumes(&keys, &root, format == Format::Json, |_| true);
    if root.as_bytes().starts_with(&prefix) {
        advise()?;
    } else if prefix.starts_with(root.as_bytes()) {
        // The user may have no permission for the volumes.
        _ = advise();
    }
    let is_etcd = keys.times(RevisionTimesRequest::default())?.is_none();
    let archive = flags.is_changed("backup-url").then(|| backup_flags::open(&invocation)).transpose()?;
    let log = archive.as_ref().map(|archive| backup_log(archive, &keys)).transpose()?;
    let after = if is_etcd && !has_since { 0 } else { since.revision(&keys, log.as_ref(), until)? };

    let mut progress = Progress::new();
    let mut search =
        Search { invocation: &mut invocation, keys: &keys, root: &root, progress: &mut progress };
    if is_etcd {
        search.note(
            "this member knows no times, so deletions that are only a few revisions apart count as one",
        );
    }
    let (Found { mut deletions, routine, .. }, is_complete) = search.list(after, until, None)?;
    deletions.retain(|deletion| deletion.last_revision > after);
    progress.erase();
    let text = match format {
        Format::Json => deletions.iter().map(as_json).collect(),
        _ if deletions.is_empty() && !is_complete => {
            "Found no deletion in the revisions that could be read.\n".to_owned()
        }
        _ => as_text(deletions, if lists_all { usize::MAX } else { LISTED }, &prefix),
    };
    write_out(text);
    let counts = Vec::from_iter(routine.iter().map(|(kind, count)| format!("{count} {}", printable(kind))));
    let (total, kinds) = (routine.values().sum::<u64>(), counts.join(", "));
    let line = format!("Left out {total} routine deletions: {kinds}. `changes` lists them.");
    match format {
        _ if counts.is_empty() => {}
        Format::Json => note(&line),
        _ => write_out(line + "\n"),
    }
    // etcd has no times, so the default period is all that it still has.
    exit_for(is_complete || (is_etcd && !has_since))
}

fn as_text(mut deletions: Vec<Deletion>, listed: usize, prefix: &[u8]) -> String {
    if deletions.is_empty() {
        return "Found no deletion, other than routine ones and those of keys with a lease.\n".to_owned();
    }
    // A program that deletes single keys all the time must not hide the others.
    let omitted = deletions.len().saturating_sub(listed);
    deletions.sort_by_key(|one| (!one.is_recreated, one.prefix.is_none() || one.keys > 1, one.id.revision));
    deletions.drain(..omitted);
    deletions.sort_by_key(|one| one.id.revision);
    let row =
        |id: &str, time: &str, keys: &str, what: &str| format!("{id:<16}  {time:<20}  {keys:>6}  {what}\n");
    let mut out = row("ID", "TIME", "KEYS", "DELETED");
    for one in &deletions {
        let (id, state) = match (one.is_partial, one.is_recreated) {
            (true, _) => ("-".to_owned(), " (began before these revisions)"),
            (_, true) => (one.id.to_string(), " (written again)"),
            _ => (one.id.to_string(), ""),
        };
        let what = printable(one.title() + state);
        out += &row(&id, date(one).as_deref().unwrap_or("-"), &one.keys.to_string(), &what);
    }
    if omitted > 0 {
        out += &format!("... and {omitted} more; --all lists them\n");
    }
    // The IDs depend on the keys that are read.
    let prefix = if prefix.is_empty() { String::new() } else { format!(" {}", quote(prefix)) };
    format!("{out}`undo{prefix} --deletion ID` shows the plan that takes one back.\n")
}

fn as_json(deletion: &Deletion) -> String {
    let line = json!({
        "id": (!deletion.is_partial).then(|| deletion.id.to_string()),
        "time": date(deletion),
        "first_revision": deletion.id.revision,
        "last_revision": deletion.last_revision,
        "kind": deletion.kind(),
        "title": printable(deletion.title()),
        "keys": deletion.keys,
        "recreated": deletion.is_recreated,
    });
    format!("{line}\n")
}

fn date(deletion: &Deletion) -> Option<String> {
    Some(DateTime::from_timestamp_millis(deletion.time_ms?)?.to_rfc3339_opts(SecondsFormat::Secs, true))
}
