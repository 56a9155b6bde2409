//! Finds the last deletion of a namespace, and decides whether the namespace can be restored now.
//!
//! A deletion begins with the write that gives the Namespace a `deletionTimestamp`. The namespace controller then
//! deletes its objects, updates it a few times, and at last removes its key.

use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use features::backup::Target;
use prost::Message as _;
use server_base::kubernetes::DeletionId;

use super::super::search::Search;
use super::super::source::Source;
use super::object::{Metadata, Object};
use super::registry::Registry;
use super::{Objects, States, rejected};
use crate::cli::{Exit, Invocation, backup_flags};
use crate::ctl::commands::history::{Events, Prefix, Replayed, backup_log, revision_of};

/// The backup is searched backward, in ranges of revisions that double from this length.
const FIRST_SEARCH_REVISIONS: i64 = 10_000;
/// How far before a namespace's deletion to look for the deletions that have emptied it.
const EMPTIED_MS: i64 = 120_000;

/// The state of the Namespace object, or else of a deletion's roots, when a run begins.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Deleted,
    /// With its mod revision.
    Terminating(i64),
    /// An earlier run of this plan has written it.
    Restored,
}

/// Follows the events of a Namespace's key.
#[derive(Default)]
struct Tracker {
    /// The first seen revision of the last deletion. That deletion may have begun before the events.
    found: Option<i64>,
    is_terminating: bool,
}

impl Tracker {
    fn add(&mut self, event: &Event) {
        let metadata = event.kv.as_ref().and_then(|kv| Metadata::of(&kv.value));
        let is_terminating = metadata.is_some_and(|metadata| metadata.is_terminating);
        if !self.is_terminating && (is_terminating || event.r#type() == EventType::Delete) {
            self.found = Some(revision_of(event));
        }
        self.is_terminating = is_terminating;
    }
}

/// The state before the namespace's last deletion. With the deletion, if that began by emptying the namespace.
pub(in super::super) fn find_deletion(
    search: &mut Search<'_, '_>,
    objects: &Objects,
    key: &Prefix<'_>,
) -> Result<(Source, Option<DeletionId>), Exit> {
    let has_source = ["backup-url", "snapshot"].iter().any(|name| search.invocation.flags.is_changed(name));
    let is_active =
        Registry::current(key, &objects.root)?.get_key(&key.key)?.is_some_and(|now| !now.is_terminating());
    let source = match state_before_deletion(search, objects, key) {
        Err(_) if !has_source && !is_active && key.is_compacted(1) && search.find_backup() => {
            state_before_deletion(search, objects, key)?
        }
        result => result?,
    };
    if is_active || search.invocation.flags.is_changed("snapshot") {
        return Ok((source, None));
    }
    let began = source.revision + 1;
    let after = search.earlier_by(began, EMPTIED_MS)?;
    let (found, _) = search.list(after, began, None)?;
    let mut whole = found.deletions.iter().filter(|one| !one.is_recreated && !one.is_partial);
    let own = whole.find(|one| one.namespace.as_ref().is_some_and(|(_, revision)| *revision == began));
    let emptied = own.map(|own| own.id).filter(|id| id.revision < began);
    let Some(id) = emptied else { return Ok((source, None)) };
    drop(source);
    search.note(&format!(
        "objects were deleted shortly before the namespace, and come back too. To leave them out, add --to-revision {}",
        began - 1
    ));
    Ok((search.state_before(id)?, Some(id)))
}

/// Opens the state just before the last deletion began.
fn state_before_deletion(
    search: &mut Search<'_, '_>,
    objects: &Objects,
    key: &Prefix<'_>,
) -> Result<Source, Exit> {
    let Search { invocation, progress, .. } = search;
    if invocation.flags.is_changed("snapshot") {
        return state_in_snapshot(Source::open(invocation, key, Target::Newest, progress)?, objects, key);
    }
    progress.line(|| "searching for the deletion".to_owned());
    let (name, mut began) = (objects.name(), last_deletion(invocation, objects, key)?);
    loop {
        if !invocation.flags.is_changed("backup-url") && key.is_compacted(began - 1) {
            return Err(rejected(format_args!(
                "namespace {name} was deleted at revision {began} or earlier, and the state before that is compacted: \
                 add --backup-url or --snapshot"
            )));
        }
        let source = Source::open(invocation, key, Target::Revision(began - 1), progress)?;
        match Registry::earlier(key.session, &objects.root, &source).get_key(&key.key)? {
            Some(object) if object.is_terminating() => began = object.kv.mod_revision,
            Some(Object { metadata: None, .. }) => {
                return Err(rejected(format_args!(
                    "the Namespace object is encrypted or cannot be decoded, so it is unknown which of its updates began \
                     the deletion. List them with `changes {} --exact --since 0`, and give the revision before that \
                     update as --to-revision",
                    objects.key()
                )));
            }
            _ => return Ok(source),
        }
    }
}

/// The snapshot's newest state with an active namespace. If there is none, [`phase`] rejects the result.
fn state_in_snapshot(mut source: Source, objects: &Objects, key: &Prefix<'_>) -> Result<Source, Exit> {
    let view = source.view.as_ref().expect("a snapshot has a view");
    let (mut is_active, mut revision) = (false, source.revision);
    let mut records = view.export_records().map_err(Exit::error)?;
    while let Some(record) = records.try_next().map_err(Exit::error)? {
        let Some(kv) = KeyValue::decode(record.stored).ok().filter(|kv| kv.key == key.key) else { continue };
        let was_active = is_active;
        is_active = Metadata::of(&kv.value).is_some_and(|metadata| !metadata.is_terminating);
        if is_active {
            revision = source.revision;
        } else if was_active {
            revision = record.revision.main - 1;
        }
    }
    drop(records);
    if revision < view.compact_revision() {
        return Err(rejected(format_args!(
            "the snapshot's history begins after the deletion of namespace {}",
            objects.name()
        )));
    }
    source.revision = revision;
    Ok(source)
}

/// A revision of the last deletion.
fn last_deletion(invocation: &Invocation<'_>, objects: &Objects, key: &Prefix<'_>) -> Result<i64, Exit> {
    let (name, current) = (objects.name(), Registry::current(key, &objects.root)?);
    let (mut tracker, object) = (Tracker::default(), current.get_key(&key.key)?);
    let compacted = replay(key, 0, current.revision, |event| tracker.add(event))?;
    match (tracker.found, object) {
        (Some(revision), _) => return Ok(revision),
        (None, Some(object)) if object.is_terminating() => return Ok(object.kv.mod_revision),
        (None, Some(_)) if !invocation.flags.is_changed("backup-url") => {
            return Err(rejected(format_args!(
                "namespace {name} exists, and the cluster's history has no deletion of it"
            )));
        }
        _ => {}
    }
    let mut advice = "check the name and --registry-prefix".to_owned();
    if invocation.flags.is_changed("backup-url") {
        let archive = backup_flags::open(invocation)?;
        let log = backup_log(&archive, key)?;
        // etcd's compaction may have removed a deletion at the compact revision itself.
        let (mut until, mut length) = (compacted + 1, FIRST_SEARCH_REVISIONS);
        while until > 1 {
            let after = until.saturating_sub(length).max(0);
            let gaps = log.read(after, until, &mut |events, _| {
                events.iter().filter(|event| key.covers(event)).for_each(|event| tracker.add(event));
            });
            // The last deletion may be in a gap, and an earlier one must not be taken for it.
            match (gaps.map_err(Exit::error)?.last(), tracker.found) {
                (Some(gap), found) if found < Some(*gap.end()) => {
                    let (first, last) = (gap.start(), gap.end());
                    advice = format!(
                        "the backup lacks revisions {first} to {last}; if they are new, try again after its next upload; \
                         otherwise {advice}, or give --to-revision"
                    );
                    break;
                }
                (_, Some(revision)) => return Ok(revision),
                _ => (until, length) = (after, length.saturating_mul(2)),
            }
        }
    } else if compacted > 0 {
        advice = format!(
            "the history up to revision {compacted} is compacted; add --backup-url or --snapshot, or {advice}"
        );
    }
    Err(rejected(format_args!("found no deletion of namespace {name}: {advice}")))
}

/// Passes the events that the cluster still has to `each`. Returns the revision after which none is missing.
fn replay(key: &Prefix<'_>, mut after: i64, until: i64, mut each: impl FnMut(&Event)) -> Result<i64, Exit> {
    let mut pass = |events: &[Event]| {
        events.iter().for_each(&mut each);
        Ok(())
    };
    while let Replayed::CompactedAt(revision) = key.replay(after, until, Events::All, &mut pass)? {
        after = (revision - 1).max(after + 1);
    }
    Ok(after)
}

/// Fails unless the Namespace was active in the earlier state, and can be written now.
pub(super) fn phase(states: States<'_>, key: &Prefix<'_>) -> Result<Phase, Exit> {
    let States { objects, earlier, current } = states;
    let (name, revision, as_of) = (objects.name(), earlier.revision, objects.as_of);
    let reject = |why: &str| Err(rejected(format_args!("namespace {name} {why}")));
    let Some(then) = earlier.get_key(&key.key)? else {
        return reject(&format!("did not exist at revision {revision}"));
    };
    if then.metadata.is_none() && objects.deletion.is_some() {
        return reject(
            "is encrypted, so it is unknown when its deletion began: use --namespace with --to-revision",
        );
    }
    if then.is_terminating() {
        return reject(&format!("was already being deleted at revision {revision}: choose an earlier state"));
    }
    let phase = match current.get_key(&key.key)? {
        None => Phase::Deleted,
        Some(now) if now.is_terminating() && objects.are_controllers_stopped => {
            Phase::Terminating(now.kv.mod_revision)
        }
        Some(now) if now.is_terminating() => {
            return reject(&format!(
                "is still being deleted, and the namespace controller would delete the restored objects. Wait until it \
                 is gone, or stop every kube-controller-manager and add --controllers-stopped. Without a continuous \
                 backup, run `snapshot save` now, before revision {revision} is compacted"
            ));
        }
        Some(now) if then.is_present_as(&now.kv.value) => {
            return match now.kv.create_revision > as_of {
                true => Ok(Phase::Restored),
                false => reject("exists: it was not deleted, or is already restored"),
            };
        }
        Some(Object { metadata: None, .. }) => {
            return reject("exists: if it is being deleted, wait until it is gone");
        }
        Some(now) => {
            return reject(&format!(
                "was created again at revision {}, and its controllers would compete with the undo. To replace it with \
                 the old one, delete it, and then add --to-revision {revision}",
                now.kv.create_revision
            ));
        }
    };
    let mut was_created = false;
    replay(key, as_of, current.revision, |event| {
        was_created |= event.kv.as_ref().is_some_and(|kv| kv.create_revision > as_of);
    })?;
    match was_created {
        true => reject(&format!("was deleted again after the plan's revision {as_of}: make a new plan")),
        false => Ok(phase),
    }
}
