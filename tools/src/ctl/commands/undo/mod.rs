//! `undo`: returns the keys below a prefix to an earlier state, while the cluster serves.
//!
//! ```text
//!   --to-revision        --as-of               this run begins        it ends
//!   -----|-----------------|------------------------|-------------------|----->
//!         changes to undo    other clients' changes: conflicts, which stay
//! ```
//!
//! `source` opens the earlier state. `plan` compares it with the current one, key by key, and `apply` writes each
//! difference under the guard that the key is still as the plan saw it. `report` prints, and `rerun` builds the command
//! that repeats the plan, which `identity` binds to this cluster. `scope` says which keys are meant. `search` finds
//! deletions, which `deleted` lists. Deleted objects of Kubernetes have a plan and an order of their own, in `objects`.
//!
//! # Why an interruption is harmless
//!
//! Nothing is remembered between runs, except `--as-of` on the command line. A key that an earlier run has written equals
//! the earlier state, so it is not in the next plan. A key that was a conflict has changed after `--as-of`, so it is one
//! again.

mod apply;
mod deleted;
mod identity;
mod objects;
mod pages;
mod plan;
mod report;
mod rerun;
mod scope;
mod search;
mod source;

use std::collections::HashSet;

pub(super) use deleted::DELETED;
use features::backup::Target;
use identity::Identity;
use plan::{ExpiredLeases, LaterDeletions, Plan, Rules, fingerprint};
use report::Report;
use rerun::Rerun;
use scope::Scope;
use search::Search;
use source::{Origin, Source};

use super::history::Prefix;
use crate::cli::backup_flags::{self, bad_flag};
use crate::cli::{
    Code, Command, Exit, Flag, Flags, Invocation, Kind, duration, note, printable, switch, text_flag,
};
use crate::ctl::range::Extent;
use crate::ctl::session::Session;

const NO_BACKUP: Flag = switch("no-backup", "Do not read the members' backup where the history is compacted");

pub(super) static UNDO: Command = Command {
    usage: "undo [prefix] (--to-revision <n> | --to-time <time> | --namespace <name> | --deletion <id>) [options]",
    short: "Takes back a deletion, or returns a prefix or a key to an earlier state",
    long: "Shows what it would take to return the keys below a prefix to an earlier state, and does it only with --yes.
Deleted keys are created again, changed keys get their old values, and keys created since are deleted. The state comes
from the cluster's history or, if that is compacted, from --backup-url or --snapshot.

A key that another client changes after the plan's revision (--as-of) is a conflict: it is reported and not overwritten.
Use the command that the plan prints, also to continue after an interruption. It is rejected by any other cluster.

--deletion takes back one deletion that `deleted` lists, and --namespace the last deletion of a Kubernetes namespace.
Both restore Kubernetes' objects, and the deleted objects that those refer to, in an order that is safe while the
controllers run. They list what else was deleted around that time.

The exit code is 7 if keys are lost, unchecked, skipped by --yes, or deleted again within --check-for.
",
    examples: "  {ctl} undo --deletion 48212-3fa9
  {ctl} undo /config/ --to-revision 48211
  {ctl} undo /config/ --to-revision 48211 --as-of 48990 --yes
  {ctl} undo /config/ --to-time 2026-01-31T14:05:00Z --backup-url s3://backups/graven
  {ctl} undo /config/limits --exact --to-revision 48211
  {ctl} undo --namespace shop --exclude jobs/migrate",
    flags: &[
        Flag::new("to-revision", Kind::Int(0), "Return to the state at this revision"),
        text_flag("to-time", "Return to the state at this time, such as 2026-01-31T14:05:00Z"),
        switch("exact", "Take the argument as one key, not as a prefix"),
        Flag::new("exclude", Kind::List(&[]), "Leave alone this key and those below it; for Kubernetes also resource[/name]"),
        text_flag("deletion", "Take back the deletion with this ID from `deleted`"),
        text_flag("namespace", "Bring back this deleted namespace of Kubernetes"),
        objects::REGISTRY_PREFIX,
        Flag::new("pause", Kind::Duration(2_000_000_000), "For Kubernetes: the time for controllers to see each stage"),
        switch("controllers-stopped", "For Kubernetes: no kube-controller-manager is running"),
        switch("trust-encryption-keys", "For Kubernetes: the API server still has the earlier keys"),
        Flag::new("as-of", Kind::Int(0), "Keep all changes after this revision; the default is the current one"),
        text_flag("expect-cluster", "Fail on any other cluster: the value from a plan, or a cluster ID"),
        switch("yes", "Write the changes instead of showing them"),
        Flag::new("check-for", Kind::Duration(5_000_000_000), "How long to watch that the restored keys stay"),
        switch("all", "List every key, not only the first 20 and all conflicts"),
        Flag::new("expired-leases", Kind::Text("skip"), "For a key whose lease is gone: skip it, or detach it from the lease"),
        switch("recreate-deleted", "Also create keys that were deleted after --as-of"),
        text_flag("snapshot", "Take the state from this file of `snapshot save`"),
        backup_flags::URL,
        backup_flags::KEY_FILE,
        backup_flags::CA_FILE,
        backup_flags::HISTORY,
        NO_BACKUP,
        backup_flags::IGNORE_CLOCK_JUMPS,
        switch("allow-other-cluster", "Accept a backup or snapshot of another cluster or history"),
    ],
    usage_error: Code::BadArgs,
    ..Command::running(run)
};

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let mut scope = Scope::parse(&invocation)?;
    let (target, expired_leases) = parse(&invocation.flags, &scope.key)?;
    let check_for = duration(&invocation.flags, "check-for")?;
    let expected = invocation.flags.is_changed("expect-cluster");
    let expected = expected.then(|| invocation.flags.text("expect-cluster").parse()).transpose()?;
    // Before the environment is merged into the flags.
    let rerun = Rerun::new(&invocation);
    let session = Session::open(&mut invocation)?;
    let flags = &invocation.flags;
    let mut report = Report::new(session.style.format, flags)?;
    let mut prefix = Prefix::new(&session, &scope.key, scope.extent);

    let began = prefix.header()?;
    let mut identity = Identity::of_cluster(&prefix, began.cluster_id, expected)?;
    let as_of = if flags.is_changed("as-of") { flags.int("as-of") } else { began.revision };
    if as_of > began.revision {
        return Err(Exit::error(format_args!("--as-of: the cluster is only at revision {}", began.revision)));
    }
    if report.is_applying && scope.objects.is_none() {
        apply::check_permission(&prefix)?;
    }
    let root = objects::root(flags);
    let registry = Prefix::new(&session, root.as_bytes(), Extent::Prefix);
    let keys = if scope.deletion.is_some() { &prefix } else { &registry };
    let mut search =
        Search { invocation: &mut invocation, keys, root: &root, progress: &mut report.progress };
    let (source, id) = match (scope.deletion, &scope.objects) {
        (Some(id), _) => (search.state_before(id)?, Some(id)),
        (_, Some(objects)) if target == Target::Newest => {
            objects::find_deletion(&mut search, objects, &prefix)?
        }
        _ => (Source::open(search.invocation, &prefix, target, search.progress)?, None),
    };
    let is_plain = |deletion: &server_base::kubernetes::Deletion| !objects::can_restore(deletion, &root);
    let mut deletion = None;
    if let Some(objects) = &mut scope.objects {
        objects.nearby = objects::Nearby::read(&mut search, &source)?;
        deletion = id.map(|id| search.find(id, &source, &objects.nearby)).transpose()?;
        let mut searched = if scope.deletion.is_some() { &scope.key[..] } else { root.as_bytes() };
        // Objects may need others outside of the prefix.
        if !root.as_bytes().starts_with(searched) && !deletion.as_ref().is_some_and(is_plain) {
            (search.keys, searched) = (&registry, root.as_bytes());
            objects.nearby = objects::Nearby::read(&mut search, &source)?;
        }
        objects.other_undo = rerun.others(&search.invocation.flags, searched);
        objects.as_of = as_of;
    }
    let flags = &invocation.flags;
    if source.revision > as_of && !flags.bool("allow-other-cluster") {
        return Err(Exit::error(format_args!(
            "revision {} is after the plan's revision {as_of}",
            source.revision
        )));
    }
    match (&deletion, &source.origin) {
        (Some(deletion), _) if deletion.last_root_revision > as_of && flags.is_changed("as-of") => {
            return Err(rejected(format_args!(
                "more was deleted after the plan's revision {as_of}: make a new plan, or leave out --as-of to take that back too"
            )));
        }
        // Its ID has a hash of a key.
        (Some(_), _) => {}
        (_, Origin::Cluster) => identity.add_keys(&prefix, &[source.revision, as_of], expected)?,
        _ if prefix.is_compacted(as_of) => {}
        _ => identity.add_keys(&prefix, &[as_of], expected)?,
    }
    let command = rerun.command(flags, &source, id, as_of, identity);
    let mut only: Option<HashSet<_>> = None;
    let plain = deletion.as_ref().filter(|deletion| is_plain(deletion));
    let is_unchecked = plain.is_some_and(|deletion| deletion.has_objects);
    if let (Some(deletion), Some(objects)) = (plain, &scope.objects)
        && let Some(common) = &deletion.prefix
    {
        prefix = Prefix::new(&session, common, if deletion.keys == 1 { Extent::One } else { Extent::Prefix });
        if deletion.objects.iter().any(|object| object.key.starts_with(root.as_bytes())) {
            note(
                "these keys were not deleted through Kubernetes. They come back in the order of their names, and their owners, addresses and volumes are not checked",
            );
        }
        objects.note_other_deletions(deletion, &mut report);
        only = Some(deletion.objects.iter().map(|object| fingerprint(&object.key)).collect());
        if report.is_applying {
            apply::check_permission(&prefix)?;
        }
    } else if let Some(objects) = &mut scope.objects {
        if report.is_applying {
            apply::check_permission(&registry)?;
        }
        if let Some(deletion) = &deletion {
            objects.namespace = deletion.namespace.as_ref().map(|(name, _)| name.clone());
        }
        objects.deletion = deletion;
        let key = Prefix::new(&session, objects.key().as_bytes(), Extent::One);
        return objects.undo(&key, &source, &scope.exclusions, &command, &mut report);
    }
    let recreates = flags.bool("recreate-deleted");
    let rules = Rules {
        as_of,
        expired_leases,
        later_deletions: if recreates { LaterDeletions::Undo } else { LaterDeletions::Keep },
        exclusions: &scope.exclusions,
        checks_exclusions: !(flags.is_changed("as-of") && report.is_applying),
        only: only.as_ref(),
        check_for,
    };
    undo_keys(&prefix, &source, rules, &command, &mut report)?;
    exit_for(!is_unchecked)
}

/// Shows the plan for a prefix or a key, and with `--yes` applies it.
fn undo_keys(
    prefix: &Prefix<'_>,
    source: &Source,
    rules: Rules<'_>,
    command: &str,
    report: &mut Report,
) -> Result<(), Exit> {
    let plan = Plan::make(prefix, source, rules, report)?;
    report.planned(source, &plan, rules.as_of, command);
    if !report.is_applying {
        return report.exit_of_plan();
    }
    let revision = apply::apply(prefix, plan, rules, report)
        .map_err(|exit| Exit { text: format!("{}To continue:\n  {command}\n", exit.text), ..exit })?;
    report.applied(source.revision, rules.as_of, revision)
}

/// The end of a command that has reported all that it left out.
fn exit_for(is_complete: bool) -> Result<(), Exit> {
    if is_complete { Ok(()) } else { Err(Exit::silent(Code::Incomplete)) }
}

/// The error for an undo that would be unsafe. `why` may contain text from the cluster.
fn rejected(why: impl std::fmt::Display) -> Exit {
    Exit::error(format_args!("{}. Nothing was changed", printable(why.to_string())))
}

fn parse(flags: &Flags, prefix: &[u8]) -> Result<(Target, ExpiredLeases), Exit> {
    let given = |name| flags.is_changed(name);
    if let Some(name) = ["to-revision", "as-of"].into_iter().find(|name| given(name) && flags.int(name) < 1) {
        return Err(Exit::bad_args(format_args!("--{name} must be at least 1")));
    }
    if given("snapshot") && given("backup-url") {
        return Err(Exit::bad_args("give only one of --snapshot and --backup-url"));
    }
    search::check_backup_flags(flags)?;
    // These two can take the URL from the members.
    let is_search = given("deletion") || (given("namespace") && !given("to-revision") && !given("to-time"));
    if !is_search {
        backup_flags::require_url(flags)?;
    }
    if given("allow-other-cluster") && !given("snapshot") && !given("backup-url") {
        return Err(Exit::bad_args("--allow-other-cluster needs --snapshot or --backup-url"));
    }
    // It may come from an unset variable of a script.
    if prefix.is_empty() && flags.bool("yes") && !given("as-of") && !given("deletion") {
        return Err(Exit::bad_args(
            "the empty prefix means all keys: leave out --yes, and use the command in the plan",
        ));
    }
    let target = match (given("to-revision"), given("to-time")) {
        (true, false) => Target::Revision(flags.int("to-revision")),
        (false, true) => Target::Time(flags.text("to-time").parse().map_err(bad_flag("to-time"))?),
        (false, false) if given("snapshot") || is_search => Target::Newest,
        _ => return Err(Exit::bad_args("give one of --to-revision and --to-time")),
    };
    match flags.text("expired-leases") {
        "skip" => Ok((target, ExpiredLeases::Skip)),
        "detach" => Ok((target, ExpiredLeases::Detach)),
        _ => Err(Exit::bad_args("--expired-leases must be skip or detach")),
    }
}
