//! A lookup and the following change of the same key, with at most one descent.
//!
//! A lookup needs no descent if a cached position names the key's leaf (`cached_positions`), or if the key is in the
//! leaf of the last descents (`path`). It records the key's place in its leaf, and the put reuses that. The place is
//! valid until the next put or delete in the bucket, or until the leaf is copied; after that the put searches again.
//!
//! | lookup | records the path | copies the pages of the file |
//! |---|---|---|
//! | [`Tree::find`] | no | no |
//! | [`Tree::find_for_delete`] | yes | no, because the key may not exist |
//! | [`Tree::find_for_put`] | yes | yes, so each is verified only once, as a copy |

use base::mutants::fault;

use super::cached_positions::CachedPosition;
use super::read::{BucketView, SEARCHED_BYTES};
use crate::btree::Tree;
use crate::btree::page::{ExpectedPage, Page, Value};
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::ArenaSlot;
use crate::schema::Bucket;

/// A key, and what is already known about the way to it.
pub(crate) struct Descent<'k> {
    pub(in crate::btree) bucket: Bucket,
    pub(in crate::btree) key: &'k [u8],
    /// Guesses from a search in a view, which must be validated.
    pub(in crate::btree) position: Option<CachedPosition>,
    /// The result of the lookup, if the leaf is in the arena.
    place: Option<LeafPlace>,
    /// At the time of the lookup: the number of changes of the bucket, and the epoch being built.
    changes: u64,
    epoch: u64,
}

/// A leaf of the working state in the arena, and the result of the search for a key in it.
#[derive(Clone, Copy)]
pub(in crate::btree) struct LeafPlace {
    pub(in crate::btree) leaf: ArenaSlot,
    pub(in crate::btree) found: Result<usize, usize>,
}

/// The value of a key, and the argument of [`Tree::put_at`].
type Lookup<'t, 'k> = (Option<&'t [u8]>, Descent<'k>);

impl<'k> Descent<'k> {
    #[inline]
    pub(in crate::btree) fn unknown(bucket: Bucket, key: &'k [u8]) -> Descent<'k> {
        Descent { bucket, key, position: None, place: None, changes: 0, epoch: 0 }
    }

    #[inline]
    fn guess(&self, page: Page<'_>) -> Option<usize> {
        self.position.as_ref()?.guess(page)
    }

    /// Like [`Page::child_for`].
    #[inline]
    pub(in crate::btree) fn child_of(&self, branch: Page<'_>) -> usize {
        branch.child_near(self.key, self.guess(branch))
    }

    /// Like [`Page::search`].
    #[inline]
    fn index_in(&self, leaf: Page<'_>) -> Result<usize, usize> {
        leaf.search_near(self.key, self.guess(leaf))
    }
}

/// Lookups in the working state.
impl Tree {
    /// The value of `key`, and its place for [`Tree::put_at`].
    pub(crate) fn find<'t, 'k>(&'t self, bucket: Bucket, key: &'k [u8]) -> Result<Lookup<'t, 'k>, Error> {
        self.find_in(self.bucket(bucket), key)
    }

    /// [`Tree::find`] in a bucket of this tree's working state.
    pub(crate) fn find_in<'t, 'k>(
        &'t self,
        view: BucketView<'t>,
        key: &'k [u8],
    ) -> Result<Lookup<'t, 'k>, Error> {
        let mut descent = self.begin_descent(view.bucket, key);
        let value = match (descent.place, view.expected_root()) {
            (Some(place), _) => self.value_at(place),
            (None, Some(root)) => self.find_below(&view, root, &mut descent)?,
            (None, None) => None,
        };
        let value = value.map(|value| view.value(value)).transpose()?;
        Ok((value, descent))
    }

    /// [`Tree::find`] for a key that will be changed if it exists.
    #[inline]
    pub(crate) fn find_for_delete<'t, 'k>(
        &'t mut self,
        bucket: Bucket,
        key: &'k [u8],
    ) -> Result<Lookup<'t, 'k>, Error> {
        let mut descent = self.begin_descent(bucket, key);
        let reached = if descent.place.is_none() { self.descend_in_arena(&descent) } else { None };
        let value = self.finish_lookup(reached, &mut descent)?;
        Ok((self.read_value(bucket, value)?, descent))
    }

    /// [`Tree::find_for_delete`] without reading the value. `None` if the key does not exist.
    #[inline]
    pub(in crate::btree) fn find_existing<'k>(
        &mut self,
        bucket: Bucket,
        key: &'k [u8],
    ) -> Result<Option<Descent<'k>>, Error> {
        let mut descent = self.begin_descent(bucket, key);
        let reached = if descent.place.is_none() { self.descend_in_arena(&descent) } else { None };
        let exists = self.finish_lookup(reached, &mut descent)?.is_some();
        Ok(exists.then_some(descent))
    }

    /// [`Tree::find`] for a key that will be put.
    #[inline]
    pub(crate) fn find_for_put<'t, 'k>(
        &'t mut self,
        bucket: Bucket,
        key: &'k [u8],
    ) -> Result<Lookup<'t, 'k>, Error> {
        self.check_usable()?;
        let mut descent = self.begin_descent(bucket, key);
        // In an empty bucket the descent would add an empty leaf, which is invalid if the put fails.
        if descent.place.is_none() && self.working.root(bucket).page.is_some() {
            descent.place = Some(self.descend_to_place(&descent)?);
        }
        let value = descent.place.and_then(|place| self.value_at(place));
        Ok((self.read_value(bucket, value)?, descent))
    }

    /// Begins a lookup. The result has the key's place if that is known without a descent.
    #[inline(always)]
    fn begin_descent<'k>(&self, bucket: Bucket, key: &'k [u8]) -> Descent<'k> {
        let position = self.cached_position(bucket, key);
        let place = match &position {
            Some(position) => self.cached_place(position, key),
            None => self.place_on_path(bucket, key),
        };
        Descent { bucket, key, position, place, changes: self.changes_of(bucket), epoch: self.epoch() }
    }

    /// The stored value of a key: below the page that its descent has `reached`, or else at its known place.
    #[inline]
    fn finish_lookup(
        &self,
        reached: Option<ExpectedPage>,
        descent: &mut Descent<'_>,
    ) -> Result<Option<Value<'_>>, Error> {
        match reached {
            Some(page) => self.find_below(&self.bucket(descent.bucket), page, descent),
            None => Ok(descent.place.and_then(|place| self.value_at(place))),
        }
    }

    /// Searches a subtree without changing it, and records the key's place.
    fn find_below<'t>(
        &'t self,
        view: &BucketView<'t>,
        mut expected: ExpectedPage,
        descent: &mut Descent<'_>,
    ) -> Result<Option<Value<'t>>, Error> {
        while expected.shape.level > 0 {
            let branch = view.pager.page(expected, view.trust, view.context)?;
            expected.page = branch.child_page(descent.child_of(branch));
            expected.shape.level -= 1;
            if descent.position.is_none() {
                view.pager.prefetch_header(expected.page, SEARCHED_BYTES);
            }
        }

        // A leaf in the file will be verified, which reads all of it.
        if expected.page.file_page().is_some() {
            view.pager.cpu_prefetch(expected.page, PAGE_BYTES);
        }
        let leaf = view.pager.page(expected, view.trust, view.context)?;
        let found = descent.index_in(leaf);
        descent.place = expected.page.slot().map(|leaf| LeafPlace { leaf, found });
        Ok(found.ok().map(|index| leaf.value(index)))
    }

    #[inline(always)]
    fn value_at(&self, place: LeafPlace) -> Option<Value<'_>> {
        let index = place.found.ok()?;
        Some(self.arena_page(place.leaf).value(index))
    }

    #[inline(always)]
    fn read_value<'t>(&'t self, bucket: Bucket, value: Option<Value<'t>>) -> Result<Option<&'t [u8]>, Error> {
        match value {
            Some(Value::Inline(bytes)) => Ok(Some(bytes)),
            Some(span @ Value::Span(_)) => self.bucket(bucket).value(span).map(Some),
            None => Ok(None),
        }
    }
}

/// The change after a lookup.
impl Tree {
    /// Whether the bucket has not changed since the lookup.
    #[inline]
    pub(crate) fn is_current(&self, descent: &Descent<'_>) -> bool {
        descent.changes == self.changes_of(descent.bucket)
    }

    /// The place that the lookup has found, if it is still valid.
    #[inline(always)]
    pub(in crate::btree) fn recorded_place(&self, descent: &Descent<'_>) -> Option<LeafPlace> {
        let is_current = self.is_current(descent);
        fault!(EngineFault::StaleDescent, let is_current = true);
        descent.place.filter(|place| is_current && self.pages.is_still_in_tree(place.leaf, descent.epoch))
    }

    /// Makes the path lead to the leaf of a key, and returns the key's place. `recorded` is [`Tree::recorded_place`].
    #[inline(always)]
    pub(in crate::btree) fn reach_place(
        &mut self,
        descent: &Descent<'_>,
        recorded: Option<LeafPlace>,
    ) -> Result<LeafPlace, Error> {
        let on_path = match recorded {
            Some(place) => recorded.filter(|_| self.leaf_of_path(descent.bucket) == Some(place.leaf)),
            None => self.place_on_path(descent.bucket, descent.key),
        };
        let place = match on_path {
            Some(place) => place,
            None => self.descend_to_place(descent)?,
        };
        self.path.record_search(place.found);
        Ok(place)
    }

    fn descend_to_place(&mut self, descent: &Descent<'_>) -> Result<LeafPlace, Error> {
        let leaf = self.descend_to_leaf(descent)?;
        Ok(LeafPlace { leaf, found: descent.index_in(self.arena_page(leaf)) })
    }
}
