//! The writer of a tree: its parts, and how it is opened.

use std::sync::Arc;

use base::mutants::fault;

use super::address_space::{self, MapGrowth};
use super::checkpoint::meta::{self, FileState, META_PAGE_COUNT, Meta};
use super::checkpoint::state::Checkpoints;
use super::checkpoint::swap::Swap;
use super::checkpoint::waiting_values::WaitingValues;
use super::pager::{Pager, new_buffer};
use super::path::Path;
use super::search::cached_positions::CachedPositions;
use super::search::read::BucketView;
use super::space::defragment::Defragmentation;
use super::space::epochs::Epochs;
use super::space::free_map::{self, FreeMap};
use super::space::lent_pages::LentPages;
use super::space::reserve::Reserve;
use super::tail::OpenValue;
use super::working_state::WorkingState;
use super::{Cursor, Options, WriteSettings};
use crate::error::Error;
use crate::file::File;
use crate::limits::PAGE_BYTES;
use crate::schema::Bucket;

/// The single writer of a tree.
///
/// Each part keeps its fields private to its own module. That module also has the methods of `Tree` that need the part
/// together with others. Puts and deletes are in `write`.
pub(crate) struct Tree {
    /// Reads pages. The views and the background writes use it too.
    pub(super) pager: Arc<Pager>,
    pub(super) file: Arc<dyn File>,
    /// The minimum growth step of the file, in pages.
    pub(super) grow_pages: u64,
    /// Allocates pages, and decides when a replaced one can be reused.
    pub(super) pages: Epochs,
    pub(super) map_growth: MapGrowth,

    pub(super) working: WorkingState,
    /// The value that is still growing.
    pub(super) open: Option<OpenValue>,
    /// The branches above the leaf that is being changed.
    pub(super) path: Path,
    /// Where the keys of the next changes probably are.
    pub(super) positions: CachedPositions,

    pub(super) checkpoints: Checkpoints,
    /// The work that remains from the last checkpoint.
    pub(super) swap: Option<Swap>,
    pub(super) waiting: WaitingValues,
    pub(super) lent: Arc<LentPages>,
    pub(super) defragmentation: Defragmentation,
    pub(super) reserve: Reserve,
    pub(crate) write_settings: WriteSettings,
}

/// What opening does with a file that has no state.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfNew {
    Create,
    Skip,
}

fn grow_pages(grow_bytes: u64) -> u64 {
    (grow_bytes / PAGE_BYTES as u64).max(1)
}

impl Tree {
    /// Opens the newest durable state, or initializes an empty file. An existing file is synced but not written.
    pub(crate) fn open(file: Arc<dyn File>, options: Options) -> Result<Tree, Error> {
        let tree = Tree::open_with(file, options, IfNew::Create)?;
        Ok(tree.expect("a new file was initialized"))
    }

    /// Like [`Tree::open`], but leaves a file without a state unchanged, and returns `None` for it.
    pub(crate) fn open_existing(file: Arc<dyn File>, options: Options) -> Result<Option<Tree>, Error> {
        Tree::open_with(file, options, IfNew::Skip)
    }

    fn open_with(file: Arc<dyn File>, options: Options, if_new: IfNew) -> Result<Option<Tree>, Error> {
        let name = file.describe();
        Tree::open_named(file, options, if_new).map_err(|e| e.with_file_name(&name))
    }

    fn open_named(file: Arc<dyn File>, options: Options, if_new: IfNew) -> Result<Option<Tree>, Error> {
        // The previous process may have died between writing a meta page and syncing it. This process will overwrite
        // the pages that are free in that state, so a power cut must no longer be able to undo it.
        let len = file.len().map_err(|e| Error::io("length", 0, e))?;
        let needs_sync = len > 0;
        fault!(EngineFault::OpensUnsynced, let needs_sync = false);
        if needs_sync {
            file.sync().map_err(|e| Error::io("sync", 0, e))?;
        }

        let (map, max_bytes) = address_space::map_file(&*file, &options, len)?;
        let found = meta::read_state(&*file, &map, len)?;
        let (arena, arena_writer) = address_space::arena(&*file)?;
        let map_growth = MapGrowth::new(&map);
        let pager = Pager::new(map, arena, len / PAGE_BYTES as u64, file.describe());
        let pager = Arc::new(pager.growing_to(max_bytes).with_device(&file));

        let (durable, other_error) = match found {
            FileState::New if if_new == IfNew::Skip => return Ok(None),
            FileState::New => (create(&*file, &pager)?, None),
            FileState::Existing { newest, other_error } => (*newest, other_error),
        };
        let other_meta = other_error.map(|error| error.with_file_name(pager.name()).to_string());
        pager.meta_generations.record(durable.generation);
        // If the other meta page is valid, it holds the generation before.
        if other_meta.is_none() && durable.generation > 0 {
            pager.meta_generations.record(durable.generation - 1);
        }

        let FreeMap { freelist, stored_in } = match durable.generation {
            0 => FreeMap::of_new_file(),
            _ => free_map::read(&pager, durable.free_map, durable.pages)?,
        };
        let working = WorkingState::new(&durable);
        let pages = Epochs::new(arena_writer, working.first_view(&pager), freelist);

        Ok(Some(Tree {
            pager,
            file,
            grow_pages: grow_pages(options.grow_bytes),
            pages,
            map_growth,
            working,
            open: None,
            path: Path::default(),
            positions: CachedPositions::default(),
            checkpoints: Checkpoints::new(durable, stored_in, other_meta),
            swap: None,
            waiting: WaitingValues::default(),
            lent: Arc::default(),
            defragmentation: Defragmentation::default(),
            reserve: Reserve::default(),
            write_settings: WriteSettings::default(),
        }))
    }

    pub(crate) fn set_grow_bytes(&mut self, bytes: u64) {
        self.grow_pages = grow_pages(bytes);
    }

    /// A bucket of the working state. The writer verifies every file page that it visits, because its decisions last.
    #[inline]
    pub(crate) fn bucket(&self, bucket: Bucket) -> BucketView<'_> {
        BucketView {
            pager: &self.pager,
            bucket,
            root: self.working.root(bucket),
            epoch: self.pages.epoch(),
            trust: self.pager.fresh_trust(),
            context: self.pager.context(),
            span_tables: None,
        }
    }

    pub(crate) fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<&[u8]>, Error> {
        let (value, _descent) = self.find(bucket, key)?;
        Ok(value)
    }

    pub(crate) fn cursor(&self, bucket: Bucket) -> Cursor<'_> {
        Cursor::new(self.bucket(bucket))
    }

    #[inline]
    pub(crate) fn pager(&self) -> &Pager {
        &self.pager
    }

    pub(crate) fn set_process_memory(&self, bytes: u64) {
        self.pager.set_process_memory(bytes);
    }

    /// Fails if the tree is poisoned or the file was found to be inconsistent.
    #[inline]
    pub(crate) fn check_usable(&self) -> Result<(), Error> {
        match self.pages.file.corrupt_page() {
            None => self.pager.check_poison(),
            Some(page) => Err(self.pager.corrupt(page, "in use twice, or in use and free")),
        }
    }

    /// Fails if the writer or any reader has found a corrupt page.
    pub(crate) fn check_corruption(&self) -> Result<(), Error> {
        self.pager.check_corruption()
    }

    /// Stops all further writing.
    pub(crate) fn poison(&self) {
        self.pager.poison();
    }

    /// Makes reads verify each page again before they use it.
    pub(crate) fn expire_verifications(&self) {
        self.pager.verified.end_period();
        self.pager.expire_verifications();
    }

    /// Whether [`Tree::expire_verifications`] must be called on time.
    pub(crate) fn needs_expiry(&self) -> bool {
        self.pager.verified.needs_periods()
    }

    /// See [`Store::wake_on_verification`](crate::Store::wake_on_verification).
    pub(crate) fn wake_on_verification(&self, wake: &Arc<dyn Fn() + Send + Sync>) {
        self.pager.verified.set_wake(wake);
    }
}

/// Initializes a file with the meta page of generation 0. After a crash in here, the next open initializes it again.
fn create(file: &dyn File, pager: &Pager) -> Result<Meta, Error> {
    let bytes = META_PAGE_COUNT * PAGE_BYTES as u64;
    file.set_len(bytes).map_err(|e| Error::growing(pager.name(), bytes, bytes, e))?;
    pager.set_file_pages(META_PAGE_COUNT);

    let meta = Meta::empty();
    let mut buffer = new_buffer(PAGE_BYTES)?;
    buffer.push(&meta.encode());
    file.write_at(meta.page().offset(), buffer.filled()).map_err(|e| Error::io("write", 0, e))?;
    file.sync().map_err(|e| Error::io("sync", 0, e))?;
    Ok(meta)
}
