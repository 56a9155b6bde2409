//! Erasure: removing the bytes of deleted entries from the file.
//!
//! | where such bytes remain | how they are removed |
//! |---|---|
//! | the unused parts of a live page | the page is built again from its entries |
//! | a separator, which began a key that is gone | it is replaced with the start of the first key to its right |
//! | free pages, and the file beyond the free map | they are overwritten with zeros |
//! | pages that only a view or the last checkpoint refers to | the same, once they are free |
//!
//! The first two are the phase *clean* of `defragment`, which visits the path of each leaf in key order. Other changes
//! may run in between: splits and merges build new pages, and a separator is checked wherever it is when the walk
//! reaches its key. After that phase no page of the working state has old bytes, so all other pages are noted as
//! [`Unerased`].
//!
//! # Crash safety
//!
//! Cleaning makes ordinary changes. Zeros are written only to free pages, by an early write (`early_values`).

use mutants::fault;

use crate::btree::Tree;
use crate::btree::edit::{Entry, Shape, build, child_bytes, entries, entry};
use crate::btree::page::Page;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::PageBytes;
use crate::schema::{self, Bucket};

use super::freelist::Space;

/// The pages that one background write overwrites: 16 MiB.
const MAX_ZEROED_PAGES: u32 = 4096;

/// The pages of the file that may have bytes of deleted entries. Each set has its pages as the free ones of a
/// [`Space`].
pub(in crate::btree) struct Unerased {
    /// They were free at some time. One that is in use now has been overwritten.
    free: Space,
    /// A view or the last checkpoint still refers to them.
    pinned: Space,
    has_begun: bool,
    /// A file system that copies on write had no space for the zeros.
    lacks_space: bool,
}

impl Default for Unerased {
    fn default() -> Unerased {
        Unerased { free: Space::new(0), pinned: Space::new(0), has_begun: false, lacks_space: false }
    }
}

impl Unerased {
    /// Call it for the pages that become free.
    #[inline]
    pub(super) fn on_free(&mut self, first: u32, pages: u32) {
        if self.pinned.free_pages() == 0 {
            return;
        }
        for page in first..first + pages {
            if self.pinned.is_free(page) {
                self.pinned.take(page, 1);
                // Only a corrupt free map has a page in both sets, and the caller reports that.
                _ = self.free.try_free(page, 1);
            }
        }
    }

    /// Takes the result of [`Tree::next_unerased_runs`] after its write.
    pub(in crate::btree) fn on_zeroed(&mut self, runs: &[(u32, u32)]) {
        for page in runs.iter().flat_map(|&(first, pages)| first..first + pages) {
            if self.free.is_free(page) {
                self.free.take(page, 1);
            }
        }
    }

    pub(in crate::btree) fn on_lack_of_space(&mut self) {
        *self = Unerased { has_begun: true, lacks_space: true, ..Unerased::default() };
    }
}

/// What the path to a leaf needs.
#[derive(Default)]
struct LeafPath {
    has_old_bytes: bool,
    /// Replaces the separator before the leaf.
    separator: Option<Vec<u8>>,
    /// The separator after the leaf.
    next: Option<Vec<u8>>,
}

impl Tree {
    /// Ends any defragmentation in progress.
    pub(crate) fn begin_erasure(&mut self) {
        self.defragmenter = None;
        self.pages.unerased.has_begun = true;
        self.pages.unerased.lacks_space = false;
    }

    /// False for a tree that has replaced the one in which the erasure began.
    pub(crate) fn has_begun_erasure(&self) -> bool {
        self.pages.unerased.has_begun
    }

    /// Whether the file system had no space for the zeros.
    pub(crate) fn zeroing_lacked_space(&self) -> bool {
        self.pages.unerased.lacks_space
    }

    /// The number of puts and deletes in a bucket since the tree was opened.
    pub(crate) fn changes_of(&self, bucket: Bucket) -> u64 {
        self.changes[usize::from(bucket.0)]
    }

    /// Whether [`Tree::note_unerased_pages`] must wait for a background write.
    pub(crate) fn is_writing(&self) -> bool {
        self.write_in_progress
    }

    /// Notes all pages that the working state does not refer to. It must be published. The next checkpoint starts even
    /// if nothing has changed: afterward neither meta page refers to a noted page.
    pub(crate) fn note_unerased_pages(&mut self) {
        assert!(self.is_published(), "the pages that were retired last are not listed yet");
        let mut free = self.pages.space().expect("no background write is in progress").clone();
        let mapped = free.pages();
        let file_pages = self.shared.file_pages();
        free.extend(file_pages);
        free.free(mapped as u32, file_pages.saturating_sub(mapped) as u32);
        self.checkpoint_wanted = true;
        fault!(ErasureFault::KeepsFreePages, return);
        self.pages.unerased.pinned = self.pages.pending_free().clone();
        self.pages.unerased.free = free;
    }

    /// Whether noted pages wait for a background write.
    pub(crate) fn has_unerased_free_pages(&self) -> bool {
        self.pages.unerased.free.free_pages() > 0
    }

    /// Whether noted pages wait for a background write, a checkpoint or the end of a view.
    pub(crate) fn has_unerased_pages(&self) -> bool {
        self.has_unerased_free_pages() || self.pages.unerased.pinned.free_pages() > 0
    }

    /// Frees pages that no view needs any more. Returns whether work remains.
    pub(crate) fn reclaim_pages(&mut self) -> bool {
        self.pages.sweep()
    }

    /// The next runs to overwrite. No background write may be in progress.
    pub(in crate::btree) fn next_unerased_runs(&mut self) -> Vec<(u32, u32)> {
        let mut runs = Vec::<(u32, u32)>::new();
        let mut total = 0;
        let mut from = 0;
        while total < MAX_ZEROED_PAGES
            && let Some((page, _)) = self.pages.unerased.free.first_run(from, 1)
        {
            from = page + 1;
            let space = self.pages.space().expect("no background write is in progress");
            if !space.is_free(page) && !(space.pages()..self.shared.file_pages()).contains(&page.into()) {
                // It was overwritten or truncated.
                self.pages.unerased.free.take(page, 1);
                continue;
            }
            match runs.last_mut().filter(|(first, pages)| first + pages == page) {
                Some((_, pages)) => *pages += 1,
                None => runs.push((page, 1)),
            }
            total += 1;
        }
        runs
    }

    /// Cleans the path to the leaf that covers `key`. Returns the separator after that leaf.
    pub(super) fn clean_path(&mut self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let LeafPath { has_old_bytes, separator, next } = self.examine_path(bucket, key)?;
        fault!(ErasureFault::KeepsUnusedBytes, let has_old_bytes = false);
        fault!(ErasureFault::KeepsSeparators, let separator = None);
        if has_old_bytes || separator.is_some() {
            let leaf = self.descend(bucket, key)?;
            self.changes[usize::from(bucket.0)] += 1;
            for slot in self.path.iter().map(|step| step.slot).chain([leaf]).filter(|_| has_old_bytes) {
                build_again(self.pages.page_mut(slot));
            }
            separator.map_or(Ok(()), |separator| self.replace_separator(bucket, &separator))?;
        }
        Ok(next)
    }

    fn examine_path(&self, bucket: Bucket, key: &[u8]) -> Result<LeafPath, Error> {
        let view = self.bucket(bucket);
        let Some(mut page) = view.root_page()? else { return Ok(LeafPath::default()) };
        let mut has_old = has_old_bytes(page);
        let mut before = None;
        let mut after = None;
        while !page.is_leaf() {
            let index = page.child_for(key);
            before = (index > 0).then(|| entry(page, index)).or(before);
            after = (index + 1 < page.len()).then(|| entry(page, index + 1)).or(after);
            page = view.child(page, index)?;
            has_old |= has_old_bytes(page);
        }
        // The keys of these buckets are only revisions.
        let has_names = ![schema::REVISIONS, schema::DROPPED].contains(&bucket);
        let separator = before.filter(|_| has_names).and_then(|before| {
            let old = before.key();
            let first = entry(page, 0).key();
            let common = old.iter().zip(&first).take_while(|(old, first)| old == first).count();
            first.get(..=common).filter(|_| common < old.len()).map(<[u8]>::to_vec)
        });
        Ok(LeafPath { has_old_bytes: has_old, separator, next: after.map(|after| after.key()) })
    }

    /// Replaces the separator before the leaf of the last descent. The new one is not longer, but it may shorten the
    /// common prefix of its page, which then splits.
    fn replace_separator(&mut self, bucket: Bucket, separator: &[u8]) -> Result<(), Error> {
        let step = std::iter::from_fn(|| self.path.pop()).find(|step| step.index > 0);
        let step = step.expect("the leaf has a separator before it");
        let fixed = child_bytes(self.arena_page(step.slot).child(step.index));
        let new = Entry { prefix: &[], suffix: separator, fixed: &fixed, value: &[] };
        let split = self.rebuild(step.slot, step.index, true, new, false)?;
        self.propagate_split(bucket, split, false)
    }
}

/// Whether a page may have bytes that belong to none of its entries.
fn has_old_bytes(page: Page<'_>) -> bool {
    let gap = page.bytes().get(page.slots_end()..page.heap_start()).unwrap_or_default();
    let has_unused_prefix = !page.is_leaf() && page.len() == 1 && page.prefix_len() > 0;
    page.dead() > 0 || has_unused_prefix || gap != &[0; PAGE_BYTES][..gap.len()]
}

fn build_again(bytes: &mut PageBytes) {
    let old = *bytes;
    let page = Page::new(&old);
    let mut all = Vec::new();
    entries(page, &mut all);
    let built = build(bytes, Shape::at(page.bucket(), page.level()), &all, 0);
    assert!(built, "the entries of a page fit in a page");
}
