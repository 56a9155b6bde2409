//! Checkpoints: writing a published state to the file while the writer continues.
//!
//! The *writer* is the thread that changes the tree. A *dirty* page is a changed one, which is only in memory, in the
//! *arena*. The checkpoints are numbered by *generation*. `engine/DESIGN.md` has an example.
//!
//! | stage | thread | code |
//! |---|---|---|
//! | hold the newest view, and borrow the freelist, which has the free pages of the file | the writer | `state` |
//! | write the view's dirty pages, the free map and the meta page | background | [`Checkpoint::write`] |
//! | return the freelist, and point the working state at the written pages | the writer, in slices | `swap` |
//!
//! One *background write* runs at a time: a checkpoint, an early write of large values (`early_write`), the growth of
//! the file (`space::disk_state`), or the zeroing of free pages (`space::erasure`). All but the early write borrow the
//! freelist, and so does a spill of an exclusive write (`spill`).
//!
//! # Guarantee
//!
//! The file always holds a complete state. If it holds generation n, the checkpoint of generation n + 1
//!
//! 1. writes the dirty pages, only to pages that neither n nor any view uses. It grows the file first if it must;
//! 2. writes the free map, to such pages too;
//! 3. syncs, and completes the read-back of all these pages (`read_back`);
//! 4. overwrites the meta page that does *not* hold n;
//! 5. syncs again, and reads that page back.
//!
//! The *free map* is the stored list of the free pages of a state. A page that n contains and n + 1 does not is reused
//! only after step 5 (`space::epochs`). Only then, too, may the WAL release the changes that n + 1 contains.
//!
//! # What a crash does
//!
//! It is assumed that a sector of 512 bytes is written whole or not at all, that writes between two syncs may reach the
//! disk in any order, and that they are durable once a sync has returned.
//!
//! | crash | the file then has | the next start opens |
//! |---|---|---|
//! | in steps 1 to 3 | n untouched, and some new pages, which are free in n or lie beyond its end | n |
//! | in step 4 or 5, with the meta page unwritten or torn | the same, and all new pages | n |
//! | in step 4 or 5, with the meta page complete | both states | n + 1 |
//! | after step 5 | n + 1; the next background write may have overwritten pages of n | n + 1 |
//!
//! In each case the WAL then replays the changes that the opened state lacks. Nothing has to be repaired.
//!
//! A torn meta page has a bad checksum. The next attempt at n + 1 overwrites the pages of the first attempt, so a crash
//! in *its* step 4 must not complete the torn meta page of the first. For that reason each sector in use carries the
//! checksum of the whole meta page, and sectors of two different attempts never match.
//!
//! # What a failure does
//!
//! If the disk is full, the checkpoint frees the pages that it has allocated and has no effect. Any other failure
//! poisons the tree, because the contents of the disk are then unknown.

pub(super) mod chunk_writer;
pub(super) mod early_write;
pub(super) mod invariants;
pub(super) mod meta;
mod page_writer;
mod read_back;
mod spill;
pub(super) mod state;
pub(super) mod swap;
pub(super) mod waiting_values;

use std::sync::Arc;

use base::mutants::fault;
use base::threads::Stage;

use self::chunk_writer::{PaceFn, WriteContext};
use self::meta::Meta;
use self::page_writer::{PageWriter, WrittenPages};
use self::state::BorrowedFreelist;
use self::swap::FileCopies;
use super::page::Roots;
use super::search::read::ReadTxn;
use super::space::free_map::{self, FreeMapRef};
use super::space::freelist::Freelist;
use crate::error::Error;
use crate::mmap::{FilePage, PageRange};

/// A published state to be written to disk. Call `run` on a background thread. The checkpoint has no effect if it is
/// dropped before `run`, or if the disk is full.
#[must_use]
pub(crate) struct Checkpoint {
    txn: ReadTxn,
    context: WriteContext,
    freelist: BorrowedFreelist,
    generation: u64,
    superseded: Superseded,
    /// If set, the page count of the previous state. The file is then truncated to the larger of the two states.
    truncate_to_previous: Option<u64>,
}

/// The pages that the new state does not contain, but which are not free yet.
struct Superseded {
    /// Only the previous state or a view refers to these.
    pending_free: Freelist,
    /// The pages that store the previous free map.
    old_free_map: Vec<FilePage>,
}

/// The result of a checkpoint, for [`crate::btree::Tree::swap_begin`].
#[must_use = "no checkpoint can start until the tree receives this"]
pub(crate) struct CheckpointDone {
    txn: ReadTxn,
    freelist: Freelist,
    meta: Meta,
    free_map_pages: Vec<FilePage>,
    copies: FileCopies,
}

/// What steps 1 and 2 have written.
struct WrittenState {
    roots: Roots,
    free_map: FreeMapRef,
    free_map_pages: Vec<FilePage>,
}

impl Checkpoint {
    /// Writes directly, even if the file's other writes are buffered.
    pub(crate) fn bypass_cache(&mut self) {
        self.context.bypasses_cache = true;
    }

    /// Makes the state durable. Any error other than a lack of space poisons the tree.
    pub(crate) fn run(self, pace: PaceFn<'_>) -> Result<CheckpointDone, Error> {
        let pager = Arc::clone(&self.txn.view.pager);
        let _stage = Stage::Checkpoint.enter();
        pager.run_write(|| self.write(pace)).inspect(|_| Stage::Checkpoint.count())
    }

    fn write(mut self, pace: PaceFn<'_>) -> Result<CheckpointDone, Error> {
        let view = &*self.txn.view;
        let pager = &*view.pager;
        let generation = self.generation;
        pager.compare_meta_pages()?;
        let mut writer = PageWriter::new(&self.context, self.freelist.get_mut(), generation, pace)?;

        // Steps 1 and 2: write the dirty pages and the free map. They go only to free pages, so a crash leaves the
        // previous state as it was. Nothing refers to them yet, so after a failure they are simply free again.
        let WrittenState { roots, free_map, free_map_pages } =
            match write_state(&mut writer, view.roots, &self.superseded) {
                Ok(written) => written,
                Err(error) => {
                    fault!(EngineFault::LeakWithoutSpace, return Err(error));
                    writer.space.free_allocated();
                    return Err(error);
                }
            };

        // Step 3: sync before the meta page is written. Otherwise the disk could store the meta page first, and a power
        // cut would leave a valid meta page whose pages are missing. The read-back finds a lost or misdirected write
        // while the previous state is still the newest, and the pages are still in the arena.
        writer.sync_pages()?;
        let WrittenPages { placements, has_spans } = writer.finish()?;

        // Step 4: overwrite the older meta page. If a crash tears it, the other one still holds the previous state. The
        // scrub is told first, so that it does not report a half-written page.
        let meta =
            Meta { generation, pages: writer.space.freelist.pages(), free_map, roots, user: view.meta };
        pager.meta_generations.begin_write(generation);
        writer.write_meta(&meta)?;

        // Step 5: this sync makes the new state durable. The read-back comes from the device, because the WAL will
        // release the entries that this state contains.
        writer.sync_meta(&meta)?;
        writer.chunks.read_back_meta(&meta)?;
        pager.meta_generations.record(generation);

        // No crash can bring back the previous state now, and no view uses a free map, so the old one is free at once.
        // The other superseded pages may still be in a view, so the writer frees them later (`space::epochs`).
        free_old_free_map(writer.space.freelist, &self.superseded)?;
        // A defragmentation truncates the file here. The file still covers the previous state, because opening falls
        // back to that if the new meta page becomes corrupt.
        if let Some(previous_pages) = self.truncate_to_previous {
            writer.chunks.truncate(previous_pages.max(meta.pages))?;
        }

        let copies = FileCopies::new(placements, has_spans);
        let freelist = self.freelist.into_inner();
        Ok(CheckpointDone { txn: self.txn, freelist, meta, free_map_pages, copies })
    }
}

/// Steps 1 and 2 of a checkpoint of the state with these roots.
fn write_state(
    writer: &mut PageWriter<'_>,
    roots: Roots,
    superseded: &Superseded,
) -> Result<WrittenState, Error> {
    let roots = writer.write_trees(roots)?;

    // The free map must list every allocation, so its own pages are the last to be allocated. Each of those may grow
    // the file, which can make the map longer.
    let mut free_map_pages = Vec::new();
    while (free_map_pages.len() as u64) < free_map::pages_for(writer.space.freelist.pages()) {
        free_map_pages.push(writer.space.alloc(1)?);
    }

    // The free map is read only by a process that opens this state. That process has no views and does not use the
    // previous state, so the superseded pages are free for it.
    let mut free_after_restart = writer.space.freelist.clone();
    free_after_restart.try_free_all(&superseded.pending_free).map_err(used_and_free)?;
    fault!(EngineFault::FreeMapOmitsPages, free_after_restart = writer.space.freelist.clone());
    free_old_free_map(&mut free_after_restart, superseded)?;
    let roots_in_file = roots.iter().filter_map(|root| root.page?.file_page());
    let used = writer.space.allocated_pages().chain(roots_in_file);
    invariants::check_free_map(&free_after_restart, used)?;

    let generation = writer.generation();
    let free_map = free_map::write(&free_after_restart, &free_map_pages, generation, |page, bytes| {
        writer.chunks.put(page, bytes)
    })?;
    writer.chunks.flush()?;
    Ok(WrittenState { roots, free_map, free_map_pages })
}

fn free_old_free_map(freelist: &mut Freelist, superseded: &Superseded) -> Result<(), Error> {
    for page in &superseded.old_free_map {
        freelist.try_free(PageRange::single(*page)).map_err(used_and_free)?;
    }
    Ok(())
}

fn used_and_free(page: FilePage) -> Error {
    Error::corrupt(page.into(), "page is in use, but the free map lists it as free")
}
