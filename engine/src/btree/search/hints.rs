//! Hints: the searches and the leaf copies for a batch of changes, made in a published state by any thread.
//!
//! Most of the cost of a random put is in cache misses, in the copy of its leaf and in the checksum of that copy.
//! [`ReadTxn::prepare`] searches many keys level by level, so that their misses overlap. If the writer would have to
//! copy a whole leaf, it copies that into a slot that the writer has lent (`slot_pool`), and verifies the copy.
//!
//! The working state may have changed since, so the writer validates everything:
//!
//! - An index is a guess, which the writer compares with the keys at that place in its own page.
//! - A copy replaces a leaf only if the writer's own branch refers to the source of the copy, and the source was not
//!   reused. A slot counts as reused if it was allocated or extended after the state was published. A file page gets
//!   into the tree only through a checkpoint, so it was not reused unless one has completed since.
//!
//! So hints pin no view, and they may be of any age, for other keys or of another tree.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mutants::fault;

use super::child_search::{CELL_BYTES, ChildSearch};
use super::read::{BucketView, ReadTxn};
use crate::btree::cache::read_mode::{Misses, OnMiss, ReadContext, ReadMode};
use crate::btree::extend::next_header;
use crate::btree::page::{Page, Ref, SLOT_BYTES};
use crate::btree::shared::{ExpectedPage, Shared};
use crate::btree::space::previous_copies::Lines;
use crate::btree::space::slot_pool::SlotPool;
use crate::btree::tree::Tree;
use crate::limits::PAGE_BYTES;
use crate::mmap::{LentSlot, prefetch, prefetch_together};
use crate::schema::Bucket;

/// The levels that have a guess. The pages above them are searched.
const LEVELS: usize = 6;
/// The searches whose cache misses overlap.
const INTERLEAVED_KEYS: usize = 16;
/// The fewest leaves of that many keys for which hints are made.
const MIN_LEAVES: usize = 3;
/// The leaves that are prefetched while one is copied and searched.
const LEAVES_AHEAD: usize = 2;
/// The writer prefetches for the hint that is this far ahead.
const PREFETCH_DISTANCE: usize = 4;
/// Before that, it prefetches the slot states for this many hints together.
const PREFETCH_GROUP: usize = 2 * PREFETCH_DISTANCE;

#[derive(Debug, Default)]
pub(crate) struct TreeHints {
    /// It identifies the tree, and gets the unused slots back.
    pool: Option<Arc<SlotPool>>,
    bucket: u8,
    /// The epoch of the state that was searched.
    epoch: u64,
    /// By key, in the order of their use.
    fingerprints: Vec<u32>,
    paths: Vec<PathHint>,
    leaves: Vec<Leaf>,
    /// The index after the key that was used last. Only the writer's thread uses it.
    next: AtomicUsize,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::btree) struct PathHint {
    /// By level: the number of entries that are not above the key.
    bounds: [u16; LEVELS],
    /// The index in [`TreeHints::leaves`].
    leaf: u16,
    /// For prefetching: the branch above the leaf, and the lines that the writer reads in it and in the leaf.
    parent: Ref,
    parent_lines: Lines,
    leaf_lines: Lines,
    /// The other lines that it needs to extend the leaf.
    extended_lines: Lines,
}

/// Which leaves are copied in advance, unless the writer can extend them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Copies {
    /// The leaves in the arena change so often that the writer has their previous copies.
    FileLeaves,
    AllLeaves,
}

#[derive(Debug)]
struct Leaf {
    source: ExpectedPage,
    /// `None` if no copy was made, or the writer has taken it.
    copy: Option<LentSlot>,
}

impl Leaf {
    #[inline]
    fn prefetch(&self, shared: &Shared) {
        let ExpectedPage { page, checksum, .. } = self.source;
        if let Some(copy) = &self.copy {
            shared.cpu_prefetch(page, PAGE_BYTES);
            shared.arena().prefetch(copy.slot(), Lines::ALL.offsets());
        } else if let Some(slot) = page.slot_with(checksum) {
            prefetch(shared.arena_page(slot, checksum).header_bytes());
        }
    }

    /// If the leaf cannot be read, its slot returns to the pool.
    fn fill_copy(&mut self, view: BucketView<'_>) {
        let (shared, Some(slot)) = (view.shared, &mut self.copy) else { return };
        let context = context(shared, view.context.misses);
        if shared.copy_page(self.source, shared.arena().lent_page_mut(slot), context).is_err() {
            shared.slot_pool.slots().extend(self.copy.take());
        }
    }
}

impl PathHint {
    const NONE: PathHint = PathHint {
        bounds: [0; LEVELS],
        leaf: u16::MAX,
        parent: Ref::NONE,
        parent_lines: Lines::NONE,
        leaf_lines: Lines::NONE,
        extended_lines: Lines::NONE,
    };

    /// The argument of [`Page::search_near`] and [`Page::child_near`].
    #[inline]
    pub(in crate::btree) fn guess(&self, page: Page<'_>) -> Option<usize> {
        self.bounds.get(usize::from(page.level())).map(|bound| usize::from(*bound))
    }

    fn set_bound(&mut self, level: u8, bound: usize) {
        if let Some(known) = self.bounds.get_mut(usize::from(level)) {
            *known = bound as u16;
        }
    }
}

impl ReadTxn {
    /// Hints for changes of `keys`, in this order. A key whose pages cannot be read gets a useless hint.
    pub(crate) fn prepare(&self, bucket: Bucket, keys: &[&[u8]], copies: Copies) -> TreeHints {
        assert!(keys.len() < usize::from(u16::MAX), "the index of a leaf has 16 bits");
        let shared = &self.view.shared;
        let misses = Misses::default();
        let view = BucketView { context: context(shared, &misses), ..self.bucket(bucket) };
        let Ok(Some(root)) = view.root_page() else { return TreeHints::default() };
        if root.is_leaf() {
            return TreeHints::default();
        }
        let mut hints = TreeHints {
            pool: Some(Arc::clone(&shared.slot_pool)),
            bucket: bucket.0,
            epoch: self.view.epoch,
            fingerprints: keys.iter().map(|key| fingerprint(key)).collect(),
            paths: vec![PathHint::NONE; keys.len()],
            leaves: Vec::with_capacity(keys.len()),
            next: AtomicUsize::new(0),
        };
        if !hints.find_leaves(view, root, keys) {
            return TreeHints::default();
        }
        hints.borrow_slots(shared, copies);
        hints.visit_leaves(view, keys);
        hints
    }
}

impl TreeHints {
    /// Returns false if the first keys are in so few leaves that the writer finds them in its CPU cache.
    fn find_leaves<'t>(&mut self, view: BucketView<'t>, root: Page<'t>, keys: &[&[u8]]) -> bool {
        // A hash table of indexes in `leaves`. A collision only costs a second copy.
        let mut known = vec![u16::MAX; (8 * keys.len()).next_power_of_two()];
        for (keys, paths) in keys.chunks(INTERLEAVED_KEYS).zip(self.paths.chunks_mut(INTERLEAVED_KEYS)) {
            let mut below = [None::<ExpectedPage>; INTERLEAVED_KEYS];
            for level in (1..=root.level()).rev() {
                let mut found = [None::<Page<'t>>; INTERLEAVED_KEYS];
                for ((found, below), path) in found.iter_mut().zip(&mut below).zip(&mut *paths) {
                    let branch = match below.take() {
                        None if level == root.level() => root,
                        None => continue,
                        Some(expect) => {
                            let Ok(branch) = view.shared.page(expect, view.trust, view.context) else {
                                continue;
                            };
                            prefetch(branch.header_bytes());
                            path.parent = expect.page;
                            branch
                        }
                    };
                    *found = Some(branch);
                }
                let mut searches = [None; INTERLEAVED_KEYS];
                for ((search, branch), key) in searches.iter_mut().zip(found).zip(keys) {
                    *search = branch.map(|branch| ChildSearch::new(branch, key));
                }
                let mut is_searching = true;
                while std::mem::take(&mut is_searching) {
                    for search in searches.iter_mut().flatten() {
                        is_searching |= search.step();
                    }
                }
                for ((search, below), path) in searches.iter().zip(&mut below).zip(&mut *paths) {
                    let Some(search) = search else { continue };
                    let branch = search.branch;
                    let index = search.child();
                    *below = Some(view.expected_child(branch, index));
                    path.set_bound(level, index + 1);
                    if level == 1 {
                        path.parent_lines = lines_around(branch, index + 1);
                    }
                }
                prefetch_together(below.map(|child| view.shared.header_address(child?)));
            }
            for (path, source) in paths.iter_mut().zip(below) {
                let Some(source) = source else { continue };
                let at = (source.page.0.wrapping_mul(0x9e37_79b9) >> 12) as usize & (known.len() - 1);
                if self.leaves.get(usize::from(known[at])).is_none_or(|leaf| leaf.source.page != source.page)
                {
                    known[at] = self.leaves.len() as u16;
                    self.leaves.push(Leaf { source, copy: None });
                }
                path.leaf = known[at];
            }
            if keys.len() == INTERLEAVED_KEYS && self.leaves.len() < MIN_LEAVES {
                return false;
            }
        }
        true
    }

    /// Gives a slot to each leaf that the writer would have to copy as a whole. [`TreeHints::visit_leaves`] fills them.
    fn borrow_slots(&mut self, shared: &Shared, copies: Copies) {
        let needs_copy = |leaf: &&mut Leaf| match leaf.source.page.slot_with(leaf.source.checksum) {
            Some(slot) => {
                copies == Copies::AllLeaves
                    && next_header(shared.arena_page(slot, leaf.source.checksum), 2 * CELL_BYTES).is_none()
            }
            None => true,
        };
        let leaves: Vec<_> = self.leaves.iter_mut().filter(needs_copy).collect();
        if leaves.is_empty() {
            return;
        }
        let slots = shared.slot_pool.take(leaves.len());
        for (leaf, slot) in leaves.into_iter().zip(slots.into_iter().rev()) {
            leaf.copy = Some(slot);
        }
    }

    /// Copies and searches each leaf while the next ones are prefetched.
    fn visit_leaves(&mut self, view: BucketView<'_>, keys: &[&[u8]]) {
        let shared = view.shared;
        let mut visited = 0;
        self.leaves.iter().take(LEAVES_AHEAD).for_each(|leaf| leaf.prefetch(shared));
        for (key, path) in keys.iter().zip(&mut self.paths) {
            // The leaves are in the order of their first keys.
            if usize::from(path.leaf) == visited {
                if let Some(later) = self.leaves.get(visited + LEAVES_AHEAD) {
                    later.prefetch(shared);
                }
                self.leaves[visited].fill_copy(view);
                visited += 1;
            }
            let Some(Leaf { source, copy }) = self.leaves.get(usize::from(path.leaf)) else { continue };
            let leaf = match (copy, source.page.slot_with(source.checksum)) {
                (Some(copy), _) => shared.arena_page(copy.slot(), 0),
                (None, Some(slot)) => shared.arena_page(slot, source.checksum),
                (None, None) => continue,
            };
            let bound = leaf.guess_bound(key);
            path.set_bound(0, bound);
            path.leaf_lines = lines_around(leaf, bound);
            if copy.is_none() {
                path.extended_lines = lines_of_extension(leaf);
            }
        }
        assert_eq!(visited, self.leaves.len(), "each borrowed slot has its copy");
    }

    #[cfg(test)]
    pub(in crate::btree) fn give_to_wrong_keys(&mut self) {
        self.paths.reverse();
    }

    /// The index of the hint for `key`. It is usually the next one, or the last one again.
    #[inline]
    fn position(&self, key: &[u8]) -> Option<usize> {
        let wanted = fingerprint(key);
        let next = self.next.load(Ordering::Relaxed);
        let from = next.saturating_sub(1);
        let later = &self.fingerprints[from..];
        if later.get(1) == Some(&wanted) {
            return Some(from + 1);
        }
        // `contains` compares several at once, and most keys that get here have no hint.
        later.contains(&wanted).then(|| from + later.iter().take_while(|other| **other != wanted).count())
    }
}

impl Drop for TreeHints {
    fn drop(&mut self) {
        if let Some(pool) = &self.pool {
            pool.slots().extend(self.leaves.drain(..).filter_map(|leaf| leaf.copy));
        }
    }
}

impl Tree {
    /// Replaces the hints for the lookups and changes of the writer.
    pub(crate) fn offer_hints(&mut self, hints: TreeHints) {
        let is_own = hints.pool.as_ref().is_some_and(|pool| Arc::ptr_eq(pool, &self.shared.slot_pool));
        self.hints = if is_own { hints } else { TreeHints::default() };
        if is_own {
            self.prefetch_group(0);
            (0..PREFETCH_DISTANCE).for_each(|index| self.prefetch_hint(index));
        }
    }

    /// Call it once readers get the newest view. It drops the hints, and lends as many slots as the next ones may need.
    pub(crate) fn after_publish(&mut self) {
        // The view before is usually unused now, and its slots are still in the CPU cache.
        self.pages.sweep_views();
        if self.hints.pool.is_some() {
            self.hints = TreeHints::default();
        }
        self.pages.refill_pool();
    }

    #[inline]
    pub(crate) fn has_hints(&self) -> bool {
        self.hints.pool.is_some()
    }

    #[inline]
    pub(in crate::btree) fn hint_for(&self, bucket: Bucket, key: &[u8]) -> Option<PathHint> {
        if !self.has_hints() || self.hints.bucket != bucket.0 {
            return None;
        }
        let index = self.hints.position(key)?;
        if self.hints.next.load(Ordering::Relaxed) != index + 1 {
            self.hints.next.store(index + 1, Ordering::Relaxed);
            if index.is_multiple_of(PREFETCH_GROUP) {
                self.prefetch_group(index + PREFETCH_GROUP);
            }
            self.prefetch_hint(index + PREFETCH_DISTANCE);
        }
        Some(self.hints.paths[index])
    }

    /// Prefetches the states of the slots of several hints, and one line of each slot, so that the TLB misses overlap.
    fn prefetch_group(&self, first: usize) {
        let arena = self.shared.arena();
        let address = |slot, lines: Lines| arena.shared_page(slot).address(lines.offsets().next()?);
        let mut addresses = [None; 3 * PREFETCH_GROUP];
        for (path, addresses) in self.hints.paths.iter().skip(first).zip(addresses.as_chunks_mut().0) {
            let Some(Leaf { source, copy }) = self.hints.leaves.get(usize::from(path.leaf)) else { continue };
            let source = source.page.slot();
            let parent = path.parent.slot();
            source.into_iter().chain(parent).for_each(|slot| self.pages.prefetch_slot_state(slot));
            *addresses = [
                copy.as_ref().map(LentSlot::slot).or(source).and_then(|leaf| address(leaf, path.leaf_lines)),
                parent.and_then(|parent| address(parent, path.parent_lines)),
                parent.and_then(|parent| address(self.pages.previous_copy(parent)?.0, path.parent_lines)),
            ];
        }
        prefetch_together(addresses);
    }

    fn prefetch_hint(&self, index: usize) {
        let Some(path) = self.hints.paths.get(index) else { return };
        let arena = self.shared.arena();
        let prefetch = |slot, lines: Lines| arena.prefetch(slot, lines.offsets());
        // The writer reads `lines` in the previous copy of a page, if it has one.
        let prefetch_previous = |slot, lines| {
            let (previous, changed) = self.pages.previous_copy(slot)?;
            self.pages.prefetch_slot_state(previous);
            if changed != Lines::ALL {
                prefetch(slot, changed);
                prefetch(previous, changed.union(lines));
            }
            Some(())
        };
        if let Some(Leaf { source, copy }) = self.hints.leaves.get(usize::from(path.leaf)) {
            if let Some(copy) = copy {
                self.pages.prefetch_slot_state(copy.slot());
                prefetch(copy.slot(), path.leaf_lines);
            } else if let Some(slot) = source.page.slot()
                && prefetch_previous(slot, path.leaf_lines).is_none()
            {
                prefetch(slot, path.leaf_lines.union(path.extended_lines));
            }
        }
        if let Some(parent) = path.parent.slot() {
            prefetch_previous(parent, path.parent_lines);
        }
    }

    /// The slot of a verified copy of the leaf `expect`, if the hint has one.
    #[inline]
    pub(in crate::btree) fn prepared_copy(&self, hint: &PathHint, expect: ExpectedPage) -> Option<u32> {
        let Leaf { source, copy } = self.hints.leaves.get(usize::from(hint.leaf))?;
        let is_same = (source.page, source.checksum, source.bucket, source.level)
            == (expect.page, expect.checksum, expect.bucket, expect.level);
        fault!(HintFault::IgnoresSource, let is_same = expect.level == 0);
        let copy = copy.as_ref().filter(|_| is_same)?;
        let is_current = self.pages.is_unchanged_since(expect.page, self.hints.epoch);
        fault!(HintFault::IgnoresReuse, let is_current = true);
        is_current.then(|| copy.slot())
    }

    /// Like [`Tree::copy_on_write`], if the hint has a copy.
    #[inline]
    pub(in crate::btree) fn adopt_copy(&mut self, hint: &PathHint, expect: ExpectedPage) -> Option<u32> {
        self.prepared_copy(hint, expect)?;
        let copy = self.pages.adopt(self.hints.leaves[usize::from(hint.leaf)].copy.take()?);
        self.retire_copied(expect.page, copy);
        Some(copy)
    }
}

/// While pages are missing, their keys get no hints. Other threads load these pages in parallel.
fn context<'m>(shared: &Shared, misses: &'m Misses) -> ReadContext<'m> {
    let on_miss = if shared.is_cold_for_keys() { OnMiss::Fail } else { OnMiss::Fault };
    ReadContext { mode: ReadMode { on_miss, is_scan: false }, misses }
}

/// The lines with the header, and with the entries on both sides of `bound`.
#[inline]
fn lines_around(page: Page<'_>, bound: usize) -> Lines {
    // A mapped page may have become corrupt.
    let within = |at: usize, bytes: usize| at.min(PAGE_BYTES - 1)..(at + bytes).min(PAGE_BYTES);
    let slots = page.slots_start();
    let before = bound.saturating_sub(1);
    let lines = Lines::NONE
        .with(within(page.header(), slots - page.header()))
        .with(within(slots + before * SLOT_BYTES, 2 * SLOT_BYTES));
    let cells = (before..page.len().min(bound + 1)).map(|index| within(page.cell_at(index), CELL_BYTES));
    cells.fold(lines, Lines::with)
}

/// The lines of the header of a leaf in the arena, and those that an extension writes.
#[inline]
fn lines_of_extension(leaf: Page<'_>) -> Lines {
    let Some(next) = next_header(leaf, CELL_BYTES) else { return Lines::NONE };
    let header = leaf.header()..leaf.slots_end();
    let cells = leaf.heap_start();
    Lines::NONE.with(next..next + header.len()).with(header).with(cells - CELL_BYTES..cells)
}

/// Keys with the same fingerprint only get each other's hints.
#[inline]
fn fingerprint(key: &[u8]) -> u32 {
    let mix = |hash: u64, word: u64| (hash.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let (words, rest) = key.as_chunks::<8>();
    let last = match key.last_chunk::<8>() {
        Some(last) => u64::from_be_bytes(*last),
        None => rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    let hash = words.iter().fold(key.len() as u64, |hash, word| mix(hash, u64::from_be_bytes(*word)));
    (mix(hash, last) >> 32) as u32
}
