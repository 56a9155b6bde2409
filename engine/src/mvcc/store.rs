//! The store: opening, publishing and sizes.

use std::sync::Arc;

use base::mutants::fault;
use base::threads::CoreCount;

use super::append::{Appended, Appender};
use super::base::{DirectLoad, Sweep, WorkingTables};
use super::checkpoint::WritePosition;
use super::compression::{Compressor, Retained};
use super::exclusive_write::ExclusiveWrite;
use super::inconsistencies::{inconsistent, malformed_extent};
use super::layout::state::State;
use super::read::contents::Contents;
use super::read::records;
use super::read::view::{Reader, View};
use super::reporter::Reporter;
use super::write::WriteState;
use super::{Applied, Revision, StoreEvent, SystemBucket, Working, Write};
use crate::btree::{Options, Tree, Weight};
use crate::error::Error;
use crate::file::File;
use crate::reader_locks::ReaderLocks;
use crate::schema;

/// The result of opening a store, and its current generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenInfo<'s> {
    /// Checkpoints completed since the file was created.
    pub generation: u64,
    /// Why the other meta page was invalid, if it was. The usual cause is an interrupted checkpoint, which is harmless.
    /// But if the newest meta page was corrupt, the previous state was opened, and the WAL may already be released
    /// beyond its applied index.
    pub fell_back: Option<&'s str>,
}

/// How large the store is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Length of the file.
    pub file_bytes: u64,
    /// Bytes of the file that are in use.
    pub in_use_bytes: u64,
    /// Bytes in use, minus the records that an earlier release has dropped.
    pub live_bytes: u64,
    /// See [`Store::unswept_bytes`].
    pub unswept_bytes: u64,
}

/// An older view that a reader still holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldView {
    /// Increases with every published view.
    pub number: u64,
    /// The view's current revision.
    pub revision: i64,
}

/// The store's single writer. Readers get their views from [`Store::reader`].
///
/// It has no log: a write is durable only after a [`Checkpoint`](super::Checkpoint) that contains it.
pub struct Store {
    pub(crate) working: Working,

    pub(super) writes: WriteState,
    /// The write that lasts for several calls, if one is open.
    pub(super) exclusive: Option<ExclusiveWrite>,
    pub(super) load: DirectLoad,
    /// An ordinary write has spilled since the last publish.
    pub(super) has_spills: bool,
    pub(super) reporter: Reporter,
    pub(super) reader: Reader,
    /// The counters of the newest view. The writer has its own copy, so that it reads them without taking a view.
    pub(super) published: State,

    /// The position of the last completed checkpoint.
    pub(super) durable: WritePosition,
    pub(super) opened_revision: i64,
    pub(crate) sweep: Sweep,
    pub(crate) compressor: Compressor,
    pub(super) cores: CoreCount,
}

impl Store {
    /// Opens the newest durable state, or creates an empty store in an empty file. Reads the meta page and
    /// the list of partitions, but no keys, unless the store is of a release that had no base. Such a release refuses the file after the next
    /// checkpoint.
    pub fn open(file: Arc<dyn File>, options: Options) -> Result<Store, Error> {
        Store::of_tree(Tree::open(file, options)?)
    }

    /// Like [`Store::open`], but never writes. Returns `None` for a file that `open` would initialize.
    pub fn open_existing(file: Arc<dyn File>, options: Options) -> Result<Option<Store>, Error> {
        Tree::open_existing(file, options)?.map(Store::of_tree).transpose()
    }

    fn of_tree(mut tree: Tree) -> Result<Store, Error> {
        let state = State::decode(tree.meta())?;
        let needs_upgrade = State::needs_upgrade(tree.meta());

        // The next write would otherwise get a revision that a stored record already has.
        let newest = newest_revision(&tree)?;
        if newest > state.revision {
            return Err(inconsistent(format_args!(
                "there is a record of revision {newest}, but the store's revision is {}",
                state.revision
            )));
        }
        let reader = Reader::new(View::new(tree.publish(), state, None));
        let tables = WorkingTables::new(tree.pager().process_memory());
        let working =
            Working { tree, state, appender: Appender::default(), retained: Retained::default(), tables };
        fault!(Mutant::RevisionGoesBack, let working = {
            let mut last = working.contents_at(newest).records(Revision::new(newest, 0));
            let is_deletion = state.compact == newest && last.try_next()?.is_some_and(|r| r.is_tombstone());
            drop(last);
            Working { state: State { revision: state.revision - i64::from(is_deletion), ..state }, ..working }
        });

        let state = working.state;
        let mut store = Store {
            working,
            writes: WriteState::default(),
            exclusive: None,
            load: DirectLoad::default(),
            has_spills: false,
            reporter: Reporter::default(),
            reader,
            published: state,
            durable: WritePosition::new(state.applied, Appended::default()),
            opened_revision: state.revision,
            sweep: Sweep::default(),
            compressor: Compressor::default(),
            cores: CoreCount::detected(),
        };
        if needs_upgrade {
            store.upgrade()?;
            store.publish();
        } else {
            store.show_working_state();
        }
        Ok(store)
    }

    /// The handle through which readers get the newest published view.
    pub fn reader(&self) -> Reader {
        self.reader.clone()
    }

    /// Changes [`Options::grow_bytes`].
    pub fn set_grow_bytes(&mut self, bytes: u64) {
        self.working.tree.set_grow_bytes(bytes);
    }

    /// Keeps the pages of the checkpoints that readers in other processes pin. Call it before the first write.
    pub fn share_with_readers(&mut self, locks: Arc<ReaderLocks>) -> Result<(), Error> {
        self.working.tree.share_with_readers(locks)
    }

    /// Replaces this store with `other`. Existing [`Reader`]s of this store switch to the views of `other`, starting
    /// with its published one. Existing views keep showing the old state until they are dropped, even if its file is
    /// replaced. The results of the old store's background writes are ignored. Readers obtained from `other` before
    /// this call see no later views. The compression settings stay those of this store.
    pub fn install(&mut self, other: Store) {
        other.assert_no_partial_write();
        let replaced = std::mem::replace(self, other);
        self.working.tree.defragment_ignore_read_ahead_of(&replaced.working.tree);
        self.cores = replaced.cores;
        self.sweep.shape = replaced.sweep.shape;
        self.compressor.inherit(&self.working, &mut self.sweep, replaced.compressor);
        // The readers of the replaced store hold clones of its handle, so that handle stays.
        let own_reader = std::mem::replace(&mut self.reader, replaced.reader);
        self.reader.publish(own_reader.view());
        self.reporter.inherit(replaced.reporter, &self.reader);
    }

    /// The current revision, published or not; 1 in a new store.
    pub fn revision(&self) -> i64 {
        self.working.state.revision
    }

    /// The oldest revision that can be read; -1 when nothing was ever compacted.
    pub fn compact_revision(&self) -> i64 {
        self.working.state.compact
    }

    /// The store's contents, including finished writes that are not yet published.
    pub fn contents(&self) -> Contents<'_> {
        self.working.contents()
    }

    /// Begins a write: one applied request.
    #[inline]
    pub fn begin(&mut self) -> Write<'_> {
        self.assert_no_partial_write();
        self.working.retained.clear();
        Write::new(self)
    }

    /// Makes all finished writes visible to readers. Call it once per batch. It does not make them durable.
    pub fn publish(&mut self) {
        self.assert_no_partial_write();
        assert!(self.exclusive.is_none(), "an exclusive write is published only after its commit");
        self.working.retained.clear();

        // The counters enter the tree's view, so that a checkpoint of this view stores them with the matching data.
        let state = self.working.state;
        fault!(Mutant::IndexStoredLate, let state = State { applied: self.durable_applied(), ..state });
        self.working.tree.set_meta(state.encode());
        self.show_working_state();
        self.working.tree.after_publish();
        if self.has_spills {
            self.end_spills();
        }
    }

    fn show_working_state(&mut self) {
        self.working.update_tables();
        self.published = self.working.state;
        let Working { tree, state, tables, .. } = &mut self.working;
        self.reader.publish(View::new(tree.publish(), *state, tables.current.clone()));
    }

    /// Sets a key of a system bucket.
    pub fn system_put(&mut self, bucket: SystemBucket, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.reporter.notify(StoreEvent::System(bucket, key, Some(value)));
        self.working.tree.put(bucket.bucket(), key, value, Weight::Live)
    }

    /// Removes a key of a system bucket. Returns whether it existed.
    pub fn system_delete(&mut self, bucket: SystemBucket, key: &[u8]) -> Result<bool, Error> {
        self.reporter.notify(StoreEvent::System(bucket, key, None));
        self.working.tree.delete(bucket.bucket(), key)
    }

    /// The value of a key in a system bucket, published or not.
    pub fn system_get(&self, bucket: SystemBucket, key: &[u8]) -> Result<Option<&[u8]>, Error> {
        self.working.tree.get(bucket.bucket(), key)
    }

    /// Sets the applied index, which becomes durable together with the applied changes.
    #[inline]
    pub fn set_applied(&mut self, applied: Applied) {
        debug_assert!(applied >= self.working.state.applied, "the applied index never goes back");
        self.working.state.applied = applied;
        self.reporter.notify(StoreEvent::Entry(applied));
    }

    /// How far the log has been applied.
    pub fn applied(&self) -> Applied {
        self.working.state.applied
    }

    /// Returns one slice of unused memory to the OS. Returns whether more remains.
    pub fn release_memory(&mut self) -> bool {
        self.working.tree.release_memory()
    }

    /// Like [`Store::release_memory`], for a store without changes.
    pub(crate) fn release_idle_memory(&mut self) -> bool {
        self.sweep.release_memory();
        self.load.release_memory();
        self.working.tree.release_idle_memory()
    }

    /// Bytes of pages in memory: the dirty pages, and older ones that views or a running checkpoint still pin.
    pub fn memory_bytes(&self) -> u64 {
        self.working.tree.memory_bytes()
    }

    /// The highest limit for dirty bytes that the reserved address space allows: a quarter of it. Deletions may take a
    /// second quarter and views a third. A change that finds no address space is fatal.
    pub fn max_dirty_bytes(&self) -> usize {
        self.working.tree.arena_bytes() / 4
    }

    /// Follows a change of the process's memory: see [`OsFile::with_cache_checks`](crate::OsFile::with_cache_checks).
    pub fn set_process_memory(&self, bytes: u64) {
        self.working.tree.set_process_memory(bytes);
    }

    /// Whether the views of readers pin their whole share of the reserved address space.
    pub fn views_fill_address_space(&self) -> bool {
        let share = self.max_dirty_bytes() as u64;
        self.memory_bytes() >= share && self.working.tree.reader_memory_bytes() >= share
    }

    /// The older views that readers still hold, oldest first. Their pages cannot be reused. The engine has no clock, so
    /// the caller measures a view's age by polling.
    pub fn held_views(&self) -> impl Iterator<Item = HeldView> {
        self.working.tree.held_views().map(|(number, meta)| {
            let state = State::decode(meta).expect("published states are valid");
            HeldView { number, revision: state.revision }
        })
    }

    /// Bytes of memory and file that are pinned only by older views.
    pub fn held_bytes(&self) -> u64 {
        self.working.tree.held_bytes()
    }

    /// Marks the oldest views as expired, until the others pin at most `max_bytes` of memory, and no more of the file
    /// than is free on its disk. An expired view stays valid, but a reader that waits for a client should drop it.
    pub fn expire_views(&self, max_bytes: u64) {
        self.working.tree.expire_views(max_bytes);
    }

    /// Makes the reads of all views verify each page again before they use it. [Maintenance](crate::Schedules) calls
    /// this periodically.
    pub fn expire_verifications(&self) {
        self.working.tree.expire_verifications();
    }

    /// Fails if any thread has found a corrupt page in this store or one of its views.
    pub fn check_corruption(&self) -> Result<(), Error> {
        self.working.tree.check_corruption()
    }

    /// The result of opening the file.
    pub fn open_info(&self) -> OpenInfo<'_> {
        OpenInfo { generation: self.working.tree.generation(), fell_back: self.working.tree.other_meta() }
    }

    /// How large the store is. Cheap.
    pub fn sizes(&self) -> Sizes {
        let file_bytes = self.working.tree.file_bytes();
        let in_use_bytes = self.working.tree.in_use_bytes().min(file_bytes);
        let live_bytes = in_use_bytes.saturating_sub(self.working.state.dropped_bytes);
        Sizes { file_bytes, in_use_bytes, live_bytes, unswept_bytes: self.unswept_bytes() }
    }

    /// Whether the newest view has every change.
    pub(crate) fn is_published(&self) -> bool {
        self.working.state == self.published && self.working.tree.is_published()
    }
}

/// The main revision of the last stored record, or 0.
fn newest_revision(tree: &Tree) -> Result<i64, Error> {
    let bucket = tree.bucket(schema::REVISIONS);
    let Some(found) = bucket.floor(Revision::END.to_number())? else { return Ok(0) };
    let extent = records::extent(bucket, found)?;
    let last = extent.last().ok_or_else(|| malformed_extent(extent.first))?;
    Ok(last.main)
}
