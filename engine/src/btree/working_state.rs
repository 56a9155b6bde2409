//! The working state, and publishing it as a view for readers.

use std::sync::Arc;

use base::mutants::fault;

use super::checkpoint::meta::Meta;
use super::page::{Root, Roots};
use super::pager::Pager;
use super::search::read::{ReadTxn, View};
use super::search::span_table::ViewSpanTables;
use super::tail::OpenValue;
use super::view_expiry::ViewExpiry;
use super::{Tree, UserMeta};
use crate::schema::{BUCKETS, Bucket};

/// The state that the writer changes, apart from its pages and its open value.
pub(super) struct WorkingState {
    roots: Roots,
    meta: UserMeta,
    /// By bucket: the number of puts and deletes.
    changes: [u64; BUCKETS],
}

impl WorkingState {
    pub(super) fn new(durable: &Meta) -> WorkingState {
        WorkingState { roots: durable.roots, meta: durable.user, changes: [0; BUCKETS] }
    }

    /// The view of the state that was opened, which has epoch 0.
    pub(super) fn first_view(&self, pager: &Arc<Pager>) -> Arc<View> {
        Arc::new(View {
            pager: Arc::clone(pager),
            epoch: 0,
            roots: self.roots,
            meta: self.meta,
            open: None,
            span_tables: ViewSpanTables::default(),
            expiry: ViewExpiry::default(),
        })
    }

    #[inline]
    pub(super) fn root(&self, bucket: Bucket) -> Root {
        self.roots[usize::from(bucket.0)]
    }

    #[inline]
    pub(super) fn root_mut(&mut self, bucket: Bucket) -> &mut Root {
        &mut self.roots[usize::from(bucket.0)]
    }

    pub(super) fn roots(&self) -> Roots {
        self.roots
    }

    /// Replaces the roots of all buckets, and invalidates the recorded places.
    pub(super) fn replace_roots(&mut self, roots: Roots) {
        self.roots = roots;
        for count in &mut self.changes {
            *count += 1;
        }
    }

    /// Call it for every change that may move an entry of the bucket to another index or page. It invalidates the
    /// places that lookups have recorded (`search::descent`).
    #[inline]
    pub(super) fn count_change(&mut self, bucket: Bucket) {
        self.changes[usize::from(bucket.0)] += 1;
    }
}

impl Tree {
    /// Makes all changes visible to new readers and returns that state.
    pub(crate) fn publish(&mut self) -> ReadTxn {
        self.observe_map_growth();
        if self.is_newest_view_outdated() || !self.is_published() {
            let view = self.next_view();
            self.pages.publish(Arc::new(view));
        } else {
            self.pages.sweep();
        }

        // Both calls above drop the views without readers, which may have left memory and old mappings unused.
        self.pages.slots.release_surplus();
        self.unmap_outgrown();
        ReadTxn { view: Arc::clone(self.pages.views.newest()) }
    }

    /// The view of the epoch being built.
    #[inline]
    fn next_view(&mut self) -> View {
        let open = self.open.as_ref().map(OpenValue::view);
        fault!(EngineFault::TailGrowsInView, let open = open.map(|mut open| {
            open.front_end += 40;
            open.back_start -= 8;
            open
        }));
        View {
            pager: Arc::clone(&self.pager),
            epoch: self.pages.epoch(),
            roots: self.working.roots,
            meta: self.working.meta,
            open,
            span_tables: self.pages.views.newest().span_tables.successor(),
            expiry: ViewExpiry::default(),
        }
    }

    /// The epoch of the next view. Changes from now on are in no view of an earlier one.
    pub(crate) fn epoch(&self) -> u64 {
        self.pages.epoch()
    }

    /// Whether the working state has no unpublished changes.
    pub(crate) fn is_published(&self) -> bool {
        let newest = self.pages.views.newest();
        let open = self.open.as_ref().map(OpenValue::view);
        // Every change other than a patch copies the root of its bucket, if that is published.
        let has_same_pages = newest.roots == self.working.roots && !self.pages.has_changed_published_leaf();
        has_same_pages && newest.meta == self.working.meta && newest.open == open
    }

    /// Sets the user's bytes, which are published and checkpointed together with the data.
    pub(crate) fn set_meta(&mut self, meta: UserMeta) {
        self.working.meta = meta;
    }

    /// The user's bytes in the working state.
    pub(crate) fn meta(&self) -> &UserMeta {
        &self.working.meta
    }

    /// The number of puts and deletes in a bucket since the tree was opened.
    #[inline]
    pub(crate) fn changes_of(&self, bucket: Bucket) -> u64 {
        self.working.changes[usize::from(bucket.0)]
    }

    /// The epoch and the user's bytes of each older view that a reader still holds, oldest first.
    pub(crate) fn held_views(&self) -> impl Iterator<Item = (u64, &UserMeta)> {
        self.pages.views.held().map(|view| (view.epoch, &view.meta))
    }
}
