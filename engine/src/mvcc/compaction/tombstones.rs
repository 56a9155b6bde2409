//! Removing the heads of the tombstones that a scan drops.

use std::ops::Range;

use crate::btree::PREFETCHED_LEAVES;
use crate::error::Error;
use crate::mvcc::read::contents::decode_head;
use crate::mvcc::{Revision, Store};
use crate::schema;

/// Obsolete tombstones with their keys in the bucket `keys`, whose heads may be obsolete too.
#[derive(Default)]
pub(super) struct Tombstones {
    /// Each has the place of its key in `keys`.
    list: Vec<(Revision, Range<usize>)>,
    keys: Vec<u8>,
}

impl Tombstones {
    pub(super) fn push(&mut self, revision: Revision, tree_key: &[u8]) {
        let start = self.keys.len();
        self.keys.extend_from_slice(tree_key);
        self.list.push((revision, start..self.keys.len()));
    }

    fn by_key(&self) -> (Vec<&[u8]>, Vec<Revision>) {
        let with_keys = self.list.iter().map(|(revision, place)| (&self.keys[place.clone()], *revision));
        let mut sorted: Vec<_> = with_keys.collect();
        sorted.sort_unstable();
        sorted.into_iter().unzip()
    }
}

impl Store {
    /// Removes the heads in the order of their keys, so that neighbors share one change of their leaf.
    pub(super) fn remove_heads(&mut self, tombstones: &Tombstones) -> Result<(), Error> {
        let (keys, revisions) = tombstones.by_key();
        let mut next = 0;
        while next < keys.len() {
            self.tree.bucket(schema::KEYS).prefetch_leaves(keys[next..].iter().copied())?;
            for _ in 0..PREFETCHED_LEAVES {
                let keys = &keys[next..];
                let revisions = &revisions[next..];
                // The head of a key that was put again points to a later record, and stays.
                next += self.tree.delete_dead_in_leaf(schema::KEYS, keys, |position, head| {
                    Ok(decode_head(keys[position], head)?.revision() == revisions[position])
                })?;
            }
        }
        Ok(())
    }
}
