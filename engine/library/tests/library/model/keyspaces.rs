//! One keyspace in batches and views. `transactions.rs` uses it too.

use std::ops::Bound;

use graven::{Batch, Keyspace, Store};
use rand::RngExt as _;

use super::Test;
use super::naive::{Key, Range, Record, Write};

const NAME: &str = "k";
const PREFIX: &[u8] = b"k/";

/// The store's key for a key of the keyspace.
pub(super) fn prefixed(key: &[u8]) -> Key {
    [PREFIX, key].concat()
}

impl Range {
    /// The store's range for a range of the keyspace.
    pub(super) fn prefixed(&self) -> Range {
        let (start, end) = match self {
            Range::Key(key) => return Range::Key(prefixed(key)),
            Range::Prefix(prefix) if !prefix.is_empty() => return Range::Prefix(prefixed(prefix)),
            Range::Prefix(_) => (Bound::Unbounded, Bound::Unbounded),
            Range::Bounds(start, end) => (start.clone(), end.clone()),
        };
        let start = match start {
            Bound::Included(key) => Bound::Included(prefixed(&key)),
            Bound::Excluded(key) => Bound::Excluded(prefixed(&key)),
            Bound::Unbounded => Bound::Included(PREFIX.into()),
        };
        let end = if end == Bound::Unbounded {
            Bound::Excluded(b"k0".into())
        } else {
            end.map(|key| prefixed(&key))
        };
        Range::Bounds(start, end)
    }
}

impl Write {
    pub(super) fn prefixed(self) -> Write {
        match self {
            Write::Put(key, value, lease) => Write::Put(prefixed(&key), value, lease),
            Write::Delete(range) => Write::Delete(range.prefixed()),
        }
    }
}

impl Test<'_> {
    /// The keyspace for some of the calls, if the run uses it.
    pub(super) fn keyspace(&mut self, store: &Store) -> Option<Keyspace> {
        (self.environment.features.uses_keyspace && self.inputs.0.random())
            .then(|| store.keyspace(NAME).unwrap())
    }

    pub(super) fn use_keyspace(&mut self, store: &Store) {
        let Some(keyspace) = self.keyspace(store) else { return };
        let mut writes = [(); 3].map(|()| self.inputs.write(&self.model));
        // The inputs have no empty key, because the store rejects it.
        if let Write::Put(key, ..) | Write::Delete(Range::Key(key)) = &mut writes[0]
            && key.len() == 1
        {
            key.clear();
        }
        let mut batch = Batch::new();
        for write in &writes {
            let mut batch = batch.keyspace(&keyspace);
            match write {
                Write::Put(key, value, None) => batch.put(key, value),
                Write::Put(key, value, Some(lease)) => batch.put_with_lease(key, value, *lease),
                Write::Delete(Range::Key(key)) => batch.delete(key),
                Write::Delete(range) => batch.delete_range(range.real()),
            };
        }
        assert_eq!(store.write(&batch), self.apply(&writes.map(Write::prefixed)));

        let view = self.views.last().cloned().unwrap_or_else(|| store.view().unwrap());
        let range = self.inputs.range();
        let within = view.keyspace(&keyspace);
        let expected = self.model.range(&range.prefixed(), view.revision());
        assert_eq!(within.count(range.real()), Ok(expected.len() as u64), "{range:?}");
        let entries: Vec<_> = within.range(range.real()).map(Result::unwrap).collect();
        assert!(
            entries.iter().map(|entry| (prefixed(entry.key), Record::of(entry.clone()))).eq(expected),
            "{range:?}"
        );
        assert!(within.keys(range.real()).map(Result::unwrap).eq(entries.iter().map(|entry| entry.key)));
        entries.iter().for_each(|entry| assert_eq!(within.entry(entry.key), Ok(Some(entry.clone()))));
        let (key, mut keys) = (self.inputs.key_or_empty(), within.keys(range.real()));
        keys.seek(&key);
        assert!(
            keys.map(Result::unwrap).eq(entries.iter().map(|entry| entry.key).filter(|own| **own >= *key))
        );

        let has_keys = self.model.now().keys().any(|key| key.starts_with(PREFIX));
        assert_eq!(store.keyspaces().unwrap(), Vec::from_iter(has_keys.then_some(NAME)));
        self.outcomes.insert("keyspace");
    }
}
