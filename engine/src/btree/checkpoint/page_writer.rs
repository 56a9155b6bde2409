//! Writing the dirty pages of a state to free pages, for a checkpoint or a spill.

use base::mutants::fault;
use rustix::io::Errno;

use super::chunk_writer::{ChunkWriter, PaceFn, WriteContext};
use super::invariants;
use super::meta::Meta;
use super::read_back::ReadBack;
use crate::btree::page::{
    ArenaSpan, Checksum, FileSpan, NEWEST_EPOCH, PageRef, Roots, SpanRef, edit, header,
};
use crate::btree::space::file_space::FileSpace;
use crate::btree::space::freelist::Freelist;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::{FilePage, PageRange, SlotRange};
use crate::schema::BUCKETS;

/// Where an arena page or span was written in the file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Placement {
    pub(super) slots: SlotRange,
    pub(super) page: FilePage,
    pub(super) checksum: Checksum,
}

impl Placement {
    pub(super) fn range(&self) -> PageRange {
        PageRange::new(self.page, self.slots.pages)
    }
}

/// The arena pages and spans that a [`PageWriter`] has written.
#[derive(Default)]
pub(super) struct WrittenPages {
    /// In the order in which they were written.
    pub(super) placements: Vec<Placement>,
    /// By bucket: whether a large value of one of its leaves was written.
    pub(super) has_spans: [bool; BUCKETS],
}

/// Allocates file pages and writes them.
pub(super) struct PageWriter<'a> {
    pub(super) space: FileSpace<'a>,
    pub(super) chunks: ChunkWriter<'a>,
    /// The generation that the written pages get.
    generation: u64,
    written: WrittenPages,
}

/// Writing pages from the arena.
impl<'a> PageWriter<'a> {
    pub(super) fn new(
        context: &'a WriteContext,
        freelist: &'a mut Freelist,
        generation: u64,
        pace: PaceFn<'a>,
    ) -> Result<PageWriter<'a>, Error> {
        let chunks = ChunkWriter::new(context, pace)?;
        Ok(PageWriter {
            space: context.file_space(freelist),
            chunks,
            generation,
            written: WrittenPages::default(),
        })
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Completes the read-back, and returns what was written. The buffer must be flushed.
    pub(super) fn finish(&mut self) -> Result<WrittenPages, Error> {
        self.chunks.finish_read_back()?;
        for placement in &self.written.placements {
            self.chunks.pager.note_written(placement.range());
        }
        Ok(std::mem::take(&mut self.written))
    }

    /// Writes the dirty pages of all buckets, and returns their roots in the file.
    pub(super) fn write_trees(&mut self, mut roots: Roots) -> Result<Roots, Error> {
        for root in &mut roots {
            if let Some(page) = root.page {
                root.page = Some(self.write_subtree(page)?);
            }
        }
        Ok(roots)
    }

    /// Writes the dirty pages of a subtree, and returns the reference to it in the file. The recursion is as deep as
    /// the tree.
    fn write_subtree(&mut self, subtree: PageRef) -> Result<PageRef, Error> {
        // A page in the file refers only to the file.
        let PageRef::Arena { slot, header } = subtree else { return Ok(subtree) };
        let source = self.chunks.pager.arena_page(slot, header, NEWEST_EPOCH);
        let mut bytes = [0; PAGE_BYTES];
        edit::copy_for_file(source, &mut bytes);

        // The children and spans are written first, because the page stores their places and checksums.
        for index in 0..source.len() {
            if source.is_leaf() {
                if let Some(SpanRef::Arena(span)) = source.span(index) {
                    self.written.has_spans[usize::from(source.bucket().0)] = true;
                    edit::set_span(&mut bytes, index, SpanRef::File(self.write_span(span)?));
                }
            } else if let child @ PageRef::Arena { .. } = source.child_page(index) {
                edit::set_child_page(&mut bytes, index, self.write_subtree(child)?);
            }
        }

        let page = self.space.alloc(1)?;
        invariants::check_page(&bytes, page, self.generation, self.space.freelist)?;
        let checksum = header::set_generation_and_checksum(&mut bytes, page, self.generation);
        self.chunks.put(page, &bytes)?;
        self.written.placements.push(Placement { slots: SlotRange::single(slot), page, checksum });
        Ok(PageRef::File { page, checksum })
    }

    fn write_span(&mut self, source: ArenaSpan) -> Result<FileSpan, Error> {
        let slots = source.slots();
        let first = self.space.alloc(slots.pages)?;
        let copy = self.chunks.put_span(first, source, self.generation)?;
        self.written.placements.push(Placement { slots, page: first, checksum: copy.checksum });
        Ok(copy)
    }
}

/// The syncs of a checkpoint, and its meta page.
impl PageWriter<'_> {
    pub(super) fn sync_pages(&self) -> Result<(), Error> {
        assert!(self.chunks.buffer.filled().is_empty(), "all pages are written before the sync");
        fault!(EngineFault::MetaBeforeData, return Ok(()));
        self.chunks.locked_file().sync(0)
    }

    pub(super) fn write_meta(&mut self, meta: &Meta) -> Result<(), Error> {
        // It is read back after its sync.
        self.chunks.read_back = ReadBack::Off;
        let bytes = meta.encode();
        invariants::check_meta(meta, &bytes, self.chunks.pager.file_pages())?;
        self.chunks.put(meta.page(), &bytes)?;
        match self.chunks.flush() {
            Err(error @ Error::NoSpace { .. }) => Err(self.on_no_space_for_meta(meta, error)),
            result => result,
        }
    }

    /// A copy-on-write file system can run out of space even for the meta page. Returns the error to report.
    fn on_no_space_for_meta(&mut self, meta: &Meta, no_space: Error) -> Error {
        match self.chunks.read_back_meta(meta) {
            // The new meta page did not reach the device, so nothing refers to the new pages.
            Err(Error::Damaged { .. }) => {
                self.space.free_allocated();
                no_space
            }
            Err(unreadable) => unreadable,
            // A restart could open the new state, so its pages must not be reused. This error poisons the tree.
            Ok(()) => Error::io("write", meta.page().offset(), Errno::NOSPC.into()),
        }
    }

    pub(super) fn sync_meta(&self, meta: &Meta) -> Result<(), Error> {
        fault!(EngineFault::NoMetaSync, return Ok(()));
        self.chunks.locked_file().sync(meta.page().offset())
    }
}
