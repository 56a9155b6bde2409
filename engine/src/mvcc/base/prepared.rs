//! Lookups in the base that another thread makes for the writer. They are a third of the work of a random put.
//!
//! If a key has no head in a view, the base has its state. Every later change gives it a head, and that stays until the
//! sweep may pass the view's revision. Until then the state is still the newest if the writer finds no head either.

use std::collections::HashMap;

use bytes::Bytes;

use super::{BaseState, Numbers};
use crate::error::Error;
use crate::mvcc::{Contents, Head, Store, View};

/// This bounds the memory.
const MAX_KEYS: usize = 32 << 10;

/// The result of [`View::find_base_heads`]. It never changes the result of a write, and pins no view.
#[derive(Default)]
pub struct BaseHeads {
    revision: i64,
    /// `None` for a key that does not exist.
    heads: HashMap<Bytes, Option<Head>>,
}

impl BaseHeads {
    /// The state of a key that has no head, if it is known.
    #[inline]
    pub(in crate::mvcc) fn get(&self, key: &[u8], base: &BaseState) -> Option<Option<Head>> {
        if self.heads.is_empty() || base.history_from > self.revision {
            return None;
        }
        self.heads.get(key).copied()
    }
}

impl View {
    /// Looks up keys that will be changed, unless the puts are blind or may wait for the device. The writer repeats a
    /// lookup that fails.
    pub fn find_base_heads(&self, keys: impl Iterator<Item = Bytes>) -> BaseHeads {
        let contents = self.contents().verifying();
        let puts_read = |base: &BaseState| base.data_bytes > 0 && base.last_blind_put < base.floor.main;
        if !contents.base().is_some_and(puts_read) || contents.is_cold() {
            return BaseHeads::default();
        }
        let heads = contents.base_heads(keys.take(MAX_KEYS)).unwrap_or_default();
        BaseHeads { revision: contents.revision(), heads }
    }
}

impl Contents<'_> {
    fn base_heads(&self, keys: impl Iterator<Item = Bytes>) -> Result<HashMap<Bytes, Option<Head>>, Error> {
        // Neighbors share their pages, which are then in the CPU's cache.
        let mut keys = Vec::from_iter(keys);
        keys.sort_unstable();
        let mut heads = HashMap::with_capacity(keys.len());
        for key in keys {
            if self.head(&key)?.is_none() {
                let head = self.base_state(&key, Numbers::Exact)?.map(|found| found.head);
                heads.insert(key, head);
            }
        }
        Ok(heads)
    }
}

impl Store {
    /// Replaces the lookups that the writer uses until the next [`Store::publish`]. They must be of this store.
    pub fn offer_base_heads(&mut self, heads: BaseHeads) {
        self.sweep.base_heads = heads;
    }
}
