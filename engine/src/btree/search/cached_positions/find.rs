//! Finding the positions of a batch of keys in a view. Any thread may do this.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use super::child_search::{CELL_BYTES, ChildSearch};
use super::{CachedPosition, CachedPositions, NO_LEAF, fingerprint};
use crate::btree::cache::read_mode::{Misses, OnMiss, ReadContext, ReadMode};
use crate::btree::page::cell::POINTER_BYTES;
use crate::btree::page::extension::next_header;
use crate::btree::page::patches::{Patch, TABLE_ENTRY_BYTES};
use crate::btree::page::{ExpectedPage, Lines, NEWEST_EPOCH, Page, PageRef};
use crate::btree::pager::Pager;
use crate::btree::search::read::{BucketView, ReadTxn};
use crate::limits::PAGE_BYTES;
use crate::mmap::{prefetch, prefetch_together};
use crate::schema::Bucket;

/// The number of searches whose cache misses overlap. So many keys are a *group*.
const GROUP_KEYS: usize = 16;
/// If a whole group lies in fewer leaves, the writer finds them in its CPU cache and needs no positions.
const MIN_LEAVES: usize = 3;
/// The leaves that are prefetched while one is searched.
const SEARCHES_AHEAD: usize = 4;
/// The usual length of a value.
const VALUE_BYTES: usize = 24;

/// One element for each key of a group. It is `None` beyond the last key, and after a page that cannot be read.
type Group<T> = [Option<T>; GROUP_KEYS];

/// What a search for positions does with pages that are not in the page cache.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissingLeaves {
    /// Their keys get no positions. Other threads load these pages in parallel.
    Skip,
    /// It reads them together, and waits.
    Read,
}

impl ReadTxn {
    /// The positions for changes of `keys`, in this order. A key whose pages cannot be read gets a useless position.
    pub(crate) fn find_positions(
        &self,
        bucket: Bucket,
        keys: &[&[u8]],
        missing: MissingLeaves,
    ) -> CachedPositions {
        assert!(keys.len() < usize::from(NO_LEAF), "the index of a leaf has 16 bits");
        let pager = &self.view.pager;
        let misses = Misses::default();
        let view = BucketView { context: context(pager, &misses, missing), ..self.bucket(bucket) };
        let root = match view.root_page() {
            Ok(Some(root)) if !root.is_leaf() => root,
            _ => return CachedPositions::default(),
        };

        let mut cached = CachedPositions {
            trust: None,
            pager: Some(Arc::downgrade(pager)),
            bucket: bucket.0,
            epoch: self.view.epoch,
            fingerprints: keys.iter().map(|key| fingerprint(key)).collect(),
            positions: vec![CachedPosition::UNKNOWN; keys.len()],
            leaves: Vec::with_capacity(keys.len()),
            next: AtomicUsize::new(0),
        };
        if !cached.find_leaves(view, root, keys) {
            return CachedPositions::default();
        }
        if missing == MissingLeaves::Read && pager.checks_cache() {
            pager.read_missing(cached.leaves.iter().filter_map(|leaf| leaf.file_page()));
        }
        cached.search_arena_leaves(pager, keys);
        cached
    }
}

fn context<'m>(pager: &Pager, misses: &'m Misses, missing: MissingLeaves) -> ReadContext<'m> {
    let skips = missing == MissingLeaves::Skip && pager.is_cold_for_keys();
    let on_miss = if skips { OnMiss::Fail } else { OnMiss::Fault };
    ReadContext { mode: ReadMode { on_miss, ..ReadMode::default() }, misses }
}

impl CachedPositions {
    /// Searches the branches, and lists the leaves. Returns false if the first keys are in too few leaves.
    fn find_leaves<'t>(&mut self, view: BucketView<'t>, root: Page<'t>, keys: &[&[u8]]) -> bool {
        let mut table = LeafTable::new(keys.len());
        for (keys, positions) in keys.chunks(GROUP_KEYS).zip(self.positions.chunks_mut(GROUP_KEYS)) {
            let leaves = descend_together(view, root, keys, positions);
            for (position, leaf) in positions.iter_mut().zip(leaves) {
                if let Some(leaf) = leaf {
                    position.leaf = table.index_of(leaf.page, &mut self.leaves);
                }
            }
            if keys.len() == GROUP_KEYS && self.leaves.len() < MIN_LEAVES {
                return false;
            }
        }
        true
    }

    /// Searches the leaves in the arena, and notes the lines that the change of each key uses.
    fn search_arena_leaves(&mut self, pager: &Pager, keys: &[&[u8]]) {
        for position in self.positions.iter().take(SEARCHES_AHEAD) {
            self.prefetch_pointers(pager, position);
        }
        for (index, key) in keys.iter().enumerate() {
            if let Some(later) = self.positions.get(index + SEARCHES_AHEAD) {
                self.prefetch_pointers(pager, later);
            }
            let position = &mut self.positions[index];
            let Some(&leaf) = self.leaves.get(usize::from(position.leaf)) else { continue };
            let Some(page) = in_arena(pager, leaf) else { continue };

            let (bound, has_key) = page.guess_bound(key);
            position.set_bound(0, bound);
            position.leaf_lines = lines_around(page, bound);
            let lines = if has_key { lines_of_patch(page, bound - 1) } else { lines_of_extension(page) };
            let Some(lines) = lines else { continue };
            position.leaf_lines = position.leaf_lines.union(lines);
            if has_key {
                position.expects_patch = true;
                position.parent = None;
            }
        }
    }

    /// Prefetches what a search reads in a leaf of the arena: the pointers, and the table of the patches.
    #[inline]
    fn prefetch_pointers(&self, pager: &Pager, position: &CachedPosition) {
        let Some(page) = self.leaf_of(position).and_then(|leaf| in_arena(pager, leaf)) else { return };
        let end = if page.has_patches() { page.table_entry(page.len()) } else { page.pointers_end() };
        page.prefetch(page.header().get()..end);
    }
}

/// Searches the branches for a group of keys, one level for all of them at a time. Returns their leaves.
#[inline]
fn descend_together<'t>(
    view: BucketView<'t>,
    root: Page<'t>,
    keys: &[&[u8]],
    positions: &mut [CachedPosition],
) -> Group<ExpectedPage> {
    let mut children: Group<ExpectedPage> = [None; GROUP_KEYS];
    for level in (1..=root.level()).rev() {
        let mut branches: Group<Page<'t>> = [None; GROUP_KEYS];
        for ((branch, child), position) in branches.iter_mut().zip(&mut children).zip(&mut *positions) {
            if level == root.level() {
                *branch = Some(root);
            } else if let Some(expected) = child.take()
                && let Ok(page) = view.pager.page(expected, view.trust, view.context)
            {
                prefetch(page.header_and_pointers());
                position.parent = expected.page.slot();
                *branch = Some(page);
            }
        }

        let mut searches: Group<ChildSearch<'t, '_>> = [None; GROUP_KEYS];
        for ((search, branch), key) in searches.iter_mut().zip(branches).zip(keys) {
            *search = branch.map(|branch| ChildSearch::new(branch, key));
        }
        finish_in_turns(&mut searches);

        for ((search, child), position) in searches.iter().zip(&mut children).zip(&mut *positions) {
            let Some(search) = search else { continue };
            let index = search.child();
            *child = Some(view.expected_child(search.branch, index));
            position.set_bound(level, index + 1);
            if level == 1 {
                position.parent_lines = lines_around(search.branch, index + 1);
            }
        }
        prefetch_together(children.map(|child| view.pager.header_address(child?.page)));
    }
    children
}

/// Runs one step of each search in turn, so that each one's prefetch completes while the others work.
#[inline(always)]
fn finish_in_turns(searches: &mut Group<ChildSearch<'_, '_>>) {
    let mut is_searching = true;
    while is_searching {
        is_searching = false;
        for search in searches.iter_mut().flatten() {
            is_searching |= search.step();
        }
    }
}

/// A hash table of indexes in [`CachedPositions::leaves`]. A collision replaces the older index, which only costs a
/// second entry for its leaf.
struct LeafTable {
    indexes: Vec<u16>,
}

impl LeafTable {
    /// The table is this many times as long as the list of keys, so that collisions are rare.
    const ENTRIES_PER_KEY: usize = 8;
    /// 2^32 divided by the golden ratio.
    const MULTIPLIER: u32 = 0x9e37_79b9;
    /// The hash is the upper 20 bits of the product, which is enough for the longest table.
    const HASH_SHIFT: u32 = 12;

    fn new(keys: usize) -> LeafTable {
        LeafTable { indexes: vec![NO_LEAF; (LeafTable::ENTRIES_PER_KEY * keys).next_power_of_two()] }
    }

    /// The index of `leaf` in `leaves`, to which it is added if it is not found.
    #[inline]
    fn index_of(&mut self, leaf: PageRef, leaves: &mut Vec<PageRef>) -> u16 {
        let hash = leaf.stored_number().wrapping_mul(LeafTable::MULTIPLIER) >> LeafTable::HASH_SHIFT;
        let mask = self.indexes.len() - 1;
        let index = &mut self.indexes[hash as usize & mask];
        let is_listed = leaves.get(usize::from(*index)) == Some(&leaf);
        if !is_listed {
            *index = leaves.len() as u16;
            leaves.push(leaf);
        }
        *index
    }
}

/// `None` for a leaf in the file.
#[inline]
fn in_arena(pager: &Pager, leaf: PageRef) -> Option<Page<'_>> {
    Some(pager.arena_page(leaf.slot()?, leaf.header(), NEWEST_EPOCH))
}

/// The lines with the header, and with the pointers and cells on both sides of `bound`.
#[inline]
fn lines_around(page: Page<'_>, bound: usize) -> Lines {
    // A mapped page may have become corrupt, so each range is cut off at the end of the page.
    let within_page = |at: usize, bytes: usize| at.min(PAGE_BYTES - 1)..(at + bytes).min(PAGE_BYTES);
    let header = page.header().get();
    let before = bound.saturating_sub(1);

    let mut lines = Lines::of(within_page(header, page.pointers_start() - header));
    lines = lines.with(within_page(page.pointer_offset(before), 2 * POINTER_BYTES));
    for index in before..page.len().min(bound + 1) {
        lines = lines.with(within_page(page.cell_offset(index), CELL_BYTES));
    }
    lines
}

/// The lines that a patch of the entry `index` reads and writes, besides its cell. `None` if the leaf has no room.
#[inline]
fn lines_of_patch(leaf: Page<'_>, index: usize) -> Option<Lines> {
    let lines = Lines::of(leaf.next_patch(VALUE_BYTES)?);
    if !leaf.has_patches() {
        return Some(lines.with(leaf.table_entry(0)..leaf.table_entry(leaf.len())));
    }
    let entry = leaf.table_entry(index);
    let lines = lines.with(entry..entry + TABLE_ENTRY_BYTES);
    match leaf.patch(index).map(Patch::offset) {
        Some(patch) => Some(lines.with(patch..PAGE_BYTES.min(patch + CELL_BYTES))),
        None => Some(lines),
    }
}

/// The lines of the header of a leaf, and those that an extension writes. `None` if the leaf has no room.
#[inline]
fn lines_of_extension(leaf: Page<'_>) -> Option<Lines> {
    // The new cell is not known yet, so room for two usual ones counts as enough.
    let next = next_header(leaf, 2 * CELL_BYTES)?;
    let old_header = leaf.header().get()..leaf.pointers_end();
    let new_header = next.get()..next.get() + old_header.len();
    let new_cell = leaf.cells_start() - CELL_BYTES..leaf.cells_start();
    Some(Lines::of(old_header).with(new_header).with(new_cell))
}
