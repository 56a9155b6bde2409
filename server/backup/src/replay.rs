//! Pieces done to a store, up to a moment.

use std::collections::BTreeSet;

use api::{leasepb, mvccpb};
use engine::{Revision, Store, SystemBucket};
use prost::Message as _;
use snapshot::Compacted;

use crate::catalog::Name;
use crate::effects::{BUCKETS, Effect, Entry, Source};
use crate::{Error, Mark, Target};

/// Of a lease that came and went within a recalled stretch, so that nobody knows its own.
const UNKNOWN_TTL_SECONDS: i64 = 60;

/// What a restore has come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The newest revision, before it was raised.
    pub revision: i64,
    /// Set if the moment lies in a stretch of which only the keys were recorded. Users, roles and alarms are then those of
    /// this earlier revision, and leases those from both ends of the stretch.
    pub only_keys_after: Option<i64>,
}

pub(crate) struct Replay<'s> {
    store: &'s mut Store,
    target: Target,
    /// After the last whole entry.
    at: Mark,
    last_record: Option<Revision>,
    is_done: bool,
    /// Of the piece at hand, for errors.
    name: String,
}

impl<'s> Replay<'s> {
    pub(crate) fn new(store: &'s mut Store, target: Target) -> Self {
        Replay { store, target, at: Mark::default(), last_record: None, is_done: false, name: String::new() }
    }

    pub(crate) fn piece(&mut self, history: &str, name: Name, mut contents: &[u8]) -> Result<(), Error> {
        self.name = name.below(history);
        match name {
            Name::Part { at, is_last, .. } => {
                self.effects(contents, at.revision)?;
                if is_last {
                    // Compaction may have dropped all that was written last.
                    self.store.raise_revision(at.revision);
                    self.at = at;
                }
            }
            Name::Log { from, to } => {
                self.agree(from)?;
                while !self.is_done && self.at.index < to.index {
                    let entry = Entry::take(&mut contents).ok_or_else(|| self.garbled())?;
                    self.entry(entry, from)?;
                }
            }
        }
        Ok(snapshot::keep_if_many(self.store)?)
    }

    pub(crate) fn finish(self, compacted: Compacted) -> Result<Restored, Error> {
        let revision = self.store.revision();
        snapshot::compact(self.store, self.store.compact_revision(), compacted)?;
        self.store.store_all()?;
        Ok(Restored { revision, only_keys_after: (revision > self.at.revision).then_some(self.at.revision) })
    }

    /// `from` is where the entry's piece begins.
    fn entry(&mut self, entry: Entry<'_>, from: Mark) -> Result<(), Error> {
        let Entry { mark, source, effects } = entry;
        if mark.index <= self.at.index {
            return self.agree(mark);
        }
        if source != Source::Recalled && mark.index - 1 != self.at.index {
            return Err(self.garbled());
        }
        if effects.is_empty() || !self.target.precedes(mark) {
            self.effects(effects, mark.revision)?;
            self.at = mark;
            return if self.store.revision() == mark.revision { Ok(()) } else { Err(self.garbled()) };
        }
        self.is_done = true;
        match self.target {
            Target::Revision(revision) if revision > self.at.revision => self.stop_within(effects, revision),
            Target::Time(time) if source != Source::Live && time > from.time => {
                Err(Error::NotCovered(format!(
                    "cannot restore {time}: the times of changes between {from} and {} were lost with the member that made them; \
                 choose a time outside of these, or use --to-revision",
                    mark.time
                )))
            }
            _ => Ok(()),
        }
    }

    /// Pieces that meet or overlap say the same of the state at hand.
    fn agree(&self, mark: Mark) -> Result<(), Error> {
        match mark.index != self.at.index || mark.is_same(self.at) {
            true => Ok(()),
            false => Err(Error::piece(&self.name, format!("contradicts the piece before it at {}", self.at))),
        }
    }

    /// Takes a recalled entry up to a revision, and sees to it that no key is left with a lease that does not exist.
    fn stop_within(&mut self, mut effects: &[u8], revision: i64) -> Result<(), Error> {
        let mut leases = BTreeSet::new();
        loop {
            let effect = Effect::take(&mut effects).ok_or_else(|| self.garbled())?;
            match effect {
                Effect::Record(record) if record.revision.main > revision => break,
                Effect::Record(record) => {
                    leases.extend(mvccpb::KeyValue::decode(record.stored).map(|kv| kv.lease))
                }
                _ => {}
            }
            self.effect(effect, revision)?;
        }
        for id in leases {
            let key = id.to_be_bytes();
            if self.store.system_get(SystemBucket::Lease, &key)?.is_none()
                && !self.store.contents().lease_keys(id)?.is_empty()
            {
                let lease = leasepb::Lease { id, ttl: UNKNOWN_TTL_SECONDS, remaining_ttl: 0 };
                self.store.system_put(SystemBucket::Lease, &key, &lease.encode_to_vec())?;
            }
        }
        Ok(())
    }

    fn effects(&mut self, mut effects: &[u8], newest: i64) -> Result<(), Error> {
        while !effects.is_empty() {
            let effect = Effect::take(&mut effects).ok_or_else(|| self.garbled())?;
            self.effect(effect, newest)?;
        }
        Ok(())
    }

    /// No effect speaks of a revision after `newest`.
    fn effect(&mut self, effect: Effect<'_>, newest: i64) -> Result<(), Error> {
        match effect {
            // A checkpoint may lie within a recalled stretch.
            Effect::Record(record) if record.revision.main <= self.at.revision => {}
            Effect::Record(record) => {
                if record.revision.main > newest
                    || self.last_record.replace(record.revision) >= Some(record.revision)
                {
                    return Err(self.garbled());
                }
                self.store.take_record(record)?;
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
            Effect::Compact(revision) if revision > newest => return Err(self.garbled()),
            Effect::Compact(revision) => snapshot::compact(self.store, revision, Compacted::AsSaved)?,
        }
        Ok(())
    }

    fn garbled(&self) -> Error {
        Error::piece(&self.name, format!("is garbled after revision {}", self.store.revision()))
    }
}
