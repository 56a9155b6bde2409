//! Cached positions: the searches and the leaf copies for a batch of changes, made in a published state by any thread.
//!
//! Most of the cost of a random put is in cache misses, in the copy of its leaf and in the checksum of that copy.
//! [`ReadTxn::find_positions`](super::read::ReadTxn::find_positions) searches many keys level by level, so that their
//! misses overlap (`find`). If the writer would have to copy a whole leaf, it copies that into a slot that the writer
//! has lent (`space::slot_pool`), and verifies the copy. The positions also tell the writer what to prefetch
//! (`prefetch`).
//!
//! The working state may have changed since, so the writer validates everything:
//!
//! - An index is a guess, which the writer compares with the keys at that place in its own page.
//! - The writer skips its descent only if the leaf is still in the working state, and has the key.
//! - A copy replaces a leaf only if the writer's own branch refers to the source of the copy, and the source was not
//!   reused. A slot counts as reused if it was allocated or changed after the state was published. A file page gets
//!   into the tree only through a checkpoint, so it was not reused unless one has completed since.
//!
//! So cached positions pin no view, and they may be of any age, for other keys or of another tree.

mod child_search;
mod find;
mod prefetch;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mutants::fault;

use crate::btree::Tree;
use crate::btree::page::{ExpectedPage, Lines, Page};
use crate::btree::search::descent::{Descent, LeafPlace};
use crate::btree::space::slot_pool::SlotPool;
use crate::mmap::{ArenaSlot, LentSlot};
use crate::schema::Bucket;

/// The levels that have a guess. The pages above them are searched.
const LEVELS: usize = 6;
/// It is no valid index in [`CachedPositions::leaves`].
const NO_LEAF: u16 = u16::MAX;

/// The positions of a batch of keys in one bucket.
#[derive(Debug, Default)]
pub(crate) struct CachedPositions {
    /// It identifies the tree, and gets the unused slots back. `None` if there are no positions.
    pool: Option<Arc<SlotPool>>,
    bucket: u8,
    /// The epoch of the state that was searched.
    epoch: u64,
    /// Both lists have an element for each key, in the order of their use.
    fingerprints: Vec<u32>,
    positions: Vec<CachedPosition>,
    /// The leaves of the keys, in the order of their first keys.
    leaves: Vec<Leaf>,
    /// The index after the key that was used last. Only the writer's thread uses it.
    next: AtomicUsize,
}

/// Where one key was found.
#[derive(Clone, Copy, Debug)]
pub(in crate::btree) struct CachedPosition {
    /// By level: the number of cells whose keys are not above the key.
    bounds: [u16; LEVELS],
    /// The index in [`CachedPositions::leaves`], or [`NO_LEAF`].
    leaf: u16,
    /// The leaf is in the arena, and probably has the key and room for a patch. The writer then needs no branch.
    expects_patch: bool,
    /// For prefetching: the branch above the leaf if it is in the arena, and the lines that the writer uses in it and
    /// in the leaf.
    parent: Option<ArenaSlot>,
    parent_lines: Lines,
    leaf_lines: Lines,
}

#[derive(Debug)]
struct Leaf {
    source: ExpectedPage,
    /// The writer would have to copy the whole leaf.
    needs_copy: bool,
    /// `None` if no copy was made, or the writer has taken it.
    copy: Option<LentSlot>,
}

impl CachedPosition {
    const UNKNOWN: CachedPosition = CachedPosition {
        bounds: [0; LEVELS],
        leaf: NO_LEAF,
        expects_patch: false,
        parent: None,
        parent_lines: Lines::NONE,
        leaf_lines: Lines::NONE,
    };

    /// The argument of [`Page::search_near`] and [`Page::child_near`].
    #[inline]
    pub(in crate::btree) fn guess(&self, page: Page<'_>) -> Option<usize> {
        let bound = self.bounds.get(usize::from(page.level()))?;
        Some(usize::from(*bound))
    }

    fn set_bound(&mut self, level: u8, bound: usize) {
        if let Some(known) = self.bounds.get_mut(usize::from(level)) {
            *known = bound as u16;
        }
    }
}

impl CachedPositions {
    #[inline]
    fn leaf_of(&self, position: &CachedPosition) -> Option<&Leaf> {
        self.leaves.get(usize::from(position.leaf))
    }

    /// The index of the position for `key`. It is usually the next one, or the last one again.
    #[inline]
    fn index_of(&self, key: &[u8]) -> Option<usize> {
        let wanted = fingerprint(key);
        let last = self.next.load(Ordering::Relaxed).saturating_sub(1);
        let from_last = &self.fingerprints[last..];
        if from_last.get(1) == Some(&wanted) {
            return Some(last + 1);
        }
        // `contains` compares several at once, and most keys that get here have no position.
        if !from_last.contains(&wanted) {
            return None;
        }
        let distance = from_last.iter().position(|other| *other == wanted)?;
        Some(last + distance)
    }

    #[cfg(test)]
    pub(in crate::btree) fn give_to_wrong_keys(&mut self) {
        self.positions.reverse();
    }
}

impl Drop for CachedPositions {
    fn drop(&mut self) {
        if let Some(pool) = &self.pool {
            let unused_slots = self.leaves.drain(..).filter_map(|leaf| leaf.copy);
            pool.slots().extend(unused_slots);
        }
    }
}

impl Tree {
    /// Replaces the cached positions for the lookups and changes of the writer. Ignores those of another tree.
    pub(crate) fn offer_positions(&mut self, positions: CachedPositions) {
        let is_own = positions.pool.as_ref().is_some_and(|pool| Arc::ptr_eq(pool, &self.pager.slot_pool));
        if is_own {
            self.positions = positions;
            self.prefetch_first_positions();
        } else {
            self.positions = CachedPositions::default();
        }
    }

    /// Call it once readers get the newest view. It drops the cached positions, and lends as many slots as the next
    /// ones may need.
    pub(crate) fn after_publish(&mut self) {
        // The view before is usually unused now, and its slots are still in the CPU cache.
        self.pages.sweep_views();
        // Dropping the positions returns their unused slots to the pool, so it comes before the refill.
        if self.has_cached_positions() {
            self.positions = CachedPositions::default();
        }
        self.pages.refill_pool();
    }

    #[inline]
    pub(crate) fn has_cached_positions(&self) -> bool {
        self.positions.pool.is_some()
    }

    #[inline]
    pub(in crate::btree) fn cached_position(&self, bucket: Bucket, key: &[u8]) -> Option<CachedPosition> {
        let cached = &self.positions;
        if !self.has_cached_positions() || cached.bucket != bucket.0 {
            return None;
        }
        let index = cached.index_of(key)?;
        let is_same_key_again = cached.next.load(Ordering::Relaxed) == index + 1;
        if !is_same_key_again {
            cached.next.store(index + 1, Ordering::Relaxed);
            self.prefetch_positions_after(index);
        }
        Some(cached.positions[index])
    }

    /// The place of `key`, if the position expects a patch of a leaf that is still in the tree and has the key.
    #[inline]
    pub(in crate::btree) fn cached_place(&self, position: &CachedPosition, key: &[u8]) -> Option<LeafPlace> {
        let leaf = self.positions.leaf_of(position)?.source.page.slot()?;
        if !position.expects_patch || !self.pages.is_still_in_tree(leaf, self.positions.epoch) {
            return None;
        }
        let page = self.arena_page(leaf);
        let found = page.search_near(key, position.guess(page));
        found.is_ok().then_some(LeafPlace { leaf, found })
    }

    /// The slot of a verified copy of `leaf`, if the position of `descent` has one.
    #[inline]
    pub(in crate::btree) fn cached_copy(
        &self,
        descent: &Descent<'_>,
        leaf: ExpectedPage,
    ) -> Option<ArenaSlot> {
        let Leaf { source, copy, .. } = self.positions.leaf_of(descent.position.as_ref()?)?;
        let copy = copy.as_ref()?;
        let is_same_page = source.page == leaf.page && source.shape == leaf.shape;
        fault!(ShortcutFault::IgnoresSource, let is_same_page = leaf.shape.level == 0);
        if !is_same_page {
            return None;
        }
        let is_unchanged = self.pages.is_unchanged_since(leaf.page, self.positions.epoch);
        fault!(ShortcutFault::IgnoresReuse, let is_unchanged = true);
        is_unchanged.then_some(copy.slot())
    }

    /// If the position has a copy of `leaf`, makes that private and retires the leaf. The caller updates the reference.
    #[inline]
    pub(in crate::btree) fn adopt_copy(
        &mut self,
        descent: &Descent<'_>,
        leaf: ExpectedPage,
    ) -> Option<ArenaSlot> {
        self.cached_copy(descent, leaf)?;
        let lent = self.positions.leaves[usize::from(descent.position?.leaf)].copy.take()?;
        let copy = self.pages.adopt(lent);
        self.retire_copied(leaf.page, copy);
        Some(copy)
    }
}

/// A fast hash of a key. Keys with the same fingerprint only get each other's positions.
#[inline]
fn fingerprint(key: &[u8]) -> u32 {
    /// 2^64 divided by the golden ratio.
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    let mix = |hash: u64, word: u64| (hash.rotate_left(29) ^ word).wrapping_mul(MULTIPLIER);

    let (words, rest) = key.as_chunks::<8>();
    let mut hash = key.len() as u64;
    for word in words {
        hash = mix(hash, u64::from_be_bytes(*word));
    }
    // The last word may overlap the one before it.
    let last_word = match key.last_chunk::<8>() {
        Some(last) => u64::from_be_bytes(*last),
        None => rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    (mix(hash, last_word) >> 32) as u32
}
