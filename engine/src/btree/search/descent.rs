//! A lookup and the following put of the same key, with only one search.
//!
//! A put usually follows a lookup of the same key, and both visit the same pages. The lookup records the child index in
//! each branch and the index in the leaf, and the put reuses them. The path is valid until the next put or delete in
//! the bucket; after that the put searches again. Copying a page or swapping its reference does not change any index.
//!
//! If the put is certain, the lookup already makes the path private. A file page is then verified only once, as a copy.

use mutants::fault;

use super::hints::PathHint;
use super::read::{BucketView, SEARCHED_BYTES};
use crate::btree::Weight;
use crate::btree::page::{Page, Value};
use crate::btree::tree::Tree;
use crate::error::Error;
use crate::limits::{MAX_LEVEL, PAGE_BYTES};
use crate::schema::Bucket;

pub(crate) struct Descent<'k> {
    pub(in crate::btree) bucket: Bucket,
    pub(in crate::btree) key: &'k [u8],
    pub(in crate::btree) hint: Option<PathHint>,
    path: Option<RecordedPath>,
}

/// A leaf in the arena below private branches. The tree's `path` leads to it until the next descent or publish.
#[derive(Clone, Copy)]
struct ReachedLeaf {
    slot: u32,
    descents: u64,
    epoch: u64,
}

struct RecordedPath {
    /// The bucket's change counter at the time of the lookup.
    changes: u64,
    /// By level: the child index in the branch above that level.
    children: [u16; MAX_LEVEL as usize],
    /// The search result in the leaf.
    found: Result<usize, usize>,
    leaf: Option<ReachedLeaf>,
}

impl<'k> Descent<'k> {
    pub(in crate::btree) fn unknown(bucket: Bucket, key: &'k [u8]) -> Descent<'k> {
        Descent { bucket, key, hint: None, path: None }
    }

    #[inline]
    pub(in crate::btree) fn reached_leaf(&self, tree: &Tree) -> Option<u32> {
        let leaf = self.path.as_ref()?.leaf?;
        ((leaf.descents, leaf.epoch) == (tree.descents, tree.pages.epoch())).then_some(leaf.slot)
    }

    /// Whether it must search each page.
    #[inline]
    pub(in crate::btree) fn is_unguided(&self) -> bool {
        self.hint.is_none() && self.path.is_none()
    }

    #[inline]
    fn guess(&self, page: Page<'_>) -> Option<usize> {
        self.hint.as_ref()?.guess(page)
    }

    #[inline]
    pub(in crate::btree) fn child_of(&self, branch: Page<'_>) -> usize {
        match &self.path {
            Some(path) => usize::from(path.children[usize::from(branch.level()) - 1]),
            None => branch.child_near(self.key, self.guess(branch)),
        }
    }

    #[inline]
    pub(in crate::btree) fn index_in(&self, leaf: Page<'_>) -> Result<usize, usize> {
        match &self.path {
            Some(path) => path.found,
            None => leaf.search_near(self.key, self.guess(leaf)),
        }
    }
}

impl Tree {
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
        let bucket = view.bucket;
        let mut descent = Descent { bucket, key, hint: self.hint_for(bucket, key), path: None };
        let mut children = [0; MAX_LEVEL as usize];
        let mut found = Err(0);
        let mut value = None;
        if let Some(mut page) = view.root_page()? {
            while !page.is_leaf() {
                let index = descent.child_of(page);
                let below = usize::from(page.level()) - 1;
                children[below] = u16::try_from(index).expect("a page has few children");
                let hint = descent.hint.as_ref().filter(|_| below == 0);
                page = match hint.and_then(|hint| self.prepared_copy(hint, view.expected_child(page, index)))
                {
                    Some(copy) => self.arena_page(copy),
                    // The leaf will be verified, so prefetch all of it.
                    None if below == 0 && page.child(index).page.slot().is_none() => {
                        view.child_with_prefetch(page, index, PAGE_BYTES)?
                    }
                    None => view.child_with_prefetch(page, index, SEARCHED_BYTES)?,
                };
            }
            found = descent.index_in(page);
            value = found.ok().map(|index| page.value(index));
        }
        let value = value.map(|value: Value<'t>| view.value(value)).transpose()?;
        let changes = self.changes[usize::from(bucket.0)];
        descent.path = Some(RecordedPath { changes, children, found, leaf: None });
        Ok((value, descent))
    }

    /// [`Tree::find`] for a key that will be put.
    #[inline]
    pub(crate) fn find_for_put<'t, 'k>(
        &'t mut self,
        bucket: Bucket,
        key: &'k [u8],
    ) -> Result<(Option<&'t [u8]>, Descent<'k>), Error> {
        // The descent would add an empty leaf, which is invalid if the put fails.
        if self.roots[usize::from(bucket.0)].page.is_none() {
            return self.find(bucket, key);
        }
        self.check_usable()?;
        let mut descent = Descent { bucket, key, hint: self.hint_for(bucket, key), path: None };
        let slot = self.descend_to_put(&descent)?;
        let mut children = [0; MAX_LEVEL as usize];
        for (child, step) in children.iter_mut().zip(self.path.iter().rev()) {
            *child = u16::try_from(step.index).expect("a page has few children");
        }
        let leaf = self.arena_page(slot);
        let found = descent.index_in(leaf);
        let value = match found.map(|index| leaf.value(index)) {
            Ok(Value::Inline(bytes)) => Some(bytes),
            Ok(run) => Some(self.bucket(bucket).value(run)?),
            Err(_) => None,
        };
        let reached = Some(ReachedLeaf { slot, descents: self.descents, epoch: self.pages.epoch() });
        descent.path = Some(RecordedPath {
            changes: self.changes[usize::from(bucket.0)],
            children,
            found,
            leaf: reached,
        });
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
        let mut children = [0; MAX_LEVEL as usize];
        let mut found = Err(0);
        if let Some(mut page) = view.root_page()? {
            while !page.is_leaf() {
                let last = page.len() - 1;
                children[usize::from(page.level()) - 1] =
                    u16::try_from(last).expect("a page has few children");
                page = view.child(page, last)?;
            }
            found = Err(page.len());
            debug_assert_eq!(page.search(key), found, "the key is the greatest");
        }
        let path =
            Some(RecordedPath { changes: self.changes[usize::from(bucket.0)], children, found, leaf: None });
        self.put_with(&Descent { bucket, key, hint: None, path }, value, weight)
    }

    /// Whether the bucket has not changed since the lookup.
    #[inline]
    pub(crate) fn is_current(&self, descent: &Descent<'_>) -> bool {
        descent.path.as_ref().is_some_and(|path| path.changes == self.changes[usize::from(descent.bucket.0)])
    }

    /// Sets the key of `descent`. Readers see the change after [`Tree::publish`].
    #[inline]
    pub(crate) fn put_at(
        &mut self,
        mut descent: Descent<'_>,
        value: &[u8],
        weight: Weight,
    ) -> Result<(), Error> {
        let changes = self.changes[usize::from(descent.bucket.0)];
        fault!(EngineFault::StaleDescent, return self.put_with(&descent, value, weight));
        descent.path.take_if(|path| path.changes != changes);
        self.put_with(&descent, value, weight)
    }
}
