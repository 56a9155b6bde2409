//! Where the earlier state comes from: the cluster's history, or a backup or snapshot that is restored into a scratch
//! file.

use std::path::Path;
use std::sync::Arc;

use api::etcdserverpb as pb;
use api::mvccpb::KeyValue;
use engine::{OsFile, Store, View};
use features::backup::{Target, Time};
use server_base::admin_api::gravenpb::RevisionTimesRequest;
use state::snapshot::Compacted;

use super::super::history::Prefix;
use crate::cli::{Exit, Invocation, Progress, backup_flags, note, printable};
use crate::ctl::commands::member;
use crate::ctl::range::ZERO;
use crate::utl::load_snapshot;

/// The keys outside of the prefix that are compared with a backup or snapshot.
const SAMPLE_KEYS: i64 = 1000;

pub(super) struct Source {
    pub(super) revision: i64,
    pub(super) origin: Origin,
    /// `None` for the cluster's history.
    pub(super) view: Option<View>,
    /// Whether a sign of another cluster or history is an error.
    is_strict: bool,
    _store: Option<Store>,
}

pub(super) enum Origin {
    Cluster,
    Snapshot,
    Backup { history: String },
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Origin::Cluster => f.write_str("the cluster's history"),
            Origin::Snapshot => f.write_str("the snapshot"),
            Origin::Backup { history } => write!(f, "history {history} of the backup"),
        }
    }
}

impl Source {
    pub(super) fn of_cluster(revision: i64) -> Source {
        Source { revision, origin: Origin::Cluster, view: None, is_strict: true, _store: None }
    }

    pub(super) fn open(
        invocation: &Invocation<'_>,
        prefix: &Prefix<'_>,
        target: Target,
        progress: &mut Progress,
    ) -> Result<Source, Exit> {
        let flags = &invocation.flags;
        // `deleted` lacks the flags that only an undo needs.
        let is_strict = !(flags.is_changed("allow-other-cluster") && flags.bool("allow-other-cluster"));
        let (store, revision, origin) = if flags.is_changed("backup-url") {
            let archive = match target {
                Target::Time(_) => backup_flags::open_for_times(invocation)?,
                Target::Newest | Target::Revision(_) => backup_flags::open(invocation)?,
            };
            let plan = archive.plan(target).map_err(Exit::error)?;
            let (own, history) = (prefix.header()?.cluster_id, plan.history().to_owned());
            match archive.cluster_id(&history).filter(|_| is_strict) {
                Some(id) if id != own => {
                    return Err(foreign(format_args!(
                        "cluster {id:x} wrote it, and this is cluster {own:x}"
                    )));
                }
                _ => progress.line(|| "reading the backup".to_owned()),
            }
            let mut store = scratch_store()?;
            let mut revision = plan.restore(&mut store, Compacted::AsSaved).map_err(Exit::error)?.revision;
            // The member's times are of its own history, and by its own clock.
            if let Target::Time(time) = target
                && is_strict
                && !flags.bool("ignore-clock-jumps")
                && let Some(later) = later_revision(prefix, time, revision, flags.bool("yes"))?
            {
                store = scratch_store()?;
                let plan = archive.plan(Target::Revision(later)).map_err(Exit::error)?;
                if plan.history() != history {
                    return Err(foreign(format_args!("revision {later} is in another of its histories")));
                }
                revision = plan.restore(&mut store, Compacted::AsSaved).map_err(Exit::error)?.revision;
            }
            (store, revision, Origin::Backup { history })
        } else if flags.is_changed("snapshot") {
            let revision = revision_of(prefix, target, flags.bool("yes"))?;
            progress.line(|| "reading the snapshot".to_owned());
            let mut store = scratch_store()?;
            let member_ids =
                load_snapshot(Path::new(flags.text("snapshot")), &mut store).map_err(Exit::error)?;
            if is_strict && !members(prefix)?.iter().any(|member| member_ids.contains(&member.id)) {
                return Err(foreign("it names none of this cluster's members"));
            }
            let (oldest, newest) = (store.compact_revision().max(1), store.revision());
            let revision = revision.unwrap_or(newest);
            if !(oldest..=newest).contains(&revision) {
                return Err(Exit::error(format_args!(
                    "the snapshot has revisions {oldest} to {newest}, not {revision}"
                )));
            }
            (store, revision, Origin::Snapshot)
        } else {
            let revision =
                revision_of(prefix, target, flags.bool("yes"))?.expect("only a snapshot needs no target");
            return Ok(Source::of_cluster(revision));
        };
        let source =
            Source { revision, origin, view: Some(store.reader().view()), is_strict, _store: Some(store) };
        source.check_sample(prefix)?;
        Ok(source)
    }

    /// Fails if a current key cannot descend from what the source has under its name. The IDs do not tell, because a
    /// restored cluster may keep them.
    pub(super) fn check_descent(&self, current: &KeyValue, earlier: Option<&KeyValue>) -> Result<(), Exit> {
        let descends = current.create_revision > self.revision
            || earlier.is_some_and(|earlier| match current.mod_revision > self.revision {
                true => earlier.create_revision == current.create_revision,
                false => earlier == current,
            });
        if descends || !self.is_strict {
            return Ok(());
        }
        Err(foreign(format_args!("it disagrees with the cluster about {}", printable(&current.key))))
    }

    /// A prefix that was deleted has no keys left to compare.
    fn check_sample(&self, prefix: &Prefix<'_>) -> Result<(), Exit> {
        let Some(view) = self.view.as_ref().filter(|_| self.is_strict) else { return Ok(()) };
        let all = pb::RangeRequest { key: ZERO, range_end: ZERO, ..Default::default() };
        let request = pb::RangeRequest { limit: SAMPLE_KEYS, keys_only: true, ..all };
        let sample = match prefix.range(&request) {
            Err(failure) if failure.has_code(tonic::Code::PermissionDenied) => return Ok(()),
            response => response.map_err(Exit::error)?.kvs,
        };
        sample.iter().try_for_each(|current| {
            let earlier = view.get(&current.key, self.revision).map_err(Exit::error)?.map(|item| KeyValue {
                create_revision: item.head.create,
                mod_revision: item.head.modified,
                version: item.head.version,
                ..current.clone()
            });
            self.check_descent(current, earlier.as_ref())
        })
    }
}

/// Asks the member about a time. In doubt this is the earlier revision, because the later one may be the mistake.
fn revision_of(prefix: &Prefix<'_>, target: Target, is_applying: bool) -> Result<Option<i64>, Exit> {
    let time = match target {
        Target::Newest => return Ok(None),
        Target::Revision(revision) => return Ok(Some(revision)),
        Target::Time(time) => time,
    };
    let bounds = prefix.revisions_at(time)?;
    if bounds.at_least == 0 {
        return Err(Exit::error(format_args!(
            "the member's record of times begins after {time}: use --to-revision, another member, or --backup-url"
        )));
    }
    review_range(time, bounds.at_least, bounds.at_most, is_applying)?;
    Ok(Some(bounds.at_least))
}

/// The revision that the cluster certainly had at `time`, if it is above the backup's. A backup has the times at which
/// its writer applied the changes, which are late if that member was behind.
fn later_revision(
    prefix: &Prefix<'_>,
    time: Time,
    of_backup: i64,
    is_applying: bool,
) -> Result<Option<i64>, Exit> {
    let times = prefix.times(RevisionTimesRequest::default())?;
    let has_time = times.is_some_and(|own| own.now_ms >= time.0.div_euclid(1000));
    let bounds = has_time.then(|| prefix.revisions_at(time)).transpose()?;
    let Some(bounds) = bounds.filter(|bounds| bounds.at_least > 0) else {
        note(&format!(
            "the member has no record of {time}; using revision {of_backup}, which the backup's writer had applied by \
             then. If that member was behind, this undoes earlier changes too"
        ));
        return Ok(None);
    };
    review_range(time, bounds.at_least.max(of_backup), bounds.at_most, is_applying)?;
    Ok((bounds.at_least > of_backup).then_some(bounds.at_least))
}

/// Says that the earliest of several possible revisions is used.
fn review_range(time: Time, earliest: i64, latest: i64, is_applying: bool) -> Result<(), Exit> {
    // The revision range spans the time in which the member was down or behind, so it must not be applied without review.
    if earliest < latest && is_applying {
        return Err(Exit::error(format_args!(
            "at {time} the revision was between {earliest} and {latest}: leave out --yes, and run the command in the plan"
        )));
    }
    if earliest < latest {
        note(&format!(
            "at {time} the revision was between {earliest} and {latest}; using {earliest}, which may undo earlier changes too. \
             Another member may have exact times. To choose a revision, see `changes --since {earliest}`"
        ));
    }
    Ok(())
}

/// In an unlinked file that only this user can read.
fn scratch_store() -> Result<Store, Exit> {
    let directory = std::env::temp_dir();
    let file = tempfile::tempfile_in(&directory).map_err(|error| {
        Exit::error(format_args!("cannot create a file in {}: {error}; set TMPDIR", directory.display()))
    })?;
    Store::open(Arc::new(OsFile::new(file).named(&directory)), engine::Options::default())
        .map_err(Exit::error)
}

pub(super) fn members(prefix: &Prefix<'_>) -> Result<Vec<pb::Member>, Exit> {
    Ok(member::fetch_list(prefix.session, false).map_err(Exit::error)?.members)
}

fn foreign(why: impl std::fmt::Display) -> Exit {
    Exit::error(format_args!(
        "the earlier state seems to be of another cluster or history: {why}; to use it anyway, add --allow-other-cluster"
    ))
}
