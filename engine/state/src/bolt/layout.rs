//! Assigns records to pages from their lengths alone, so that the counting pass and the writing pass agree.

use std::ops::Range;

use crate::bolt::Error;
use crate::bolt::page::{BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, META_PAGES, PAGE_BYTES, check_lengths};

/// An empty freelist follows the meta pages, and the trees follow that.
pub(crate) const FREELIST_PAGE: u64 = META_PAGES;
const FIRST_PAGE: u64 = FREELIST_PAGE + 1;
/// A bucket with one leaf up to this size is stored inline, as in bbolt.
const MAX_INLINE_BYTES: usize = PAGE_BYTES / 4;
/// bbolt panics when it deletes below a branch with a single child.
const MIN_CHILDREN: usize = 2;

/// The result of the first pass, which the second needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    pub(crate) pages: u64,
    pub(crate) root: u64,
}

impl Layout {
    /// Length of the file.
    pub fn file_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// The first pass. It receives the lengths of everything that will be written, in the same order.
#[derive(Debug, Default)]
pub struct Sizes {
    planner: Planner,
}

impl Sizes {
    /// Starts with no buckets.
    pub fn new() -> Self {
        Self::default()
    }

    /// Begins the next bucket.
    pub fn bucket(&mut self, name_bytes: usize) -> Result<(), Error> {
        self.planner.bucket(name_bytes, &mut |_| Ok(()))
    }

    /// Adds a record to the current bucket.
    pub fn record(&mut self, key_bytes: usize, value_bytes: usize) -> Result<(), Error> {
        self.planner.record(key_bytes, value_bytes, &mut |_| Ok(()))
    }

    /// The byte range of the previous bucket, for [`BucketStream`](crate::bolt::BucketStream). It is empty for an inline
    /// bucket.
    pub(crate) fn previous_bucket(&self) -> Range<u64> {
        let offset = |allocated| (FIRST_PAGE + allocated) * PAGE_BYTES as u64;
        offset(self.planner.previous.start)..offset(self.planner.previous.end)
    }

    /// Ends the first pass.
    pub fn finish(mut self) -> Result<Layout, Error> {
        self.planner.finish(&mut |_| Ok(()))
    }
}

/// An instruction to the writer. Steps come in file order.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Step {
    OfBucket(FullPage),
    OfRoot(FullPage),
    /// The bucket is complete: add its entry, with its root page or its inline leaf, to the root bucket.
    BucketEnds {
        root: Option<u64>,
    },
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct FullPage {
    /// 0 for leaves, 1 for their parents, and so on.
    pub(crate) level: usize,
    /// How many of this level's pending elements it contains.
    pub(crate) elements: usize,
    pub(crate) page: u64,
    pub(crate) pages: u64,
}

type OnStep<'a> = &'a mut dyn FnMut(Step) -> Result<(), Error>;

#[derive(Debug, Default)]
pub(crate) struct Planner {
    /// Pages allocated, not counting those before [`FIRST_PAGE`].
    allocated: u64,
    /// `allocated` when the current bucket began.
    allocated_before: u64,
    /// The values of `allocated` when the previous bucket began and ended.
    previous: Range<u64>,
    bucket: Option<OpenBucket>,
    root: Tree,
}

#[derive(Debug)]
struct OpenBucket {
    name_bytes: usize,
    tree: Tree,
}

impl Planner {
    pub(crate) fn bucket(&mut self, name_bytes: usize, on_step: OnStep<'_>) -> Result<(), Error> {
        self.end_bucket(on_step)?;
        check_lengths(name_bytes, 0)?;
        self.allocated_before = self.allocated;
        self.bucket = Some(OpenBucket { name_bytes, tree: Tree::default() });
        Ok(())
    }

    pub(crate) fn record(
        &mut self,
        key_bytes: usize,
        value_bytes: usize,
        on_step: OnStep<'_>,
    ) -> Result<(), Error> {
        check_lengths(key_bytes, value_bytes)?;
        let bucket = self.bucket.as_mut().ok_or(Error::Records("come before the first bucket"))?;
        bucket
            .tree
            .record(&mut self.allocated, key_bytes, value_bytes, &mut |full| on_step(Step::OfBucket(full)))
    }

    pub(crate) fn finish(&mut self, on_step: OnStep<'_>) -> Result<Layout, Error> {
        self.end_bucket(on_step)?;
        let root = self.root.finish(&mut self.allocated, &mut |full| on_step(Step::OfRoot(full)))?;
        Ok(Layout { pages: FIRST_PAGE + self.allocated, root })
    }

    fn end_bucket(&mut self, on_step: OnStep<'_>) -> Result<(), Error> {
        let Some(OpenBucket { name_bytes, mut tree }) = self.bucket.take() else { return Ok(()) };
        let mut root = None;
        let mut entry_bytes = BUCKET_BYTES;
        match tree.inline_bytes() {
            Some(leaf_bytes) => entry_bytes += leaf_bytes,
            None => root = Some(tree.finish(&mut self.allocated, &mut |full| on_step(Step::OfBucket(full)))?),
        }
        self.previous = self.allocated_before..self.allocated;
        self.root
            .record(&mut self.allocated, name_bytes, entry_bytes, &mut |full| on_step(Step::OfRoot(full)))?;
        on_step(Step::BucketEnds { root })
    }
}

type OnFullPage<'a> = &'a mut dyn FnMut(FullPage) -> Result<(), Error>;

/// A tree that grows at its right edge, with one open page per level.
#[derive(Debug, Default)]
struct Tree {
    /// Leaf first.
    levels: Vec<OpenPage>,
    /// The last completed page.
    newest: u64,
}

#[derive(Debug, Default)]
struct OpenPage {
    elements: usize,
    /// Bytes of elements, keys and values.
    bytes: usize,
    first_key_bytes: usize,
    last_key_bytes: usize,
}

impl OpenPage {
    /// Whether an element fits without another overflow page.
    fn fits(&self, key_bytes: usize, value_bytes: usize) -> bool {
        let used = HEADER_BYTES + self.bytes;
        used + ELEMENT_BYTES + key_bytes + value_bytes <= used.next_multiple_of(PAGE_BYTES)
    }

    fn add(&mut self, key_bytes: usize, value_bytes: usize) {
        if self.elements == 0 {
            self.first_key_bytes = key_bytes;
        }
        self.last_key_bytes = key_bytes;
        self.elements += 1;
        self.bytes += ELEMENT_BYTES + key_bytes + value_bytes;
    }
}

impl Tree {
    fn record(
        &mut self,
        allocated: &mut u64,
        key_bytes: usize,
        value_bytes: usize,
        on_full: OnFullPage<'_>,
    ) -> Result<(), Error> {
        if self.levels.is_empty() {
            self.levels.push(OpenPage::default());
        }
        if self.levels[0].elements > 0 && !self.levels[0].fits(key_bytes, value_bytes) {
            let leaf = std::mem::take(&mut self.levels[0]);
            self.complete_page(allocated, 0, &leaf, on_full)?;
            self.add_child(allocated, 1, leaf.first_key_bytes, on_full)?;
        }
        self.levels[0].add(key_bytes, value_bytes);
        Ok(())
    }

    /// Adds a completed page to its parent on `level`, and continues upward while parents fill up. The elements of a
    /// branch have no values.
    fn add_child(
        &mut self,
        allocated: &mut u64,
        mut level: usize,
        mut key_bytes: usize,
        on_full: OnFullPage<'_>,
    ) -> Result<(), Error> {
        loop {
            if level == self.levels.len() {
                self.levels.push(OpenPage::default());
            }
            let open = &mut self.levels[level];
            if open.elements <= MIN_CHILDREN || open.fits(key_bytes, 0) {
                open.add(key_bytes, 0);
                return Ok(());
            }

            // The last child moves to the next page, so that no branch has only one.
            let mut full = std::mem::take(open);
            full.elements -= 1;
            full.bytes -= ELEMENT_BYTES + full.last_key_bytes;
            open.add(full.last_key_bytes, 0);
            open.add(key_bytes, 0);
            self.complete_page(allocated, level, &full, on_full)?;
            key_bytes = full.first_key_bytes;
            level += 1;
        }
    }

    /// Completes all open pages. Returns the root page.
    fn finish(&mut self, allocated: &mut u64, on_full: OnFullPage<'_>) -> Result<u64, Error> {
        if self.levels.is_empty() {
            self.levels.push(OpenPage::default());
        }
        let mut level = 0;
        while level < self.levels.len() {
            let full = std::mem::take(&mut self.levels[level]);
            self.complete_page(allocated, level, &full, on_full)?;
            level += 1;
            if level < self.levels.len() {
                self.add_child(allocated, level, full.first_key_bytes, on_full)?;
            }
        }
        Ok(self.newest)
    }

    /// The size of the only leaf, if it is small enough to be inline.
    fn inline_bytes(&self) -> Option<usize> {
        let bytes = HEADER_BYTES + self.levels.first().map_or(0, |leaf| leaf.bytes);
        (self.levels.len() <= 1 && bytes <= MAX_INLINE_BYTES).then_some(bytes)
    }

    fn complete_page(
        &mut self,
        allocated: &mut u64,
        level: usize,
        full: &OpenPage,
        on_full: OnFullPage<'_>,
    ) -> Result<(), Error> {
        let pages = (HEADER_BYTES + full.bytes).div_ceil(PAGE_BYTES) as u64;
        self.newest = FIRST_PAGE + *allocated;
        *allocated += pages;
        on_full(FullPage { level, elements: full.elements, page: self.newest, pages })
    }
}
