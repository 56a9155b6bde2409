//! Random keys, ranges, writes and conditions.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::rc::Rc;

use graven::{Condition, LeaseId};
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;
use rand_chacha::ChaCha8Rng;

use super::naive::{Key, Model, Range, Write};

pub(super) struct Inputs(pub(super) ChaCha8Rng);

impl Inputs {
    /// Few keys, so that they collide. They have the lowest and the highest byte, and some are too long for a leaf.
    pub(super) fn key(&mut self) -> Key {
        let length = self.0.random_range(1..=3);
        let mut key: Key = (0..length).map(|_| [0, 1, b'k', 0xff][self.0.random_range(0..4)]).collect();
        if self.0.random_ratio(1, 12) {
            key.splice(..0, [b'k'; 2000]);
        }
        key
    }

    pub(super) fn key_or_empty(&mut self) -> Key {
        if self.0.random_ratio(1, 8) { Key::new() } else { self.key() }
    }

    pub(super) fn range(&mut self) -> Range {
        let bound = |inputs: &mut Inputs| match inputs.0.random_range(0..5) {
            0 => Bound::Unbounded,
            1 | 2 => Bound::Included(inputs.key_or_empty()),
            _ => Bound::Excluded(inputs.key_or_empty()),
        };
        match self.0.random_range(0..6) {
            0 => Range::Key(self.key()),
            1 | 2 => Range::Prefix(self.key_or_empty()),
            _ => Range::Bounds(bound(self), bound(self)),
        }
    }

    /// Usually an existing lease.
    pub(super) fn lease(&mut self, model: &Model) -> LeaseId {
        let existing = model.leases.iter().choose(&mut self.0).filter(|_| self.0.random_ratio(7, 8));
        existing.copied().unwrap_or(LeaseId::new(-7).unwrap())
    }

    /// Some values are large enough to fill the queue of a watcher.
    pub(super) fn value(&mut self) -> Rc<[u8]> {
        match self.0.random_range(0..25) {
            0 => vec![self.0.random_range(0..2); 90_000].into(),
            1..5 => vec![self.0.random::<u8>(); self.0.random_range(3..200)].into(),
            _ => vec![self.0.random_range(0..2); self.0.random_range(0..3)].into(),
        }
    }

    /// Puts of ascending keys, without leases.
    pub(super) fn ascending_puts(&mut self) -> Vec<Write> {
        // The longer series fill several tiny segments of the base.
        let count = if self.0.random() { self.0.random_range(1..20) } else { self.0.random_range(60..120) };
        let keys = BTreeSet::from_iter((0..count).map(|_| self.key()));
        keys.into_iter().map(|key| Write::Put(key, self.value(), None)).collect()
    }

    pub(super) fn writes(&mut self, model: &Model, count: std::ops::Range<usize>) -> Vec<Write> {
        (0..self.0.random_range(count)).map(|_| self.write(model)).collect()
    }

    pub(super) fn write(&mut self, model: &Model) -> Write {
        match self.0.random_range(0..20) {
            0 => Write::Delete(self.range()),
            1..4 => Write::Delete(Range::Key(self.key())),
            4..7 => Write::Put(self.key(), self.value(), Some(self.lease(model))),
            _ => Write::Put(self.key(), self.value(), None),
        }
    }

    /// A revision that is usually readable.
    pub(super) fn revision(&mut self, model: &Model) -> i64 {
        model.of_ordinal(
            self.0.random_range(model.ordinal(model.oldest) - 2..=model.ordinal(model.revision()) + 1),
        )
    }

    /// A condition, and whether it is true.
    pub(super) fn condition(&mut self, model: &Model) -> (Condition, bool) {
        let existing = model.now().keys().choose(&mut self.0).filter(|_| self.0.random_ratio(3, 4));
        let key = existing.cloned().unwrap_or_else(|| self.key());
        let exists = model.now().contains_key(&key);
        let record = model.now().get(&key).cloned().unwrap_or_default();
        let error = [0, 0, 0, 0, 1, -1][self.0.random_range(0..6)];
        let revisions = [record.mod_revision.max(1), record.mod_revision, record.create_revision];
        let error = if revisions.iter().any(|revision| model.is_lost(revision + error)) { 0 } else { error };
        match self.0.random_range(0..9) {
            0 => (Condition::exists(key), exists),
            1 => (Condition::absent(key), !exists),
            2 => {
                let value = if error == 0 { record.value.clone() } else { self.value() };
                (Condition::value(key, &value), exists && value == record.value)
            }
            3 => (Condition::mod_revision(key, record.mod_revision + error), error == 0),
            4 => (Condition::create_revision(key, record.create_revision + error), error == 0),
            5 => (Condition::version(key, record.version + error), error == 0),
            6 => {
                let lease = record.lease.filter(|_| error == 0).unwrap_or_else(|| self.lease(model));
                (Condition::lease(key, lease), record.lease == Some(lease))
            }
            7 => {
                let range = self.range();
                (Condition::empty(range.real()), model.range(&range, model.revision()).is_empty())
            }
            _ => {
                let range = self.range();
                let revision = record.mod_revision.max(1) + error;
                let found = model.range(&range, model.revision());
                let is_true = found.iter().all(|(_, record)| record.mod_revision <= revision);
                (Condition::none_newer_than(range.real(), revision), is_true)
            }
        }
    }
}
