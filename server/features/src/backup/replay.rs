//! Applies objects to a store, up to a target.

use std::collections::BTreeSet;

use api::{leasepb, mvccpb};
use engine::{Revision, Store, SystemBucket};
use prost::Message as _;
use state::snapshot::{Compacted, RestoreWriter};
use state::{lost_revisions, snapshot};

use crate::backup::catalog::Name;
use crate::backup::effects::{BUCKETS, Effect, Entry, Source};
use crate::backup::point::{Point, Target};
use crate::backup::timeline::{Jump, Timeline};
use crate::backup::{Error, Result};

/// For a lease granted and revoked within a reconstructed range, whose real TTL is unknown.
const UNKNOWN_TTL_SECONDS: i64 = 60;

/// The result of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The restored revision, before any revision bump.
    pub revision: i64,
    /// Set if the target is in a range for which only keys were recorded. Users, roles and alarms are then as of this
    /// earlier revision, and leases are those from both ends of the range.
    pub only_keys_after: Option<i64>,
}

pub(crate) struct Replay<'s> {
    store: &'s mut Store,
    writer: RestoreWriter,
    /// In history time.
    target: Target,
    timeline: &'s Timeline,
    /// The state after the last complete entry.
    at: Point,
    last_record: Option<Revision>,
    is_done: bool,
    /// The current object's name, for errors.
    name: String,
}

impl<'s> Replay<'s> {
    pub(crate) fn new(store: &'s mut Store, target: Target, timeline: &'s Timeline) -> Self {
        Replay {
            store,
            writer: RestoreWriter::start(),
            target,
            timeline,
            at: Point::default(),
            last_record: None,
            is_done: false,
            name: String::new(),
        }
    }

    pub(crate) fn apply_object(&mut self, history: &str, name: Name, mut contents: &[u8]) -> Result<()> {
        self.name = name.path(history);
        match name {
            Name::Part { at, is_last, .. } => {
                self.apply_effects(contents, at.revision)?;
                if is_last {
                    // Compaction may have removed all records of the last revision.
                    self.store.raise_revision(at.revision);
                    self.at = at;
                }
            }
            Name::Log { from, to } => {
                self.check_overlap(from)?;
                while !self.is_done && self.at.index < to.index {
                    let entry = Entry::decode(&mut contents).ok_or_else(|| self.malformed())?;
                    self.apply_entry(entry, from)?;
                    if self.is_done {
                        self.reject_backward_jump(entry.point, contents)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Reports a failed write, which is the cause of the store's later errors.
    pub(crate) fn wait_for_writes(&mut self) -> Result<()> {
        Ok(self.writer.wait(self.store)?)
    }

    pub(crate) fn finish(mut self, compacted: Compacted) -> Result<Restored> {
        self.writer.finish(self.store)?;
        let revision = self.store.revision();
        snapshot::compact(self.store, self.store.compact_revision(), compacted)?;
        self.store.checkpoint_now()?;
        Ok(Restored { revision, only_keys_after: (revision > self.at.revision).then_some(self.at.revision) })
    }

    /// `from` is the start of the entry's object.
    fn apply_entry(&mut self, entry: Entry<'_>, from: Point) -> Result<()> {
        let Entry { point, source, effects } = entry;
        if point.index <= self.at.index {
            return self.check_overlap(point);
        }
        if source != Source::Reconstructed && point.index - 1 != self.at.index {
            return Err(self.malformed());
        }
        if effects.is_empty() || !self.target.precedes(point) {
            self.apply_effects(effects, point.revision)?;
            self.at = point;
            return if self.store.revision() == point.revision { Ok(()) } else { Err(self.malformed()) };
        }
        self.is_done = true;
        match self.target {
            Target::Revision(revision) if revision > self.at.revision => self.stop_within(effects, revision),
            Target::Time(time) if source != Source::Live && time > from.time => {
                let [time, after, before] =
                    [time, from.time, point.time].map(|time| self.timeline.to_wall(time));
                Err(Error::NotCovered(format!(
                    "cannot restore {time}: the times of changes between {} and {before} were lost with the member that made them; \
                 choose a time outside of these, or use --to-revision",
                    Point { time: after, ..from }
                )))
            }
            _ => Ok(()),
        }
    }

    /// In objects of release cc8e807, an entry after the target's time may be followed by one before it.
    fn reject_backward_jump(&self, after_target: Point, mut rest: &[u8]) -> Result<()> {
        let Target::Time(time) = self.target else { return Ok(()) };
        let Some(earlier) =
            std::iter::from_fn(|| Entry::decode(&mut rest)).find(|entry| entry.point.time <= time)
        else {
            return Ok(());
        };
        let jump = Jump { from: after_target.time, to: earlier.point.time };
        Err(Error::NotCovered(format!("cannot restore {time}: {jump}; use --to-revision")))
    }

    /// Checks that adjacent or overlapping objects agree on the current state.
    fn check_overlap(&self, point: Point) -> Result<()> {
        match point.index != self.at.index || point.is_same(self.at) {
            true => Ok(()),
            false => Err(Error::object(&self.name, format!("contradicts its predecessor at {}", self.at))),
        }
    }

    /// Applies a reconstructed entry up to `revision`, and creates any lease that a key refers to but that is missing.
    fn stop_within(&mut self, mut effects: &[u8], revision: i64) -> Result<()> {
        let mut leases = BTreeSet::new();
        loop {
            let effect = Effect::decode(&mut effects).ok_or_else(|| self.malformed())?;
            match effect {
                Effect::Record(record) if record.revision.main > revision => break,
                Effect::Record(record) => {
                    leases.extend(mvccpb::KeyValue::decode(record.stored).map(|kv| kv.lease))
                }
                _ => {}
            }
            self.apply_effect(effect, revision)?;
        }
        for id in leases {
            let key = id.to_be_bytes();
            if self.store.system_get(SystemBucket::Lease, &key)?.is_none()
                && self.store.contents().count_lease_keys(id)? > 0
            {
                let lease = leasepb::Lease { id, ttl: UNKNOWN_TTL_SECONDS, remaining_ttl: 0 };
                self.store.system_put(SystemBucket::Lease, &key, &lease.encode_to_vec())?;
            }
        }
        Ok(())
    }

    fn apply_effects(&mut self, mut effects: &[u8], newest: i64) -> Result<()> {
        while !effects.is_empty() {
            let effect = Effect::decode(&mut effects).ok_or_else(|| self.malformed())?;
            self.apply_effect(effect, newest)?;
        }
        Ok(())
    }

    /// Rejects an effect with a revision after `newest`.
    fn apply_effect(&mut self, effect: Effect<'_>, newest: i64) -> Result<()> {
        match effect {
            // A checkpoint may be inside a reconstructed range.
            Effect::Record(record) if record.revision.main <= self.at.revision => {}
            Effect::Record(record) => {
                if record.revision.main > newest
                    || self.last_record.replace(record.revision) >= Some(record.revision)
                {
                    return Err(self.malformed());
                }
                if record.stored.is_empty() && self.store.revision() < record.revision.main {
                    lost_revisions::skip_to(self.store, record.revision.main)?;
                }
                self.store.import_record(record)?;
            }
            Effect::System(bucket, key, Some(value)) => self.store.system_put(bucket, key, value)?,
            Effect::System(bucket, key, None) => _ = self.store.system_delete(bucket, key)?,
            Effect::Clear => {
                for bucket in BUCKETS {
                    for (key, _) in self.store.contents().system_range(bucket)? {
                        self.store.system_delete(bucket, &key)?;
                    }
                }
            }
            Effect::Compact(revision) if revision > newest => return Err(self.malformed()),
            Effect::Compact(revision) => {
                self.writer.finish(self.store)?;
                snapshot::compact(self.store, revision, Compacted::AsSaved)?;
                // Otherwise the file would grow by the whole log.
                snapshot::sweep(self.store)?;
            }
        }
        Ok(self.writer.after_change(self.store)?)
    }

    fn malformed(&self) -> Error {
        Error::object(&self.name, format!("is garbled after revision {}", self.store.revision()))
    }
}
