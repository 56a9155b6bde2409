//! A lookup and the following put of the same key, with only one search.
//!
//! A put usually follows a lookup of the same key, and both visit the same pages. The lookup records the child index in
//! each branch and the index in the leaf, and the put reuses them. The path is valid until the next put or delete in
//! the bucket; after that the put searches again. Copying a page or swapping its reference does not change any index.

use mutants::fault;

use super::read::SEARCHED_BYTES;
use crate::btree::Weight;
use crate::btree::page::{Page, Value};
use crate::btree::tree::Tree;
use crate::error::Error;
use crate::limits::{MAX_LEVEL, PAGE_BYTES};
use crate::schema::Bucket;

pub(crate) struct Descent<'k> {
    pub(in crate::btree) bucket: Bucket,
    pub(in crate::btree) key: &'k [u8],
    path: Option<RecordedPath>,
}

struct RecordedPath {
    /// The bucket's change counter at the time of the lookup.
    changes: u64,
    /// By level: the child index in the branch above that level.
    children: [u16; MAX_LEVEL as usize],
    /// The search result in the leaf.
    found: Result<usize, usize>,
}

impl<'k> Descent<'k> {
    pub(in crate::btree) fn unknown(bucket: Bucket, key: &'k [u8]) -> Descent<'k> {
        Descent { bucket, key, path: None }
    }

    pub(in crate::btree) fn child_of(&self, branch: Page<'_>) -> usize {
        match &self.path {
            Some(path) => usize::from(path.children[usize::from(branch.level()) - 1]),
            None => branch.child_for(self.key),
        }
    }

    pub(in crate::btree) fn index_in(&self, leaf: Page<'_>) -> Result<usize, usize> {
        match &self.path {
            Some(path) => path.found,
            None => leaf.search(self.key),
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
        let view = self.bucket(bucket);
        let mut children = [0; MAX_LEVEL as usize];
        let (mut found, mut value) = (Err(0), None);
        if let Some(mut page) = view.root_page()? {
            while !page.is_leaf() {
                let (index, below) = (page.child_for(key), usize::from(page.level()) - 1);
                children[below] = u16::try_from(index).expect("a page has few children");
                // The put will copy the leaf, so prefetch all of it.
                let bytes = if below == 0 { PAGE_BYTES } else { SEARCHED_BYTES };
                page = view.child_with_prefetch(page, index, bytes)?;
            }
            found = page.search(key);
            value = found.ok().map(|index| page.value(index));
        }
        let value = value.map(|value: Value<'t>| view.value(value)).transpose()?;
        let changes = self.changes[usize::from(bucket.0)];
        Ok((value, Descent { bucket, key, path: Some(RecordedPath { changes, children, found }) }))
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
        let (mut children, mut found) = ([0; MAX_LEVEL as usize], Err(0));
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
        let path = Some(RecordedPath { changes: self.changes[usize::from(bucket.0)], children, found });
        self.put_with(&Descent { bucket, key, path }, value, weight)
    }

    /// Sets the key of `descent`. Readers see the change after [`Tree::publish`].
    pub(crate) fn put_at(
        &mut self,
        mut descent: Descent<'_>,
        value: &[u8],
        weight: Weight,
    ) -> Result<(), Error> {
        let changes = self.changes[usize::from(descent.bucket.0)];
        fault!(EngineFault::StaleDescent, return self.put_with(&descent, value, weight));
        descent.path = descent.path.filter(|path| path.changes == changes);
        self.put_with(&descent, value, weight)
    }
}
