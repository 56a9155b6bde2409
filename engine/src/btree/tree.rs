//! The writer: opening a tree, puts and deletes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mutants::fault;

use crate::error::Error;
use crate::file::File;
use crate::limits::{MAX_INLINE_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES, PAGE_BYTES};
use crate::mmap::PageBuffer;
use crate::schema::{self, BUCKETS, Bucket};

use super::address_space::{self, MapGrowth};
use super::checkpoint::ReturnSlot;
use super::checkpoint::early_values::EarlyValues;
use super::checkpoint::meta::{self, FileState, Meta, Root, Roots};
use super::checkpoint::swap::Swap;
use super::edit::{self, Entry, Shape, build, entry, put_u32, run_bytes, set_child};
use super::page::{Child, Page, RUN_HEADER_BYTES, Ref, RunRef, VALUE_DEAD, VALUE_IN_RUN, run_pages};
use super::search::descent::Descent;
use super::search::hints::TreeHints;
use super::search::read::{BucketView, SEARCHED_BYTES, View};
use super::search::run_table::RunTables;
use super::shared::{ExpectedPage, Shared};
use super::space::defragment::Defragmenter;
use super::space::epochs::Epochs;
use super::space::freelist::{Space, read_map};
use super::tail::OpenValue;
use super::{TreeOptions, UserMeta, Weight};

/// The single writer's working state.
pub(crate) struct Tree {
    pub(super) shared: Arc<Shared>,
    pub(super) file: Arc<dyn File>,
    pub(super) options: TreeOptions,
    pub(super) pages: Epochs,
    pub(super) map_growth: MapGrowth,
    pub(super) roots: Roots,
    pub(super) meta: UserMeta,
    pub(super) durable: Meta,
    /// The pages that store the free map of the last completed checkpoint.
    pub(super) durable_map: Vec<u32>,
    pub(super) durable_epoch: u64,
    /// The epoch of the last swap. Older views still refer to arena pages that are now in the file, so a checkpoint of
    /// such a view would write them again.
    pub(super) swapped_epoch: u64,
    /// Set from the start of a checkpoint to the end of its swap or its abort, and during an early write.
    pub(super) write_in_progress: bool,
    /// Where an aborted background write leaves the free pages.
    pub(super) return_slot: ReturnSlot,
    pub(super) early: EarlyValues,
    pub(super) swap: Option<Swap>,
    pub(super) defragmenter: Option<Defragmenter>,
    /// Defragmentation slices only visit pages that were read ahead.
    pub(super) requires_read_ahead: bool,
    /// The file grows ahead of the changes: see `reserve`.
    pub(super) keeps_reserve: bool,
    /// The reserve is that of a closed file.
    pub(super) defers_reserve: bool,
    /// The generation that was opened, if its free pages are mostly in small holes.
    pub(super) fragmented_generation: Option<u64>,
    /// A defragmentation is in progress, perhaps in a stage that moves no pages yet.
    pub(crate) prefers_short_file: bool,
    /// Numbers the defragmentation rounds, so that read-ahead for an earlier round is ignored.
    pub(super) defragment_rounds: u64,
    /// The next checkpoint starts even if nothing has changed.
    pub(super) checkpoint_wanted: bool,
    /// Why the other meta page was invalid when the tree was opened.
    pub(super) other_meta: Option<String>,
    /// The value that is still growing.
    pub(super) open: Option<OpenValue>,
    /// The branches from the root to the current leaf. A field, so that the allocation is reused.
    pub(super) path: Vec<Step>,
    /// Counts the descents, each of which replaces `path`.
    pub(super) descents: u64,
    pub(super) hints: TreeHints,
    /// By bucket: the number of puts and deletes.
    pub(super) changes: [u64; BUCKETS],
    /// A run in the file was retired since the last publish, so the next view must not use the existing run tables.
    pub(super) retired_file_run: bool,
}

/// A private branch on the path, and the index of the child that was followed.
#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) slot: u32,
    pub(super) index: usize,
}

impl Tree {
    /// Opens the newest durable state, or initializes an empty file. An existing file is synced but not written. The
    /// sync is needed because the previous process may have died between writing a meta page and syncing it, and this
    /// process will overwrite the pages that are free in that state.
    pub(crate) fn open(file: Arc<dyn File>, options: TreeOptions) -> Result<Tree, Error> {
        let name = file.describe();
        Tree::open_named(file, options).map_err(|e| e.with_file_name(&name))
    }

    fn open_named(file: Arc<dyn File>, options: TreeOptions) -> Result<Tree, Error> {
        let len = file.len().map_err(|e| Error::io("length", 0, e))?;
        let needs_sync = len > 0;
        fault!(EngineFault::OpensUnsynced, let needs_sync = false);
        if needs_sync {
            file.sync().map_err(|e| Error::io("sync", 0, e))?;
        }
        let (map, max_bytes) = address_space::map_file(&*file, &options, len)?;
        let metas = meta::read_from_device(&*file, &map, len)?;
        let found = meta::select(len, |slot| metas[slot as usize])?;
        let ((arena, writer), map_growth) = (address_space::arena(&*file, &options)?, MapGrowth::new(&map));
        let shared = Shared::new(map, arena, len / PAGE_BYTES as u64, file.describe()).growing_to(max_bytes);
        let shared = Arc::new(shared.with_device(&file));
        let (durable, other_meta) = match found {
            FileState::New => (create(&*file, &shared)?, None),
            FileState::Existing(meta, other) => {
                (*meta, other.map(|e| e.with_file_name(shared.name()).to_string()))
            }
        };
        // The other meta page, if it is valid, holds the previous generation.
        let known = [(0, true), (1, other_meta.is_none() && durable.generation > 0)];
        for (back, _) in known.into_iter().filter(|(_, known)| *known) {
            let generation = durable.generation - back;
            shared.metas[generation as usize % 2].store(generation + 1, Ordering::Release);
        }
        let (space, durable_map) = match durable.generation {
            0 => (Space::new(2), Vec::new()),
            _ => read_map(&shared, durable.free_map, durable.pages)?,
        };
        let roots = durable.roots;
        let meta = durable.user;
        let run_tables = RunTables::default();
        let is_expired = false.into();
        let view = Arc::new(View {
            shared: Arc::clone(&shared),
            epoch: 0,
            roots,
            meta,
            open: None,
            run_tables,
            is_expired,
        });
        let pages = Epochs::new(writer, shared.arena().slots(), view, space);

        Ok(Tree {
            shared,
            file,
            options,
            pages,
            map_growth,
            roots,
            meta,
            durable,
            durable_map,
            durable_epoch: 0,
            swapped_epoch: 0,
            write_in_progress: false,
            return_slot: ReturnSlot::default(),
            early: EarlyValues::default(),
            swap: None,
            defragmenter: None,
            requires_read_ahead: false,
            keeps_reserve: false,
            defers_reserve: false,
            fragmented_generation: None,
            prefers_short_file: false,
            defragment_rounds: 0,
            checkpoint_wanted: false,
            other_meta,
            open: None,
            path: Vec::new(),
            descents: 0,
            hints: TreeHints::default(),
            changes: [0; BUCKETS],
            retired_file_run: false,
        })
    }

    pub(crate) fn set_process_memory(&self, bytes: u64) {
        self.shared.set_process_memory(bytes);
    }

    pub(crate) fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<&[u8]>, Error> {
        self.bucket(bucket).get(key)
    }

    pub(crate) fn cursor(&self, bucket: Bucket) -> super::Cursor<'_> {
        super::Cursor::new(self.bucket(bucket))
    }

    /// Sets `key`. Readers see the change after [`Tree::publish`].
    pub(crate) fn put(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        value: &[u8],
        weight: Weight,
    ) -> Result<(), Error> {
        self.put_with(&Descent::unknown(bucket, key), value, weight)
    }

    pub(super) fn put_with(
        &mut self,
        descent: &Descent<'_>,
        value: &[u8],
        weight: Weight,
    ) -> Result<(), Error> {
        self.check_usable()?;
        check_limit("key length", descent.key.len(), MAX_KEY_BYTES)?;
        check_limit("value length", value.len(), MAX_VALUE_BYTES)?;
        if descent.key.len() + value.len() > MAX_INLINE_BYTES {
            let run = self.write_run(value)?;
            self.queue_early_write(descent.bucket, descent.key.to_vec(), run);
            return self.put_cell(descent, VALUE_IN_RUN, &run_bytes(run), weight);
        }
        let word = u16::try_from(value.len()).expect("inline values are short");
        self.put_cell(descent, word, value, weight)
    }

    /// Sets `key` to an arena run that no entry refers to yet.
    pub(super) fn put_run(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        run: RunRef,
        weight: Weight,
    ) -> Result<(), Error> {
        self.put_cell(&Descent::unknown(bucket, key), VALUE_IN_RUN, &run_bytes(run), weight)
    }

    /// Writes the leaf cell of a key: its value word and its value bytes.
    fn put_cell(
        &mut self,
        descent: &Descent<'_>,
        mut word: u16,
        value: &[u8],
        weight: Weight,
    ) -> Result<(), Error> {
        if weight == Weight::Dead {
            word |= VALUE_DEAD;
        }
        let fixed = word.to_le_bytes();
        let mut leaf = match descent.reached_leaf(self) {
            Some(leaf) => leaf,
            None => self.descend_to_put(descent)?,
        };
        let Descent { bucket, key, .. } = *descent;
        self.changes[usize::from(bucket.0)] += 1;
        let page = self.arena_page(leaf);
        let found = descent.index_in(page);
        let last = page.len();
        let (Ok(index) | Err(index)) = found;
        let was_live = found.is_ok() && page.weight(index) == Weight::Live;
        let delta = i64::from(weight == Weight::Live) - i64::from(was_live);
        let old_run = found.ok().and_then(|index| page.run(index));
        if !self.pages.is_private(leaf) {
            let has_runs = old_run.is_some() || word & VALUE_IN_RUN != 0;
            if !has_runs && let Some(header) = self.extend_leaf(leaf, found, key, fixed, value) {
                self.set_leaf(leaf, header);
                self.add_to_counts(bucket, delta);
                return Ok(());
            }
            leaf = self.copy_arena_page(leaf)?;
            self.set_leaf(leaf, 0);
        }
        if let Some(old) = old_run {
            self.retire_run(old)?;
        }
        let fitted = self.pages.edit(leaf, |bytes| edit::put(bytes, found, key, fixed, value));
        self.add_to_counts(bucket, delta);
        if fitted {
            return Ok(());
        }
        // An append-only bucket grows at its right edge, so a split there leaves the left page full.
        let ascending = found == Err(last) && self.at_right_edge();
        let new = Entry { prefix: &[], suffix: key, fixed: &fixed, value };
        let split = self.rebuild(leaf, index, found.is_ok(), new, ascending)?;
        self.propagate_split(bucket, split, ascending)
    }

    /// Removes `key`. Returns whether it existed.
    pub(crate) fn delete(&mut self, bucket: Bucket, key: &[u8]) -> Result<bool, Error> {
        self.check_usable()?;
        if self.bucket(bucket).weight(key)?.is_none() {
            return Ok(false);
        }
        let leaf = self.descend(bucket, key)?;
        self.changes[usize::from(bucket.0)] += 1;
        let page = self.arena_page(leaf);
        let index = page.search(key).expect("the key was just found");
        let delta = -i64::from(page.weight(index) == Weight::Live);
        fault!(EngineFault::CountDrifts, let delta = 0);
        if let Some(run) = page.run(index) {
            self.retire_run(run)?;
        }
        edit::remove(self.pages.page_mut(leaf), index);
        self.add_to_counts(bucket, delta);
        self.rebalance(bucket, leaf)?;
        Ok(true)
    }

    /// A bucket of the working state. The writer verifies every file page that it visits, because its decisions last.
    #[inline]
    pub(crate) fn bucket(&self, bucket: Bucket) -> BucketView<'_> {
        let root = self.roots[usize::from(bucket.0)];
        let trust = self.shared.fresh_trust();
        BucketView { shared: &self.shared, bucket, root, trust, context: self.shared.context() }
    }

    /// An arena page. It borrows the whole tree, which prevents writes while it is in use.
    #[inline]
    pub(super) fn arena_page(&self, slot: u32) -> Page<'_> {
        Page::with_header(self.shared.arena().shared_page(slot), self.pages.header(slot))
    }

    /// Returns the slot of a private, writable copy of a page, and copies only if needed. The caller updates the
    /// reference.
    #[inline]
    pub(super) fn copy_on_write(&mut self, expect: ExpectedPage) -> Result<u32, Error> {
        match expect.page.slot() {
            Some(slot) if self.pages.is_private(slot) => Ok(slot),
            Some(slot) => self.copy_arena_page(slot),
            None => self.copy_file_page(expect),
        }
    }

    #[inline(never)]
    fn copy_arena_page(&mut self, slot: u32) -> Result<u32, Error> {
        let page = Page::with_header(self.shared.arena().shared_page(slot), self.pages.header(slot));
        self.pages.replace(slot, page)
    }

    #[inline(never)]
    fn copy_file_page(&mut self, expect: ExpectedPage) -> Result<u32, Error> {
        self.shared.cpu_prefetch(expect.page, PAGE_BYTES);
        let copy = self.pages.alloc(1)?;
        let copied = self.shared.copy_page(expect, self.pages.page_mut(copy), self.shared.context());
        copied.inspect_err(|_| self.pages.retire_slots(copy, 1))?;
        self.retire_copied(expect.page, copy);
        Ok(copy)
    }

    /// Retires a page that the slot `copy` replaces.
    pub(super) fn retire_copied(&mut self, page: Ref, copy: u32) {
        match page.slot() {
            Some(slot) => self.pages.retire_copied(slot),
            None => self.pages.retire_file(page.0, 1, self.arena_page(copy).generation()),
        }
    }

    /// Descends to the leaf for `key`, makes every page on the path private, and fills `path`.
    pub(super) fn descend(&mut self, bucket: Bucket, key: &[u8]) -> Result<u32, Error> {
        let leaf = self.descend_to_put(&Descent::unknown(bucket, key))?;
        if self.pages.is_private(leaf) {
            return Ok(leaf);
        }
        let copy = self.copy_arena_page(leaf)?;
        self.set_leaf(copy, 0);
        Ok(copy)
    }

    /// Like [`Tree::descend`], but leaves a leaf published if the put may extend it. Only the leaves of `keys` are extended,
    /// because a search for a number reads beyond the slots.
    pub(super) fn descend_to_put(&mut self, descent: &Descent<'_>) -> Result<u32, Error> {
        let bucket = descent.bucket;
        self.path.clear();
        self.descents += 1;
        let root = self.roots[usize::from(bucket.0)];
        let mut slot = if root.page.is_none() {
            let slot = self.pages.alloc(1)?;
            let built = build(self.pages.page_mut(slot), Shape::at(bucket.0, 0), &[], 0);
            assert!(built, "an empty leaf fits in a page");
            slot
        } else {
            let Root { page, checksum, level, .. } = root;
            self.copy_on_write(ExpectedPage { page, checksum, bucket: bucket.0, level })?
        };
        self.roots[usize::from(bucket.0)] = Root { page: Ref::arena(slot), checksum: 0, ..root };
        for level in (0..root.level).rev() {
            let page = self.shared.arena_page(slot, 0);
            let index = descent.child_of(page);
            let Child { page, checksum, count } = page.child(index);
            let expect = ExpectedPage { page, checksum, bucket: bucket.0, level };
            self.path.push(Step { slot, index });
            if descent.is_unguided() {
                self.shared.prefetch_header(expect, SEARCHED_BYTES);
            }
            let hint = descent.hint.as_ref().filter(|_| level == 0);
            let below = match (hint.and_then(|hint| self.adopt_copy(hint, expect)), page.slot()) {
                (Some(copy), _) => copy,
                (None, Some(leaf))
                    if level == 0 && bucket == schema::KEYS && self.pages.prefers_extension(leaf) =>
                {
                    return Ok(leaf);
                }
                (None, _) => self.copy_on_write(expect)?,
            };
            let child = Child { page: Ref::arena(below), checksum: 0, count };
            if page != child.page {
                self.pages.edit(slot, |bytes| Some(set_child(bytes, index, child)));
            }
            slot = below;
        }
        Ok(slot)
    }

    /// Sets the reference to the leaf of the last descent, which is not the root.
    fn set_leaf(&mut self, leaf: u32, header: usize) {
        let Step { slot, index } = *self.path.last().expect("a root is always copied");
        self.pages.edit(slot, |bytes| {
            let count = Page::new(bytes).child(index).count;
            Some(set_child(bytes, index, Child { page: Ref::arena(leaf), checksum: header as u32, count }))
        });
    }

    /// The separator after the leaf of the last descent; `None` for the rightmost leaf.
    pub(super) fn key_after_path(&self) -> Option<Vec<u8>> {
        self.path.iter().rev().find_map(|step| {
            let page = self.arena_page(step.slot);
            (step.index + 1 < page.len()).then(|| entry(page, step.index + 1).key())
        })
    }

    fn add_to_counts(&mut self, bucket: Bucket, delta: i64) {
        if delta == 0 {
            return;
        }
        let root = &mut self.roots[usize::from(bucket.0)];
        root.count = root.count.wrapping_add_signed(delta);
        for step in &self.path {
            self.pages.edit(step.slot, |bytes| {
                let child = Page::new(bytes).child(step.index);
                Some(set_child(
                    bytes,
                    step.index,
                    Child { count: child.count.wrapping_add_signed(delta), ..child },
                ))
            });
        }
    }

    fn write_run(&mut self, value: &[u8]) -> Result<RunRef, Error> {
        let pages = run_pages(value.len());
        let slot = self.pages.alloc(pages)?;
        let (head, rest) = self.pages.run_mut(slot, pages).split_at_mut(RUN_HEADER_BYTES);
        head.fill(0);
        let len = u32::try_from(value.len()).expect("values are below 64 MiB");
        put_u32(head, 4, len);
        rest[..value.len()].copy_from_slice(value);
        rest[value.len()..].fill(0);
        Ok(RunRef { page: Ref::arena(slot), len, checksum: 0 })
    }

    /// Copies a run from the file to the arena.
    pub(super) fn copy_run(&mut self, run: RunRef) -> Result<RunRef, Error> {
        self.shared.check_len(run)?;
        let slot = self.pages.alloc(run.pages())?;
        let copied = self.shared.copy_run(run, self.pages.run_mut(slot, run.pages()), self.shared.context());
        copied.inspect_err(|_| self.pages.retire_slots(slot, run.pages()))?;
        Ok(RunRef { page: Ref::arena(slot), len: run.len, checksum: 0 })
    }

    pub(super) fn retire_run(&mut self, run: RunRef) -> Result<(), Error> {
        match run.page.slot() {
            Some(slot) if self.defer_retire(slot) => {}
            Some(slot) => self.pages.retire_slots(slot, run.pages()),
            None => {
                let generation = self.shared.run_generation(run)?;
                self.pages.retire_file(run.page.0, run.pages(), generation);
                self.retired_file_run = true;
            }
        }
        Ok(())
    }
}

fn create(file: &dyn File, shared: &Shared) -> Result<Meta, Error> {
    let meta = Meta::empty();
    let bytes = 2 * PAGE_BYTES as u64;
    file.set_len(bytes).map_err(|e| Error::growing(shared.name(), bytes, bytes, e))?;
    shared.set_file_pages(2);
    let mut first = PageBuffer::new(PAGE_BYTES).map_err(|e| Error::io("reserve memory", 0, e))?;
    first.push(&meta.encode());
    file.write_at(0, first.filled()).map_err(|e| Error::io("write", 0, e))?;
    file.sync().map_err(|e| Error::io("sync", 0, e))?;
    Ok(meta)
}

fn check_limit(what: &'static str, found: usize, limit: usize) -> Result<(), Error> {
    if found > limit {
        return Err(Error::Limit { what, found: found as u64, limit: limit as u64 });
    }
    Ok(())
}
