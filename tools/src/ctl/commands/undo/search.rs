//! Reads the deletions from the cluster's history, and from the backup where that history is compacted.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use bytes::Bytes;
use features::backup::{ChangeLog, Target, Time};
use server_base::admin_api::gravenpb::recorder_client::RecorderClient;
use server_base::admin_api::gravenpb::{RecordRequest, RevisionTimesRequest};
use server_base::kubernetes::{Change, Deletion, DeletionId, Detail, Finder, Found, Previous};

use super::objects::Nearby;
use super::pages::Pages;
use super::rejected;
use super::source::Source;
use crate::cli::{Exit, Flags, Invocation, Progress, backup_flags, note, printable};
use crate::ctl::client::Retry;
use crate::ctl::commands::history::{Events, Prefix, Replayed, backup_log, revision_of};
use crate::ctl::range::Extent;

pub(super) const BACKUP_FLAGS: [&str; 3] = ["backup-url", "backup-key-file", "backup-ca-file"];
/// A list begins this much earlier, to see the beginning of a deletion that was under way.
const MARGIN_REVISIONS: i64 = 20_000;
const UNTIMED_REVISIONS: i64 = 2_000;
const CHUNK_REVISIONS: i64 = 100_000;

pub(super) struct Search<'a, 'i> {
    /// Gets the flags of the members' backup, once that is needed.
    pub(super) invocation: &'a mut Invocation<'i>,
    pub(super) keys: &'a Prefix<'a>,
    /// The API server's `--etcd-prefix`, with a slash at both ends.
    pub(super) root: &'a str,
    pub(super) progress: &'a mut Progress,
}

struct Reader<'a> {
    keys: &'a Prefix<'a>,
    root: &'a str,
    finder: Finder,
    /// The revisions that neither the cluster nor the backup has.
    gaps: Vec<RangeInclusive<i64>>,
}

impl<'a> Search<'a, '_> {
    /// The deletions between two revisions, and whether no revision was missing. `own` is as in `read`.
    pub(super) fn list(&mut self, after: i64, until: i64, own: Option<i64>) -> Result<(Found, bool), Exit> {
        let (start, is_given) =
            ((after - MARGIN_REVISIONS).max(1), self.invocation.flags.is_changed("backup-url"));
        let mut base = None;
        if self.keys.is_compacted(after.max(1)) && self.find_backup() {
            match self.oldest_state(start, after) {
                Ok(source) => base = Some(source),
                Err(exit) if is_given => return Err(exit),
                Err(exit) => self.note(&format!("cannot read the members' backup. {}", exit.text.trim_end())),
            }
        }
        let start = base.as_ref().map_or(start, |base| base.revision);
        let mut reader = self.read(base.as_ref(), start, until, own, after)?;
        reader.gaps.insert(0, 2..=start);
        reader.gaps.retain(|gap| !gap.is_empty() && *gap.end() > after);
        for gap in &reader.gaps {
            let (first, last) = ((after + 1).max(*gap.start()), gap.end());
            let why = if base.is_some() {
                "the backup lacks them. If they are new, try again after its next upload"
            } else {
                "--backup-url may have them"
            };
            self.note(&format!(
                "revisions {first} to {last} are compacted, so their deletions are unknown; {why}"
            ));
        }
        Ok((reader.finder.finish(), reader.gaps.is_empty()))
    }

    pub(super) fn state_before(&mut self, id: DeletionId) -> Result<Source, Exit> {
        if id.revision > self.keys.header()?.revision {
            Err(unknown(id))
        } else if !self.keys.is_compacted(id.revision - 1) {
            Ok(Source::of_cluster(id.revision - 1))
        } else if self.find_backup() {
            Source::open(self.invocation, self.keys, Target::Revision(id.revision - 1), self.progress)
        } else {
            let is_forbidden = self.invocation.flags.bool("no-backup");
            let advice = if is_forbidden { "leave out --no-backup" } else { "add --backup-url" };
            Err(rejected(format_args!("the state before deletion {id} is compacted: {advice}")))
        }
    }

    /// The deletion that follows `source`. `nearby` begins earlier, and so tells it from overlapping ones.
    pub(super) fn find(
        &mut self,
        id: DeletionId,
        source: &Source,
        nearby: &Nearby,
    ) -> Result<Deletion, Exit> {
        let base = Some(source).filter(|source| source.view.is_some());
        if let Some(own) = nearby.deletions().find(|one| one.id == id && (base.is_none() || !nearby.has_gap))
        {
            return Ok(own.clone());
        }
        // The ID is from a list of another period, or a gap in the backup hides the previous values.
        let until = self.keys.header()?.revision;
        let Reader { finder, gaps, .. } =
            self.read(base, source.revision, until, Some(id.revision), until)?;
        let deletion = finder.finish().deletions.into_iter().find(|deletion| deletion.id == id);
        let end = deletion.as_ref().map_or(id.revision, |deletion| deletion.last_revision + 1);
        // The plan reports a later gap as unchecked.
        if let Some(gap) = gaps.first().filter(|gap| *gap.start() <= end) {
            let text =
                format!("revisions {} to {} are compacted and not in the backup", gap.start(), gap.end());
            return Err(rejected(format_args!("{text}; if they are new, try again after its next upload")));
        }
        match deletion.ok_or_else(|| unknown(id))? {
            deletion if deletion.is_partial => Err(rejected(format_args!(
                "{id} is only the end of a deletion: `deleted` with an earlier --since lists its beginning"
            ))),
            deletion => Ok(deletion),
        }
    }

    /// A revision from at least this long before `revision`. Without times, [`UNTIMED_REVISIONS`] before.
    pub(super) fn earlier_by(&self, revision: i64, ms: i64) -> Result<i64, Exit> {
        let times =
            self.keys.times(RevisionTimesRequest { revisions: vec![revision], ..Default::default() })?;
        let time_ms = times.and_then(|times| times.times.first().map(|time| time.earliest_ms));
        let bounds =
            time_ms.filter(|time_ms| *time_ms > ms).map(|time_ms| Time((time_ms - ms).saturating_mul(1000)));
        let bounds = bounds.and_then(|time| self.keys.revisions_at(time).ok());
        Ok(bounds.map_or(revision - UNTIMED_REVISIONS, |bounds| bounds.at_least).max(0))
    }

    /// Whether there is a backup to read. Without `--backup-url` it asks the members, which tell only the root role.
    pub(super) fn find_backup(&mut self) -> bool {
        let (flags, session) = (&mut self.invocation.flags, self.keys.session);
        if flags.is_changed("backup-url") || flags.bool("no-backup") {
            return flags.is_changed("backup-url");
        }
        let request = RecordRequest { seconds: 1, ..RecordRequest::default() };
        let response = session.unary(Retry::Yes, RecorderClient::read, &request);
        let members = response.map(|found| found.members).unwrap_or_default();
        for setting in members.iter().flat_map(|member| &member.backup_flags) {
            if let Some(name) =
                BACKUP_FLAGS.into_iter().find(|name| *name == setting.flag && !flags.is_changed(name))
            {
                flags.set(name, setting.value.as_bytes()).expect("a text flag takes any string");
            }
        }
        let url = flags.is_changed("backup-url").then(|| printable(flags.text("backup-url")));
        if let Some(url) = &url {
            self.note(&format!(
                "the history is compacted; reading the members' backup {url}, unless you add --no-backup"
            ));
        }
        url.is_some()
    }

    pub(super) fn note(&mut self, text: &str) {
        self.progress.erase();
        note(text);
    }

    /// The backup's state at `revision`, or the first one after it. If possible, no gap follows up to `needed`.
    fn oldest_state(&mut self, revision: i64, needed: i64) -> Result<Source, Exit> {
        let (archive, own) = (backup_flags::open(self.invocation)?, self.keys.header()?.cluster_id);
        backup_log(&archive, self.keys)?;
        let ranges =
            archive.ranges().into_iter().filter(|range| !range.is_gap && range.to.revision >= revision);
        let ranges = ranges.filter(|range| archive.cluster_id(&range.history) == Some(own));
        let range = ranges.min_by_key(|range| range.to.revision < needed);
        let first =
            range.ok_or_else(|| Exit::error(format_args!("the backup ends before revision {revision}")))?;
        let target = Target::Revision(first.from.revision.max(revision));
        Source::open(self.invocation, self.keys, target, self.progress)
    }

    /// `base` is the backup's state at revision `after`. `own` is the first revision of a deletion to undo: the details
    /// that its plan needs are kept then.
    fn read(
        &mut self,
        base: Option<&Source>,
        mut after: i64,
        until: i64,
        own: Option<i64>,
        counted_after: i64,
    ) -> Result<Reader<'a>, Exit> {
        let mut finder = Finder::new(self.root.as_bytes(), own.map_or(Detail::Summary, |_| Detail::Full));
        (finder.own, finder.counted_after) = (own, counted_after);
        let mut reader = Reader { keys: self.keys, root: self.root, finder, gaps: Vec::new() };
        let mut written = HashMap::new();
        // The cluster may be compacted again meanwhile.
        while after < until {
            reader.finder.skip_routine_if_settled();
            let compacted = compact_revision(self.keys, after)?.min(until);
            let end = match base {
                _ if compacted <= after => until.min(after + CHUNK_REVISIONS),
                Some(_) => compacted.min(after + CHUNK_REVISIONS),
                None => compacted,
            };
            self.progress.line(|| format!("reading the deletions after revision {after}"));
            match base {
                _ if compacted <= after => reader.read_cluster(after, end)?,
                Some(base) => {
                    let archive = backup_flags::open(self.invocation)?;
                    let log = backup_log(&archive, self.keys)?;
                    reader.read_backup(&log, base, &mut written, after..=end)?;
                }
                None => reader.gaps.push(after + 1..=end),
            }
            after = end;
        }
        Ok(reader)
    }
}

impl Reader<'_> {
    fn read_cluster(&mut self, after: i64, until: i64) -> Result<(), Exit> {
        let keys = self.keys;
        let replayed = keys.replay(after, until, Events::WithPrevious, |events| {
            for (events, time) in keys.by_revision(events)? {
                self.add(events, (time.earliest_ms != 0 && time.latest_ms != 0).then_some(time.latest_ms));
            }
            Ok(())
        })?;
        match replayed {
            Replayed::Completely => Ok(()),
            Replayed::CompactedAt(_) => {
                Err(rejected("the history was compacted while it was read: try again"))
            }
        }
    }

    /// The log has no previous values. They are in `written`, or else in `base`. Only those of objects are needed.
    fn read_backup(
        &mut self,
        log: &ChangeLog<'_>,
        base: &Source,
        written: &mut HashMap<Bytes, KeyValue>,
        revisions: RangeInclusive<i64>,
    ) -> Result<(), Exit> {
        let (keys, (after, until)) = (self.keys, revisions.into_inner());
        let root = self.root.as_bytes();
        let mut with_previous = |event: &Event| -> Result<Event, Exit> {
            let kv = event.kv.clone().unwrap_or_default();
            let (key, is_deletion) =
                (Prefix::new(keys.session, &kv.key, Extent::One), event.r#type() == EventType::Delete);
            let is_needed = is_deletion || server_base::kubernetes::deletion_timestamp(&kv.value).is_some();
            let mut prev_kv = written.remove(&kv.key);
            if prev_kv.is_none() && is_needed {
                prev_kv = Pages::new(&key, base.view.as_ref(), base.revision).next()?;
            }
            if !is_deletion {
                let value =
                    if kv.lease == 0 && kv.key.starts_with(root) { kv.value.clone() } else { Bytes::new() };
                written.insert(kv.key.clone(), KeyValue { value, ..kv });
            }
            Ok(Event { prev_kv, ..event.clone() })
        };
        let mut result = Ok(());
        let gaps = log.read(after, until, &mut |events, period| {
            let events = events.iter().filter(|event| keys.covers(event)).map(&mut with_previous);
            match events.collect::<Result<Vec<_>, _>>() {
                Ok(events) => self.add(&events, Some(period.start().0 / 1000)),
                Err(exit) => result = Err(exit),
            }
        });
        self.gaps.extend(gaps.map_err(Exit::error)?);
        result
    }

    /// The events of one revision.
    fn add(&mut self, events: &[Event], time_ms: Option<i64>) {
        let changes = events.iter().filter_map(|event| {
            let kv = event.kv.as_ref()?;
            let previous = event.prev_kv.as_ref().map(|old| {
                let KeyValue { lease, create_revision, mod_revision, version, .. } = *old;
                Previous { value: &old.value, lease, create_revision, mod_revision, version }
            });
            let value = (event.r#type() == EventType::Put).then_some(&kv.value[..]);
            Some(Change { key: &kv.key, value, previous })
        });
        if let Some(first) = events.first() {
            self.finder.add(revision_of(first), time_ms, &changes.collect::<Vec<_>>());
        }
    }
}

pub(super) fn check_backup_flags(flags: &Flags) -> Result<(), Exit> {
    match flags.bool("no-backup") && flags.is_changed("backup-url") {
        true => Err(Exit::bad_args("give only one of --no-backup and --backup-url")),
        false => Ok(()),
    }
}

fn unknown(id: DeletionId) -> Exit {
    rejected(format_args!(
        "found no deletion {id} in this cluster: `deleted` with the same prefix lists the IDs"
    ))
}

/// The cluster's compact revision, if it is above `revision`.
fn compact_revision(keys: &Prefix<'_>, revision: i64) -> Result<i64, Exit> {
    if !keys.is_compacted(revision) {
        return Ok(0);
    }
    Ok(match keys.replay(0, revision + 1, Events::Deletions, |_| Ok(()))? {
        Replayed::CompactedAt(compacted) => compacted,
        Replayed::Completely => 0,
    })
}
