//! Exclusive writes: changes of any size that become durable together, or are undone.
//!
//! An exclusive write begins when the last checkpoint contains every change. Whenever its dirty pages are too many, it
//! *spills* them: it writes them to free pages as a checkpoint does, but without a free map and a meta page. The
//! working state then refers only to the file. The commit is an ordinary checkpoint. An abort returns to the roots of
//! the last checkpoint, none of whose pages was reused meanwhile (`space::epochs::uncommitted_pages`).
//!
//! All of this runs on the writer's thread. Only large values can be spilled by another thread, as an early write
//! (`early_write`). No other background write may start in between.
//!
//! A write that a log contains spills in the same way (`mvcc::background_write`). It is never aborted, so it needs no
//! checkpoint at its beginning, and the next ordinary checkpoint stores it.
//!
//! # Crash safety
//!
//! The first durable reference to a spilled page is the meta page of the next checkpoint, which follows a sync. Until
//! then the free map on disk lists the page as free, and a crash opens the state from before the write.

use super::chunk_writer::{PaceFn, WriteContext};
use super::early_write::EarlyWrite;
use super::meta::Meta;
use super::page_writer::{PageWriter, Placement};
use super::state::BorrowedFreelist;
use super::waiting_values::WaitingValues;
use super::{CheckpointDone, used_and_free};
use crate::btree::Tree;
use crate::btree::page::{PageRef, Roots, SpanRef};
use crate::btree::space::freelist::Freelist;
use crate::error::Error;
use crate::mmap::ArenaSlot;

/// The result of a spill.
struct Spilled {
    roots: Roots,
    placements: Vec<Placement>,
}

impl Tree {
    pub(crate) fn begin_exclusive(&mut self) {
        assert!(self.is_checkpointed(), "an exclusive write begins at a checkpoint");
        assert_eq!(self.pages.dirty(), 0, "a checkpoint leaves no dirty page");
        self.pages.begin_exclusive();
    }

    /// Allows spills of changes that cannot be aborted. No background write may run until [`Tree::end_spills`].
    pub(crate) fn begin_spills(&mut self) {
        assert!(!self.has_background_write(), "a spill needs the freelist");
        self.pages.begin_exclusive();
    }

    /// Call it right after a publish. The next checkpoint frees the pages that the changes have replaced.
    pub(crate) fn end_spills(&mut self) {
        assert!(self.is_published(), "the newest view contains no replaced page");
        self.pages.end_exclusive_without_checkpoint();
    }

    /// Writes all dirty pages to the file, and frees their memory. No value may be open. If the file cannot hold them
    /// besides its reserve, this fails without an effect. Any other error poisons the tree.
    pub(crate) fn spill(&mut self, pace: PaceFn<'_>) -> Result<(), Error> {
        assert!(self.open.is_none(), "the open value is closed before a spill");
        self.check_usable()?;
        // The pages that earlier spills have replaced are reused.
        self.publish_and_reclaim();

        let freelist = self.borrow_freelist();
        let spilled = self.pager.run_write(|| self.write_dirty_pages(freelist, pace));
        self.take_back_borrowed();
        let Spilled { roots, placements } = spilled?;

        // Nothing has changed during the write, so the new roots replace every reference to the arena.
        self.working.replace_roots(roots);
        self.waiting = WaitingValues::default();
        self.pages.add_spilled(placements.iter().map(Placement::range));
        for placement in placements {
            self.pages.retire_slots(placement.slots);
        }
        self.publish_and_reclaim();
        Ok(())
    }

    /// Starts an early write of all large values. It fails where [`Tree::spill`] would.
    pub(crate) fn begin_exclusive_early_write(&mut self) -> Option<EarlyWrite> {
        // This also frees the slots of the previous values, so the same memory serves a write of any size.
        self.publish_and_reclaim();
        self.begin_early_except(usize::MAX, |_, _| false)
    }

    fn write_dirty_pages(&self, mut freelist: BorrowedFreelist, pace: PaceFn<'_>) -> Result<Spilled, Error> {
        let _stage = base::threads::Stage::Checkpoint.enter();
        let context = WriteContext::new(self);
        // The last checkpoint's generation suffices, because no older view refers to these pages.
        let mut writer = PageWriter::new(&context, freelist.get_mut(), self.generation(), pace)?;
        self.needed_pages().provide(&mut writer.space)?;
        let roots =
            write_roots(&mut writer, self.working.roots()).inspect_err(|_| writer.space.free_allocated())?;
        Ok(Spilled { roots, placements: writer.finish()?.placements })
    }

    fn publish_and_reclaim(&mut self) {
        drop(self.publish());
        self.pages.sweep_all();
    }

    /// Makes the working state durable. After a lack of space the write is still open. Any other error poisons the
    /// tree.
    pub(crate) fn commit_exclusive(&mut self) -> Result<(), Error> {
        let mut replaced = Freelist::new(self.pager.file_pages());
        for range in self.pages.replaced_by_exclusive() {
            replaced.try_free(range).map_err(used_and_free)?;
        }
        // The replaced pages are retired only afterward, because an abort needs them if the checkpoint finds no space.
        let done = self.write_checkpoint_freeing(&replaced)?;
        self.pages.commit_exclusive();
        self.end_checkpoint(done)
    }

    /// Writes the state of the last checkpoint again, so that both meta pages have it.
    pub(crate) fn repeat_checkpoint(&mut self) -> Result<(), Error> {
        let done = self.write_checkpoint_freeing(&Freelist::new(0))?;
        self.end_checkpoint(done)
    }

    /// Writes a checkpoint of the working state, whose free map also lists the pages that are free in `replaced`.
    fn write_checkpoint_freeing(&mut self, replaced: &Freelist) -> Result<CheckpointDone, Error> {
        self.publish_and_reclaim();
        self.checkpoints.request();
        let Some(mut checkpoint) = self.begin_checkpoint() else {
            self.check_usable()?;
            unreachable!("the state is published, and no background write is in progress");
        };

        let pending_free = &mut checkpoint.superseded.pending_free;
        for range in replaced.spans() {
            pending_free.extend(range.end());
            pending_free.try_free(range).map_err(used_and_free)?;
        }
        checkpoint.run(&mut |_| ()).inspect_err(|_| self.take_back_borrowed())
    }

    /// Returns to the state of the last checkpoint. Views with the changes stay valid until they are dropped.
    pub(crate) fn abort_exclusive(&mut self) -> Result<(), Error> {
        // After a failure the working state may be half changed.
        self.check_usable()?;
        if let Some(open) = self.open.take() {
            self.pages.retire_slots(open.slots());
        }
        for root in self.working.roots() {
            if let Some(PageRef::Arena { slot, .. }) = root.page {
                self.retire_dirty_subtree(slot);
            }
        }
        self.waiting = WaitingValues::default();
        self.pages.abort_exclusive();

        let &Meta { roots, user, .. } = self.checkpoints.durable();
        self.working.replace_roots(roots);
        self.set_meta(user);
        // The span tables may list spilled spans.
        self.pages.views.newest().span_tables.invalidate();
        // This forces a new view, even if the newest one has the same roots.
        self.checkpoints.record_swap(self.pages.epoch());
        self.publish_and_reclaim();
        self.retry_growth()
    }

    /// Retires the pages and spans of a subtree that are in the arena. The recursion is as deep as the tree.
    fn retire_dirty_subtree(&mut self, slot: ArenaSlot) {
        for index in 0..self.arena_page(slot).len() {
            let page = self.arena_page(slot);
            if page.is_leaf() {
                if let Some(SpanRef::Arena(span)) = page.span(index) {
                    self.pages.retire_slots(span.slots());
                }
            } else if let PageRef::Arena { slot: child, .. } = page.child_page(index) {
                self.retire_dirty_subtree(child);
            }
        }
        self.pages.retire_slot(slot);
    }

    /// A spill that found no space has marked the disk as full. Ordinary writes need less, and have its pages now.
    fn retry_growth(&mut self) -> Result<(), Error> {
        if self.disk_state().can_grow() {
            return Ok(());
        }
        let Some(growth) = self.begin_growth() else { return self.check_usable() };
        let grown = growth.run();
        self.take_back_borrowed();
        grown.or_else(|error| if error.is_lack_of_space() { Ok(()) } else { Err(error) })
    }
}

/// Writes the dirty pages below `roots`, and returns the roots in the file.
fn write_roots(writer: &mut PageWriter<'_>, roots: Roots) -> Result<Roots, Error> {
    let roots = writer.write_trees(roots)?;
    writer.chunks.flush_to_device()?;
    Ok(roots)
}
