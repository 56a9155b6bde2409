//! Follows a checkpoint and the log after it as `replay.rs` does, with the same checks, but without a store.

use api::mvccpb::KeyValue;
use engine::{EtcdRecord, Revision};
use prost::Message as _;

use crate::backup::catalog::Name;
use crate::backup::effects::{Effect, Entry, Source};
use crate::backup::point::{Point, Time};

#[derive(Default)]
pub(crate) struct Continuity {
    /// The state after the last complete entry.
    at: Point,
    /// The revision that a store would have.
    revision: i64,
    last_record: Option<Revision>,
    /// The periods whose changes have no exact times.
    pub(crate) untimed: Vec<(Time, Time)>,
}

impl Continuity {
    /// Returns what is wrong with the object. Discard `self` after that.
    pub(crate) fn add(&mut self, name: Name, mut contents: &[u8]) -> Result<(), String> {
        match name {
            Name::Part { at, is_last, .. } => {
                self.add_effects(contents, at.revision).ok_or_else(|| self.malformed())?;
                if is_last {
                    (self.at, self.revision) = (at, at.revision);
                }
            }
            Name::Log { from, to } => {
                self.check_overlap(from)?;
                while self.at.index < to.index {
                    let entry = Entry::decode(&mut contents).ok_or_else(|| self.malformed())?;
                    if entry.point.index <= self.at.index {
                        self.check_overlap(entry.point)?;
                    } else {
                        self.add_entry(entry, from).ok_or_else(|| self.malformed())?;
                    }
                }
                self.check_overlap(to)?;
            }
        }
        Ok(())
    }

    fn add_entry(&mut self, Entry { point, source, effects }: Entry<'_>, from: Point) -> Option<()> {
        if source != Source::Reconstructed && point.index - 1 != self.at.index {
            return None;
        }
        if source != Source::Live && !effects.is_empty() {
            match self.untimed.last_mut() {
                Some((_, end)) if *end >= from.time => *end = point.time,
                _ => self.untimed.push((from.time, point.time)),
            }
        }
        self.add_effects(effects, point.revision)?;
        self.at = point;
        (self.revision == point.revision).then_some(())
    }

    fn add_effects(&mut self, mut effects: &[u8], newest: i64) -> Option<()> {
        while !effects.is_empty() {
            let revision = match Effect::decode(&mut effects)? {
                // A checkpoint may be inside a reconstructed range.
                Effect::Record(record) if record.revision.main <= self.at.revision => continue,
                Effect::Record(record) => {
                    let ascends = self.last_record.replace(record.revision) < Some(record.revision);
                    (ascends && is_valid(record)).then_some(record.revision.main)?
                }
                Effect::Compact(revision) => revision,
                Effect::System(..) | Effect::Clear => continue,
            };
            if revision > newest {
                return None;
            }
            self.revision = self.revision.max(revision);
        }
        Some(())
    }

    fn check_overlap(&self, point: Point) -> Result<(), String> {
        match point.index != self.at.index || point.is_same(self.at) {
            true => Ok(()),
            false => Err(format!("contradicts its predecessor at {}", self.at)),
        }
    }

    fn malformed(&self) -> String {
        format!("is garbled after revision {}", self.revision)
    }
}

/// Whether a store would import the record. An empty one marks a bumped revision.
fn is_valid(EtcdRecord { revision, tombstone, stored }: EtcdRecord<'_>) -> bool {
    KeyValue::decode(stored).is_ok_and(|kv| match tombstone {
        true => !kv.key.is_empty(),
        false if stored.is_empty() => true,
        false => {
            kv.mod_revision == revision.main
                && (1..=revision.main).contains(&kv.create_revision)
                && kv.version >= 1
        }
    })
}
