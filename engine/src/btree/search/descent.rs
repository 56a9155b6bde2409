//! A lookup and the following put of the same key, with only one search.
//!
//! A put usually follows a lookup of the same key, and both visit the same pages. The lookup records the child index in
//! each branch and the index in the leaf, and the put reuses them. The path is valid until the next put or delete in
//! the bucket; after that the put searches again. Copying a page or swapping its reference does not change any index.
//!
//! If the put is certain, the lookup already makes the path private. A file page is then verified only once, as a copy.

use mutants::fault;

use super::cached_positions::CachedPosition;
use super::read::{BucketView, SEARCHED_BYTES};
use crate::btree::page::{Page, Value};
use crate::btree::{Tree, Weight};
use crate::error::Error;
use crate::limits::{MAX_LEVEL, PAGE_BYTES};
use crate::mmap::ArenaSlot;
use crate::schema::Bucket;

/// A key, and what is already known about the way to it.
pub(crate) struct Descent<'k> {
    pub(in crate::btree) bucket: Bucket,
    pub(in crate::btree) key: &'k [u8],
    /// Guesses from a search in a view, which must be validated.
    pub(in crate::btree) position: Option<CachedPosition>,
    /// The indexes from a lookup in the working state.
    path: Option<RecordedPath>,
}

struct RecordedPath {
    /// The number of changes of the bucket at the time of the lookup.
    changes: u64,
    children: ChildIndexes,
    /// The result of the search in the leaf.
    found: Result<usize, usize>,
    leaf: Option<ReachedLeaf>,
}

/// For each branch on a path, the index of the child that was followed.
#[derive(Default)]
struct ChildIndexes([u16; MAX_LEVEL as usize]);

impl ChildIndexes {
    #[inline]
    fn get(&self, branch_level: u8) -> usize {
        usize::from(self.0[usize::from(branch_level) - 1])
    }

    #[inline]
    fn set(&mut self, branch_level: u8, index: usize) {
        self.0[usize::from(branch_level) - 1] = u16::try_from(index).expect("a page has few children");
    }
}

/// A leaf in the arena below private branches. The tree's `path` leads to it until the next descent or publish.
#[derive(Clone, Copy)]
struct ReachedLeaf {
    slot: ArenaSlot,
    descents: u64,
    epoch: u64,
}

impl<'k> Descent<'k> {
    pub(in crate::btree) fn unknown(bucket: Bucket, key: &'k [u8]) -> Descent<'k> {
        Descent { bucket, key, position: None, path: None }
    }

    /// The leaf, if the lookup has made the branches above it private and the tree's `path` still leads to it.
    #[inline]
    pub(in crate::btree) fn reached_leaf(&self, tree: &Tree) -> Option<ArenaSlot> {
        let leaf = self.path.as_ref()?.leaf?;
        let is_current = leaf.descents == tree.path.descents() && leaf.epoch == tree.epoch();
        is_current.then_some(leaf.slot)
    }

    /// Whether it must search each page.
    #[inline]
    pub(in crate::btree) fn is_unguided(&self) -> bool {
        self.position.is_none() && self.path.is_none()
    }

    #[inline]
    fn guess(&self, page: Page<'_>) -> Option<usize> {
        self.position.as_ref()?.guess(page)
    }

    /// Like [`Page::child_for`].
    #[inline]
    pub(in crate::btree) fn child_of(&self, branch: Page<'_>) -> usize {
        match &self.path {
            Some(path) => path.children.get(branch.level()),
            None => branch.child_near(self.key, self.guess(branch)),
        }
    }

    /// Like [`Page::search`].
    #[inline]
    pub(in crate::btree) fn index_in(&self, leaf: Page<'_>) -> Result<usize, usize> {
        match &self.path {
            Some(path) => path.found,
            None => leaf.search_near(self.key, self.guess(leaf)),
        }
    }
}

impl Tree {
    #[inline]
    fn begin_descent<'k>(&self, bucket: Bucket, key: &'k [u8]) -> Descent<'k> {
        Descent { bucket, key, position: self.cached_position(bucket, key), path: None }
    }

    /// The value of `key` in the working state, and the path to it for [`Tree::put_at`].
    pub(crate) fn find<'t, 'k>(
        &'t self,
        bucket: Bucket,
        key: &'k [u8],
    ) -> Result<(Option<&'t [u8]>, Descent<'k>), Error> {
        self.find_in(self.bucket(bucket), key)
    }

    /// [`Tree::find`] in a bucket of this tree's working state.
    pub(crate) fn find_in<'t, 'k>(
        &'t self,
        view: BucketView<'t>,
        key: &'k [u8],
    ) -> Result<(Option<&'t [u8]>, Descent<'k>), Error> {
        let mut descent = self.begin_descent(view.bucket, key);
        let mut children = ChildIndexes::default();
        let mut found = Err(0);
        let mut value = None;
        if let Some(mut page) = view.root_page()? {
            while !page.is_leaf() {
                let index = descent.child_of(page);
                children.set(page.level(), index);
                page = self.child_for_lookup(&view, &descent, page, index)?;
            }
            found = descent.index_in(page);
            if let Ok(index) = found {
                value = Some(view.value(page.value(index))?);
            }
        }

        descent.path =
            Some(RecordedPath { changes: self.changes_of(view.bucket), children, found, leaf: None });
        Ok((value, descent))
    }

    /// The child `index` of `branch`. For a leaf, that may be the copy that the cached position has.
    #[inline(always)]
    fn child_for_lookup<'t>(
        &'t self,
        view: &BucketView<'t>,
        descent: &Descent<'_>,
        branch: Page<'t>,
        index: usize,
    ) -> Result<Page<'t>, Error> {
        let is_leaf = branch.level() == 1;
        if is_leaf
            && let Some(position) = &descent.position
            && let Some(copy) = self.cached_copy(position, view.expected_child(branch, index))
        {
            return Ok(self.arena_page(copy));
        }
        // A leaf in the file will be verified, which reads all of it.
        let is_file_leaf = is_leaf && branch.child_page(index).file_page().is_some();
        view.child_with_prefetch(branch, index, if is_file_leaf { PAGE_BYTES } else { SEARCHED_BYTES })
    }

    /// [`Tree::find`] for a key that will be put.
    #[inline]
    pub(crate) fn find_for_put<'t, 'k>(
        &'t mut self,
        bucket: Bucket,
        key: &'k [u8],
    ) -> Result<(Option<&'t [u8]>, Descent<'k>), Error> {
        // The descent would add an empty leaf, which is invalid if the put fails.
        if self.working.root(bucket).page.is_none() {
            return self.find(bucket, key);
        }
        self.check_usable()?;
        let mut descent = self.begin_descent(bucket, key);
        let slot = self.descend_to_put(&descent)?;
        let mut children = ChildIndexes::default();
        for (level, step) in (1..=MAX_LEVEL).zip(self.path.steps().iter().rev()) {
            children.set(level, step.index);
        }

        let leaf = self.arena_page(slot);
        let found = descent.index_in(leaf);
        let value = match found.map(|index| leaf.value(index)) {
            Ok(Value::Inline(bytes)) => Some(bytes),
            Ok(run @ Value::Run(_)) => Some(self.bucket(bucket).value(run)?),
            Err(_) => None,
        };

        let leaf = Some(ReachedLeaf { slot, descents: self.path.descents(), epoch: self.epoch() });
        descent.path = Some(RecordedPath { changes: self.changes_of(bucket), children, found, leaf });
        Ok((value, descent))
    }

    /// Adds a key that is greater than all keys of the bucket, without a search.
    pub(crate) fn append(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        value: &[u8],
        weight: Weight,
    ) -> Result<(), Error> {
        let view = self.bucket(bucket);
        let mut children = ChildIndexes::default();
        let mut found = Err(0);
        if let Some(mut page) = view.root_page()? {
            while !page.is_leaf() {
                let last = page.len() - 1;
                children.set(page.level(), last);
                page = view.child(page, last)?;
            }
            found = Err(page.len());
            debug_assert_eq!(page.search(key), found, "the key is the greatest");
        }

        let path = RecordedPath { changes: self.changes_of(bucket), children, found, leaf: None };
        self.put_with(&Descent { bucket, key, position: None, path: Some(path) }, value, weight)
    }

    /// Whether the bucket has not changed since the lookup.
    #[inline]
    pub(crate) fn is_current(&self, descent: &Descent<'_>) -> bool {
        descent.path.as_ref().is_some_and(|path| path.changes == self.changes_of(descent.bucket))
    }

    /// Sets the key of `descent`. Readers see the change after [`Tree::publish`].
    #[inline]
    pub(crate) fn put_at(
        &mut self,
        mut descent: Descent<'_>,
        value: &[u8],
        weight: Weight,
    ) -> Result<(), Error> {
        fault!(EngineFault::StaleDescent, return self.put_with(&descent, value, weight));
        if !self.is_current(&descent) {
            descent.path = None;
        }
        self.put_with(&descent, value, weight)
    }
}
