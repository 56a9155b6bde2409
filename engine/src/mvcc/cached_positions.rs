//! Cached positions for writes: the lookups of a batch of keys, made before the writer needs them
//! ([`CachedPositions`]).

use super::layout::long_keys::is_long;
use super::{Reader, Store};
use crate::btree::{BucketView, CachedPositions, MissingLeaves, Weight};
use crate::schema;

/// Fewer keys are not worth the allocations.
const MIN_KEYS: usize = 4;
const MAX_KEYS: usize = 1024;
/// The searches in a smaller store have few cache misses to overlap. Tests use positions in small stores too.
const MIN_STORED_KEYS: u64 = if cfg!(any(test, debug_assertions)) { 1 } else { 50_000 };

/// The result of [`Reader::prepare_writes`]: cached positions of keys in the tree. They never change the result of a
/// write, only its cost. They pin no view.
#[derive(Debug, Default)]
pub struct WriteHints(CachedPositions);

fn has_many_heads(keys: BucketView<'_>) -> bool {
    let (live, _) = Weight::split(keys.root.count);
    live >= MIN_STORED_KEYS
}

impl Reader {
    /// Finds the leaves of the first 1,024 keys that a batch will put or delete, in the order of their use.
    /// It runs on any thread, never fails and changes nothing visible.
    pub fn prepare_writes<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) -> WriteHints {
        self.find_positions(keys, MissingLeaves::Skip)
    }

    fn find_positions<'k>(
        &self,
        keys: impl IntoIterator<Item = &'k [u8]>,
        missing: MissingLeaves,
    ) -> WriteHints {
        let keys: Vec<_> = keys.into_iter().filter(|key| !is_long(key)).take(MAX_KEYS).collect();
        if keys.len() < MIN_KEYS {
            return WriteHints::default();
        }
        WriteHints(self.view().txn().find_positions(schema::KEYS, &keys, missing))
    }

    /// Whether the store is so large that [`Reader::prepare_writes`] saves more time than it takes.
    pub fn is_worth_preparing(&self) -> bool {
        let view = self.view();
        has_many_heads(view.txn().bucket(schema::KEYS))
    }
}

impl Store {
    /// Replaces the cached positions that the writer's puts, deletes and lookups use until the next [`Store::publish`].
    pub fn offer_hints(&mut self, positions: WriteHints) {
        self.working.tree.offer_positions(positions.0);
    }

    /// Finds and offers cached positions on the writer's own thread, and reads their missing leaves together. A small
    /// store skips this. The missing pages of the sorted base are read together too.
    pub fn prepare_writes<'k>(&mut self, keys: impl IntoIterator<Item = &'k [u8]>) {
        if self.working.tables.current.is_none() && !self.puts_may_wait_for_base() {
            return self.offer_positions_of(keys);
        }
        let keys = Vec::from_iter(keys);
        if self.puts_may_wait_for_base() {
            self.load_keys(keys.clone());
        } else if keys.len() >= MIN_KEYS {
            self.contents().prefetch_entries(&keys[..keys.len().min(MAX_KEYS)]);
        }
        self.offer_positions_of(keys);
    }

    fn offer_positions_of<'k>(&mut self, keys: impl IntoIterator<Item = &'k [u8]>) {
        if has_many_heads(self.working.tree.bucket(schema::KEYS)) {
            let positions = self.reader.find_positions(keys, MissingLeaves::Read);
            self.offer_hints(positions);
        }
    }

    fn puts_may_wait_for_base(&self) -> bool {
        self.working.state.base.data_bytes > 0 && !self.sweep.puts_blindly && self.contents().is_cold()
    }

    /// Reads the missing pages of these keys in both layers.
    fn load_keys(&self, keys: Vec<&[u8]>) {
        self.reader.view().contents().fetch_each(keys, |contents, key| contents.get(key, 0).map(drop));
    }

    /// If the file exceeds the memory, this reads the missing pages of keys that will be changed, many at a time.
    pub fn load_leaves<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) {
        if !self.contents().exceeds_memory() {
            return;
        }
        let mut keys = keys.into_iter().peekable();
        while keys.peek().is_some() {
            if self.puts_may_wait_for_base() {
                self.load_keys(keys.by_ref().take(MAX_KEYS).collect());
            } else {
                self.reader.find_positions(keys.by_ref(), MissingLeaves::Read);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::MIN_STORED_KEYS;
    use crate::{Options, Store};

    #[test]
    fn a_small_store_is_not_worth_preparing() {
        let mut store = Store::open(Arc::new(crate::tests::memory_file()), Options::default()).unwrap();
        for number in 0..MIN_STORED_KEYS {
            assert!(!store.reader().is_worth_preparing());
            let mut write = store.begin();
            write.put(&number.to_be_bytes(), b"v", 0).unwrap();
            write.finish().unwrap();
            store.publish();
        }
        assert!(store.reader().is_worth_preparing());
    }
}
