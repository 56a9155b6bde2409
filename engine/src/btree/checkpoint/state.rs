//! What the writer knows about checkpoints: the last one that completed, and whether the next one may start.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::mutants::fault;

use super::chunk_writer::WriteContext;
use super::meta::Meta;
use super::waiting_values::WaitingValues;
use super::{Checkpoint, Superseded};
use crate::btree::Tree;
use crate::btree::search::read::ReadTxn;
use crate::btree::space::freelist::Freelist;
use crate::mmap::FilePage;

pub(in crate::btree) struct Checkpoints {
    /// The state of the last completed checkpoint, or else the one that was opened.
    durable: Meta,
    /// The epoch of the view that became `durable`.
    durable_epoch: u64,
    /// The pages that store the free map of `durable`.
    free_map_pages: Vec<FilePage>,
    /// The last epoch in which references to the arena were replaced by references to the file.
    swapped_epoch: u64,
    /// It is set while a background write has the freelist, and until the end of a checkpoint's swap.
    is_writing: bool,
    returned: ReturnedFreelist,
    /// The next checkpoint starts even if nothing has changed.
    is_requested: bool,
    /// Why the other meta page was invalid when the tree was opened.
    other_meta: Option<String>,
}

impl Checkpoints {
    pub(in crate::btree) fn new(
        durable: Meta,
        free_map_pages: Vec<FilePage>,
        other_meta: Option<String>,
    ) -> Checkpoints {
        Checkpoints {
            durable,
            durable_epoch: 0,
            free_map_pages,
            swapped_epoch: 0,
            is_writing: false,
            returned: ReturnedFreelist::default(),
            is_requested: false,
            other_meta,
        }
    }

    /// The state of the last completed checkpoint, or else the one that was opened.
    pub(super) fn durable(&self) -> &Meta {
        &self.durable
    }

    /// Whether the last completed checkpoint contains the changes of `epoch`.
    pub(in crate::btree) fn contains_epoch(&self, epoch: u64) -> bool {
        epoch <= self.durable_epoch
    }

    /// The last completed checkpoint, and the pages that store its free map.
    pub(in crate::btree) fn stored(&self) -> (&Meta, &[FilePage]) {
        (&self.durable, &self.free_map_pages)
    }

    /// The number of pages that the last free map has taken.
    pub(in crate::btree) fn free_map_len(&self) -> u64 {
        self.free_map_pages.len() as u64
    }

    /// Lets the next checkpoint start even if nothing has changed.
    pub(in crate::btree) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Starts a background write, which borrows the freelist.
    fn begin_write(&mut self, freelist: Freelist) -> BorrowedFreelist {
        assert!(!self.is_writing, "one background write runs at a time");
        self.is_writing = true;
        BorrowedFreelist { freelist: Some(freelist), returned: self.returned.clone() }
    }

    /// Records that the view of `epoch` has become durable.
    pub(super) fn record_durable(&mut self, meta: Meta, epoch: u64, free_map_pages: Vec<FilePage>) {
        self.durable = meta;
        self.durable_epoch = epoch;
        self.free_map_pages = free_map_pages;
        self.is_requested = false;
    }

    /// Allows the next background write.
    pub(super) fn end_write(&mut self) {
        self.is_writing = false;
    }

    /// Records that the working state refers to newly written pages from `epoch` on.
    pub(super) fn record_swap(&mut self, epoch: u64) {
        self.swapped_epoch = epoch;
    }
}

/// Where a background write leaves the freelist for the writer.
#[derive(Clone, Default)]
struct ReturnedFreelist(Arc<Mutex<Option<Freelist>>>);

impl ReturnedFreelist {
    fn lock(&self) -> MutexGuard<'_, Option<Freelist>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The freelist while a background write has it. Dropping this returns it to the writer.
pub(in crate::btree) struct BorrowedFreelist {
    freelist: Option<Freelist>,
    returned: ReturnedFreelist,
}

impl BorrowedFreelist {
    pub(in crate::btree) fn get_mut(&mut self) -> &mut Freelist {
        self.freelist.as_mut().expect("the freelist is present until it is taken")
    }

    pub(super) fn into_inner(mut self) -> Freelist {
        self.freelist.take().expect("the freelist is present until it is taken")
    }
}

impl Drop for BorrowedFreelist {
    fn drop(&mut self) {
        if let Some(freelist) = self.freelist.take() {
            *self.returned.lock() = Some(freelist);
        }
    }
}

impl Tree {
    /// Starts a checkpoint of the published state. Returns `None` while a background write or a swap is in progress, if
    /// nothing new is published, or if the tree is poisoned.
    pub(crate) fn begin_checkpoint(&mut self) -> Option<Checkpoint> {
        self.take_back_borrowed();
        if self.is_writing() || self.has_nothing_new() || self.is_newest_view_outdated() {
            return None;
        }
        let view = self.pages.views.newest();
        assert!(view.open.is_none(), "the open value is closed before a checkpoint");
        self.check_usable().ok()?;

        let txn = ReadTxn { view: Arc::clone(view) };
        let freelist = self.pages.begin_checkpoint()?;
        let freelist = self.checkpoints.begin_write(freelist);
        // This checkpoint writes the values that were waiting for an early write.
        self.waiting = WaitingValues::default();

        let superseded = Superseded {
            pending_free: self.pages.file.pending_free().clone(),
            old_free_map: self.checkpoints.free_map_pages.clone(),
        };
        let previous_pages = self.checkpoints.durable.pages;
        fault!(EngineFault::TruncatesTooEarly, let previous_pages = 0);
        Some(Checkpoint {
            txn,
            context: WriteContext::new(self),
            freelist,
            generation: self.generation() + 1,
            superseded,
            truncate_to_previous: self.defragmentation.is_truncating().then_some(previous_pages),
        })
    }

    /// Whether a checkpoint could start if there were published changes.
    pub(crate) fn may_checkpoint(&mut self) -> bool {
        !self.has_background_write() && !self.is_newest_view_outdated() && self.check_usable().is_ok()
    }

    /// Whether a background write or a swap is in progress.
    pub(crate) fn has_background_write(&mut self) -> bool {
        self.take_back_borrowed();
        self.is_writing()
    }

    /// Like [`Tree::has_background_write`], but a write that has ended counts until its pages are taken back.
    pub(crate) fn is_writing(&self) -> bool {
        self.checkpoints.is_writing || self.pages.has_pinned_spans()
    }

    /// Borrows the freelist for a write that is no checkpoint. No background write may be in progress.
    pub(in crate::btree) fn borrow_freelist(&mut self) -> BorrowedFreelist {
        let freelist = self.pages.file.lend_freelist().expect("no background write is in progress");
        self.checkpoints.begin_write(freelist)
    }

    /// Takes back the freelist or the lent pages from a background write that has dropped them.
    pub(crate) fn take_back_borrowed(&mut self) {
        if self.pages.unpin_spans_if_unused() {
            self.take_back_returned_pages();
        }
        let Some(freelist) = self.checkpoints.returned.lock().take() else { return };
        self.pages.take_back_freelist(freelist);
        self.checkpoints.end_write();
    }

    /// Whether the newest view still refers to arena pages that are now in the file. A checkpoint of it would write
    /// them again.
    pub(in crate::btree) fn is_newest_view_outdated(&self) -> bool {
        self.pages.views.newest().epoch < self.checkpoints.swapped_epoch
    }

    /// Whether the last checkpoint contains every change, published or not.
    pub(crate) fn is_checkpointed(&self) -> bool {
        self.check_usable().is_ok() && self.is_published() && !self.is_writing() && self.has_nothing_new()
    }

    /// Whether the last checkpoint contains the published state, and no other one was requested.
    fn has_nothing_new(&self) -> bool {
        let view = self.pages.views.newest();
        let Checkpoints { durable, is_requested, .. } = &self.checkpoints;
        view.roots == durable.roots && view.meta == durable.user && !is_requested
    }

    /// The number of completed checkpoints.
    pub(crate) fn generation(&self) -> u64 {
        self.checkpoints.durable.generation
    }

    /// Why the other meta page was invalid when the tree was opened. Either a checkpoint was interrupted, which is
    /// harmless, or the newest meta page is corrupt and the previous state was opened. Only the WAL can distinguish the
    /// two.
    pub(crate) fn other_meta(&self) -> Option<&str> {
        self.checkpoints.other_meta.as_deref()
    }
}
