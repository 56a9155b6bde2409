//! Cached positions: the searches for a batch of changes, made in a published state by any thread.
//!
//! Most of the cost of a random put is in cache misses.
//! [`ReadTxn::find_positions`](super::read::ReadTxn::find_positions) searches many keys level by level, so that their
//! misses overlap (`find`). The positions also tell the writer what to prefetch.
//!
//! The working state may have changed since, so the writer validates everything:
//!
//! - An index is a guess, which the writer compares with the keys at that place in its own page.
//! - The writer skips its descent only if the leaf is still in the working state, and has the key.
//!
//! So cached positions pin no view, and they may be of any age, for other keys or of another tree.
//!
//! Without them, commits of 64 random keys through the library take 17 % more CPU time if the keys are new, and 8 %
//! more if they are updates in an aged store.

mod child_search;
mod find;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

pub(crate) use find::MissingLeaves;

use crate::btree::page::{Lines, Page, PageRef};
use crate::btree::pager::Pager;
use crate::btree::search::descent::LeafPlace;
use crate::btree::{Tree, Trust};
use crate::limits::PAGE_BYTES;
use crate::mmap::{ArenaSlot, prefetch_together};
use crate::schema::Bucket;

/// The levels that have a guess. The pages above them are searched.
const LEVELS: usize = 6;
/// It is no valid index in [`CachedPositions::leaves`].
const NO_LEAF: u16 = u16::MAX;

/// The positions of a batch of keys in one bucket.
#[derive(Debug, Default)]
pub(crate) struct CachedPositions {
    /// It identifies the tree. `None` if there are no positions.
    pager: Option<Weak<Pager>>,
    bucket: u8,
    /// The epoch of the state that was searched.
    epoch: u64,
    /// Both lists have an element for each key, in the order of their use.
    fingerprints: Vec<u32>,
    positions: Vec<CachedPosition>,
    /// The leaves of the keys, in the order of their first keys.
    leaves: Vec<PageRef>,
    /// The index after the key that was used last. Only the writer's thread uses it.
    next: AtomicUsize,
    /// That of an operation which has begun when they were offered.
    trust: Option<Trust>,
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
    fn leaf_of(&self, position: &CachedPosition) -> Option<PageRef> {
        self.leaves.get(usize::from(position.leaf)).copied()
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

impl Tree {
    /// Replaces the cached positions for the lookups and changes of the writer. Ignores those of another tree.
    pub(crate) fn offer_positions(&mut self, positions: CachedPositions) {
        let is_own = positions.pager.as_ref().is_some_and(|pager| pager.as_ptr() == Arc::as_ptr(&self.pager));
        if is_own {
            self.positions = CachedPositions { trust: Some(self.pager.fresh_trust()), ..positions };
            self.prefetch_first_positions();
        } else {
            self.positions = CachedPositions::default();
        }
    }

    /// While the changes of a batch last: the trust with which they share the verification of a page.
    #[inline]
    pub(crate) fn trust_of_batch(&self) -> Option<Trust> {
        let CachedPositions { trust, next, positions, .. } = &self.positions;
        let trust = trust.filter(|_| next.load(Ordering::Relaxed) < positions.len())?;
        Some(self.pager.unexpired_trust(trust))
    }

    /// Call it once readers get the newest view. It drops the cached positions.
    pub(crate) fn after_publish(&mut self) {
        // The view before is usually unused now, and its slots are still in the CPU cache.
        self.pages.sweep_views();
        if self.has_cached_positions() {
            self.positions = CachedPositions::default();
        }
    }

    #[inline]
    pub(crate) fn has_cached_positions(&self) -> bool {
        self.positions.pager.is_some()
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
        let leaf = self.positions.leaf_of(position)?.slot()?;
        if !position.expects_patch || !self.pages.is_still_in_tree(leaf, self.positions.epoch) {
            return None;
        }
        let page = self.arena_page(leaf);
        let found = page.search_near(key, position.guess(page));
        found.is_ok().then_some(LeafPlace { leaf, found })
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

/// The writer prefetches the lines of the position that is this far ahead.
const DISTANCE: usize = 4;
/// Before that, it prefetches the slot states for this many positions together.
const GROUP: usize = 2 * DISTANCE;
/// The slots that a change uses: its leaf, the parent, and the parent's previous copy.
const SLOTS_PER_POSITION: usize = 3;

/// The writer's prefetches for the keys that it will change next. They only save time, so a wrong one is harmless.
impl Tree {
    /// Call it when new positions are offered.
    fn prefetch_first_positions(&self) {
        self.prefetch_group(0);
        for index in 0..DISTANCE {
            self.prefetch_position(index);
        }
    }

    /// Call it when the writer reaches the position `index`.
    #[inline]
    fn prefetch_positions_after(&self, index: usize) {
        if index.is_multiple_of(GROUP) {
            self.prefetch_group(index + GROUP);
        }
        self.prefetch_position(index + DISTANCE);
        self.prefetch_file_leaf(index + 1);
    }

    /// The change of a leaf in the file copies all of it.
    #[inline]
    fn prefetch_file_leaf(&self, index: usize) {
        let leaf = self.positions.positions.get(index).and_then(|position| self.positions.leaf_of(position));
        if let Some(leaf @ PageRef::File { .. }) = leaf {
            self.pager.cpu_prefetch(leaf, PAGE_BYTES);
        }
    }

    /// Prefetches the states of the slots of several positions, and one line of each slot, so that the TLB misses
    /// overlap.
    fn prefetch_group(&self, first: usize) {
        let arena = self.pager.arena();
        let first_line =
            |slot: Option<ArenaSlot>, lines: Lines| arena.shared_page(slot?).address(lines.offsets().next()?);

        let mut addresses = [None; SLOTS_PER_POSITION * GROUP];
        let (by_position, _) = addresses.as_chunks_mut::<SLOTS_PER_POSITION>();
        for (position, addresses) in self.positions.positions.iter().skip(first).zip(by_position) {
            let Some(leaf) = self.positions.leaf_of(position) else { continue };
            let leaf = leaf.slot();
            let parent = position.parent;
            if let Some(slot) = leaf {
                self.pages.prefetch_slot_state(slot);
            }
            if let Some(slot) = parent {
                self.pages.prefetch_slot_state(slot);
            }

            let previous_parent = parent.and_then(|parent| self.pages.previous_copy(parent));
            *addresses = [
                first_line(leaf, position.leaf_lines),
                first_line(parent, position.parent_lines),
                first_line(previous_parent.map(|previous| previous.slot), position.parent_lines),
            ];
        }
        prefetch_together(addresses);
    }

    /// Prefetches the lines that the change at one position reads and writes.
    fn prefetch_position(&self, index: usize) {
        let Some(position) = self.positions.positions.get(index) else { return };
        if let Some(leaf) = self.positions.leaf_of(position).and_then(PageRef::slot) {
            self.prefetch_lines(leaf, position.leaf_lines);
        }
        if let Some(parent) = position.parent {
            self.prefetch_previous_copy(parent, position.parent_lines);
        }
    }

    /// Prefetches the lines that bring the previous copy of a branch up to date, and the `used` ones that the writer
    /// then reads in it.
    #[inline]
    fn prefetch_previous_copy(&self, slot: ArenaSlot, used: Lines) {
        let Some(previous) = self.pages.previous_copy(slot) else { return };
        self.pages.prefetch_slot_state(previous.slot);
        if previous.changed != Lines::ALL {
            self.prefetch_lines(slot, previous.changed);
            self.prefetch_lines(previous.slot, previous.changed.union(used));
        }
    }

    #[inline]
    fn prefetch_lines(&self, slot: ArenaSlot, lines: Lines) {
        self.pager.arena().prefetch(slot, lines.offsets());
    }
}
