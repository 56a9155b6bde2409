//! Erasure: removing the bytes of deleted entries from the file.
//!
//! | where such bytes remain | how they are removed |
//! |---|---|
//! | the unused parts of a live page that an earlier release has written | the page is built again from its entries |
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
//! Cleaning makes ordinary changes. Zeros are written only to free pages, by a [`Zeroing`], which borrows
//! the freelist.

use std::sync::Arc;

use base::mutants::fault;
use base::thresholds::crossed;

use super::freelist::Freelist;
use crate::btree::Tree;
use crate::btree::balance::Place;
use crate::btree::checkpoint::chunk_writer::{ChunkWriter, PaceFn, WriteContext};
use crate::btree::checkpoint::state::BorrowedFreelist;
use crate::btree::page::build::{Entry, build, common_prefix_len};
use crate::btree::page::{Page, PageRef};
use crate::btree::pager::Pager;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::{FilePage, PageBytes, PageRange};
use crate::schema::{self, Bucket};
use crate::thresholds::MAX_ZEROED_PAGES;

/// The pages of the file that may have bytes of deleted entries. Each set has its pages as the free ones of a
/// [`Freelist`].
pub(in crate::btree) struct Unerased {
    /// They were free at some time. One that is in use now has been overwritten.
    free: Freelist,
    /// A view or the last checkpoint still refers to them.
    pinned: Freelist,
    has_begun: bool,
    /// A file system that copies on write had no space for the zeros.
    lacks_space: bool,
}

impl Default for Unerased {
    fn default() -> Unerased {
        Unerased { free: Freelist::new(0), pinned: Freelist::new(0), has_begun: false, lacks_space: false }
    }
}

impl Unerased {
    /// Call it for the pages that become free.
    #[inline]
    pub(super) fn on_free(&mut self, range: PageRange) {
        if self.pinned.free_pages() == 0 {
            return;
        }
        for page in range.iter() {
            if self.pinned.is_free(page) {
                self.pinned.take(PageRange::single(page));
                // Only a corrupt free map has a page in both sets, and the caller reports that.
                let _ = self.free.try_free(PageRange::single(page));
            }
        }
    }

    /// Call it for lent pages that have got a value.
    pub(super) fn on_overwritten(&mut self, range: PageRange) {
        if self.pinned.free_pages() > 0 {
            self.pinned.take_those_free(range);
        }
    }
}

/// A background write that overwrites free pages with zeros.
#[must_use]
pub struct Zeroing {
    context: WriteContext,
    freelist: BorrowedFreelist,
    spans: Vec<PageRange>,
}

/// The result of a [`Zeroing`].
#[must_use = "no checkpoint can start while this exists"]
pub struct ZeroingDone {
    pager: Arc<Pager>,
    freelist: BorrowedFreelist,
    /// `None` if a file system that copies on write had no space for the zeros.
    zeroed: Option<Vec<PageRange>>,
}

impl Zeroing {
    /// An error poisons the tree.
    pub(crate) fn run(self, pace: PaceFn<'_>) -> Result<ZeroingDone, Error> {
        let Zeroing { context, freelist, spans } = self;
        let _stage = base::threads::Stage::Checkpoint.enter();
        let zeroed = match context.pager.run_write(|| ChunkWriter::new(&context, pace)?.write_zeros(&spans)) {
            Ok(()) => Some(spans),
            Err(error) if error.is_lack_of_space() => None,
            Err(error) => return Err(error),
        };
        Ok(ZeroingDone { pager: context.pager, freelist, zeroed })
    }
}

/// Overwriting the pages that are not in use.
impl Tree {
    /// Begins an erasure, and ends any defragmentation in progress.
    pub(crate) fn begin_erasure(&mut self) {
        self.defragment_stop();
        let unerased = &mut self.pages.file.unerased;
        unerased.has_begun = true;
        unerased.lacks_space = false;
    }

    /// False for a tree that has replaced the one in which the erasure began.
    pub(crate) fn has_begun_erasure(&self) -> bool {
        self.pages.file.unerased.has_begun
    }

    /// Whether the file system had no space for the zeros.
    pub(crate) fn zeroing_lacked_space(&self) -> bool {
        self.pages.file.unerased.lacks_space
    }

    /// Notes all pages that the working state does not refer to. It must be published, and no background write may be
    /// in progress.
    pub(crate) fn note_unerased_pages(&mut self) {
        assert!(self.is_published(), "the pages that were retired last are not listed yet");
        let file = &mut self.pages.file;
        let mut free = file.freelist().expect("no background write is in progress").clone();
        // The file may be longer than the freelist.
        free.extend_free(self.pager.file_pages());
        // After the next checkpoint, neither meta page refers to a noted page.
        self.checkpoints.request();

        fault!(ErasureFault::KeepsFreePages, return);
        file.unerased.pinned = file.pending_free().clone();
        file.unerased.free = free;
    }

    /// Whether noted pages wait for a background write.
    pub(crate) fn has_unerased_free_pages(&self) -> bool {
        self.pages.file.unerased.free.free_pages() > 0
    }

    /// Whether noted pages wait for a background write, a checkpoint or the end of a view.
    pub(crate) fn has_unerased_pages(&self) -> bool {
        self.has_unerased_free_pages() || self.pages.file.unerased.pinned.free_pages() > 0
    }

    /// Returns `None` if no page waits for zeros, a background write is in progress, or the tree is poisoned.
    pub(crate) fn begin_zeroing(&mut self) -> Option<Zeroing> {
        if !self.has_unerased_free_pages() || self.has_background_write() || self.check_usable().is_err() {
            return None;
        }
        let spans = self.next_unerased_spans();
        if spans.is_empty() {
            return None;
        }
        Some(Zeroing { context: WriteContext::new(self), freelist: self.borrow_freelist(), spans })
    }

    /// Ignores the result of another tree. After a lack of space the erasure gives up the zeroing.
    pub(crate) fn end_zeroing(&mut self, done: ZeroingDone) {
        let ZeroingDone { pager, freelist, zeroed } = done;
        if !Arc::ptr_eq(&pager, &self.pager) {
            return;
        }
        drop(freelist);
        self.take_back_borrowed();
        let unerased = &mut *self.pages.file.unerased;
        match zeroed {
            Some(spans) => spans.into_iter().for_each(|span| unerased.free.take_those_free(span)),
            None => *unerased = Unerased { has_begun: true, lacks_space: true, ..Unerased::default() },
        }
    }

    /// The next spans to overwrite. No background write may be in progress.
    fn next_unerased_spans(&mut self) -> Vec<PageRange> {
        let mut spans: Vec<PageRange> = Vec::new();
        let mut total = 0;
        let mut from = FilePage(0);
        while total < MAX_ZEROED_PAGES.get()
            && let Some(page) = self.pages.file.unerased.free.first_free(from)
        {
            from = page + 1;
            if !self.is_unused(page) {
                // The page was overwritten or truncated in the meantime.
                self.pages.file.unerased.free.take(PageRange::single(page));
                continue;
            }
            match spans.last_mut() {
                Some(last) if last.first + last.pages == page => last.pages += 1,
                _ => spans.push(PageRange::single(page)),
            }
            total += 1;
        }
        if total == MAX_ZEROED_PAGES.get() {
            crossed!(MAX_ZEROED_PAGES, spans.last_mut().into_iter().for_each(|last| last.pages += 1));
        }
        spans
    }

    /// Whether the page is free, or lies in the file beyond the freelist.
    fn is_unused(&self, page: FilePage) -> bool {
        let freelist = self.pages.file.freelist().expect("no background write is in progress");
        let beyond_freelist = freelist.pages()..self.pager.file_pages();
        freelist.is_free(page) || beyond_freelist.contains(&page.into())
    }
}

/// What the cleaning has found on the path to a leaf.
#[derive(Default)]
struct LeafPath {
    has_old_bytes: bool,
    /// It replaces the separator before the leaf.
    new_separator: Option<Vec<u8>>,
    /// The separator after the leaf.
    next_leaf: Option<Vec<u8>>,
}

/// Cleaning the pages that are in use.
impl Tree {
    /// Cleans the path to the leaf that covers `key`. Returns the separator after that leaf.
    pub(super) fn clean_path(&mut self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        // The path is only read at first, so that a clean one is not copied.
        let LeafPath { has_old_bytes, new_separator, next_leaf } = self.examine_path(bucket, key)?;
        fault!(ErasureFault::KeepsUnusedBytes, let has_old_bytes = false);
        fault!(ErasureFault::KeepsSeparators, let new_separator = None);
        if !has_old_bytes && new_separator.is_none() {
            return Ok(next_leaf);
        }

        let leaf = self.descend(bucket, key)?;
        self.working.count_change(bucket);
        if has_old_bytes {
            for step in self.path.steps() {
                build_again(self.pages.page_mut(step.slot));
            }
            build_again(self.pages.page_mut(leaf));
        }
        // The separator comes last, because replacing it consumes the path.
        if let Some(separator) = new_separator {
            self.replace_separator(bucket, &separator)?;
        }
        Ok(next_leaf)
    }

    fn examine_path(&self, bucket: Bucket, key: &[u8]) -> Result<LeafPath, Error> {
        let view = self.bucket(bucket);
        let Some(root) = view.root.page else { return Ok(LeafPath::default()) };
        let mut page = view.page(root, view.root.level)?;
        let mut has_old_bytes = may_have_old_bytes(page, self.all_bytes(root));
        // The lowest branch with a separator on one side of the path has the one that is next to the leaf.
        let mut separator_before = None;
        let mut separator_after = None;
        while !page.is_leaf() {
            let index = page.child_for(key);
            if index > 0 {
                separator_before = Some(page.entry(index));
            }
            if index + 1 < page.len() {
                separator_after = Some(page.entry(index + 1));
            }
            let child = page.child_page(index);
            page = view.child(page, index)?;
            has_old_bytes |= may_have_old_bytes(page, self.all_bytes(child));
        }

        // The keys of these buckets are only revisions, which need no erasure.
        let has_only_revisions = matches!(bucket, schema::REVISIONS | schema::DROPPED);
        let new_separator = match separator_before {
            Some(separator) if !has_only_revisions => replacement_for(separator, page.entry(0)),
            _ => None,
        };
        Ok(LeafPath {
            has_old_bytes,
            new_separator,
            next_leaf: separator_after.map(|separator| separator.key()),
        })
    }

    /// The bytes of a page that was just visited, with its gap.
    fn all_bytes(&self, page: PageRef) -> &PageBytes {
        match page {
            PageRef::Arena { slot, .. } => self.pages.page(slot).bytes(),
            PageRef::File { page, .. } => self.pager.map.page(page),
        }
    }

    /// Replaces the separator before the leaf of the last descent. The new one is not longer, but it may shorten the
    /// common prefix of its page, which then splits.
    fn replace_separator(&mut self, bucket: Bucket, separator: &[u8]) -> Result<(), Error> {
        let step = loop {
            let step = self.path.pop().expect("the leaf has a separator before it");
            if step.index > 0 {
                break step;
            }
        };
        let child = self.arena_page(step.slot).child(step.index).encode();
        let new = Entry::of_child(separator, &child);
        let split = self.rebuild(step.slot, Place::Replace(step.index), new)?;
        self.propagate_split(bucket, split)
    }
}

/// The shortest start of a leaf's `first` key that is above its `separator`. `None` if the key begins with the
/// separator, which then has no bytes of another key.
fn replacement_for(separator: Entry<'_>, first: Entry<'_>) -> Option<Vec<u8>> {
    let common = common_prefix_len(&separator, &first);
    if common == separator.key_len() {
        return None;
    }
    first.key().get(..=common).map(<[u8]>::to_vec)
}

/// Whether a page may have bytes that belong to none of its entries.
fn may_have_old_bytes(page: Page<'_>, bytes: &PageBytes) -> bool {
    let gap = bytes.get(page.pointers_end()..page.cells_start()).unwrap_or_default();
    let is_gap_zeros = gap == &[0; PAGE_BYTES][..gap.len()];
    // The only separator of such a branch is empty, so the common prefix is left from removed ones.
    let has_unused_prefix = !page.is_leaf() && page.len() == 1 && page.common_prefix_len() > 0;
    page.unused_bytes() > 0 || has_unused_prefix || !is_gap_zeros
}

fn build_again(bytes: &mut PageBytes) {
    let old = *bytes;
    let page = Page::new(&old);
    let entries: Vec<_> = page.entries().collect();
    let is_built = build(bytes, page.shape(), &entries, 0);
    assert!(is_built, "the entries of a page fit in a page");
}
