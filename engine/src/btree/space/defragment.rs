//! Online defragmentation: shrinking the file while it is in use.
//!
//! Pages beyond the *target* length are marked dirty, so that the next checkpoint rewrites them into the lowest free
//! pages. When everything beyond the target is free, the free map is shortened. When both meta pages have the shorter
//! map, the file is truncated. A round has four phases:
//!
//! 1. *Plan*: the target is the number of pages in use, plus some space for the next changes.
//! 2. *Move*: a walk over all buckets in key order. It resumes at a key, so changes between two slices are harmless
//!    (see `swap` for the argument). A page beyond the target is copied to the arena with its ancestors, and a run is
//!    copied whole. After [`MAX_MOVED_PAGES`] a checkpoint is needed. A run that fits no hole stays in place.
//! 3. *Drain*: wait until a checkpoint contains the last move and older views are dropped. The wait is bounded: pages
//!    that a long-lived view refers to stay in the file.
//! 4. *Truncate*: the free map is shortened to the last page in use. After the next checkpoint one meta page still
//!    describes the longer file. The second checkpoint replaces that one and then truncates the file.
//!
//! Moving a page also moves its ancestors, which opens new holes. So rounds repeat until another one would gain little.
//!
//! # Crash safety
//!
//! Before the truncation, defragmentation only makes ordinary changes. The truncated file still covers the states of
//! *both* meta pages, so either can be opened. No view refers to the truncated pages, because they were free. After a
//! crash between the shortening of the free map and the truncation, the file is longer than the free map. The next
//! *plan* phase detects that and starts with the truncation.

use std::collections::BTreeMap;

use crate::error::Error;
use crate::schema::Bucket;

use super::freelist::{Search, Space};
use crate::btree::Tree;
use crate::btree::cache::read_ahead::{DefragmentReadAhead, ReadAheadWindow};
use crate::btree::edit::{entry, set_run};
use crate::btree::page::{Page, Ref, RunRef};
use crate::btree::search::read::BucketView;

/// What the caller must do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Defragment {
    More,
    NeedsCheckpoint,
    Done,
}

/// Pages moved between two checkpoints (256 MiB). The checkpoint frees their old locations. They do not all stay in
/// memory, because runs are written early.
const MAX_MOVED_PAGES: usize = 65536;
/// Examining this many holes costs about as much as visiting or moving one page.
const HOLES_PER_PAGE: usize = 64;
/// Checkpoints to wait for views that pin pages which would become holes.
const MAX_PINNED_WAITS: u32 = 16;
/// Checkpoints to wait, after the last move, for the end of the file to become free. Under load some pages there are
/// always pending: each checkpoint writes the changed pages and frees their old copies.
const MAX_DRAIN_WAITS: u32 = 4;
const MAX_ROUNDS: u32 = 8;
/// A round must be able to shrink the file by this fraction and by `MIN_GAIN_PAGES`.
const MIN_GAIN_DIVISOR: u64 = 32;
const MIN_GAIN_PAGES: u64 = 16;
/// Before closing, pages are moved only in a tree with at most this many in use (16 MiB).
const MAX_QUICK_PAGES: u64 = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Not part of a round: see `erasure`.
    Clean,
    Plan,
    Move,
    Drain,
    /// Holds the last generation with the longer free map.
    Truncate(u64),
}

pub(crate) struct Defragmenter {
    phase: Phase,
    /// Target length of the file, in pages.
    target: u64,
    /// The free pages after the last checkpoint, minus those reserved for the moves since then.
    holes: Space,
    /// No hole has this many pages or more.
    min_unfit_pages: u32,
    /// By length in pages: the lowest page at which such a hole can start.
    lowest: BTreeMap<u32, u32>,
    /// How many more holes this slice may examine.
    hole_budget: usize,
    pub(in crate::btree) holes_examined: usize,
    bucket: usize,
    /// The key at which the walk resumes in `bucket`.
    position: Vec<u8>,
    /// Pages marked dirty since the last checkpoint.
    moved: usize,
    last_move: u64,
    /// The checkpoint generation to wait for before `holes` is refreshed.
    refresh_holes_at: Option<u64>,
    pinned_waits: u32,
    drain_waits: u32,
    rounds: u32,
    /// Length of the file before this round, in pages.
    before: u64,
    /// The range that was read ahead, if slices require read-ahead.
    read_ahead: Option<ReadAheadWindow>,
    /// The last slice stopped because a background write had borrowed the free pages.
    wants_space: bool,
}

#[derive(Clone, Copy)]
enum Hole {
    At(u32),
    /// The page or run stays in place.
    None,
    /// The slice has used up its budget of holes.
    OutOfBudget,
}

enum WalkResult {
    /// A page or run at this key lies beyond the target.
    Beyond(Vec<u8>),
    /// The budget or the read-ahead ran out. The walk resumes at this key.
    Stopped(Vec<u8>),
    End,
}

impl Defragmenter {
    /// Whether the next checkpoint should truncate the file.
    pub(in crate::btree) fn is_truncating(&self) -> bool {
        matches!(self.phase, Phase::Truncate(_))
    }

    fn is_walking(&self) -> bool {
        matches!(self.phase, Phase::Clean | Phase::Move)
    }

    /// The hole to move a page or run to: the lowest one that fits. The pages must lie beyond the target, and the hole
    /// must end below the target or below the pages.
    fn hole_for(&mut self, page: Ref, pages: u32) -> Hole {
        let end = u64::from(page.0) + u64::from(pages);
        if page.slot().is_some() || page.is_none() || end <= self.target || pages >= self.min_unfit_pages {
            return Hole::None;
        }
        match self.lowest_hole(pages) {
            Hole::At(hole) if u64::from(hole) + u64::from(pages) > self.target.max(u64::from(page.0)) => {
                Hole::None
            }
            hole => hole,
        }
    }

    /// Holes only shrink until they are refreshed, so a search resumes where one for the same or a smaller length
    /// ended.
    fn lowest_hole(&mut self, pages: u32) -> Hole {
        let known = self.lowest.range(..=pages).map(|(_, from)| *from).max().unwrap_or(0);
        let before = self.hole_budget;
        let (from, hole) = match self.holes.lowest_run(pages, known, &mut self.hole_budget) {
            Search::Found(hole) => (hole, Hole::At(hole)),
            Search::OutOfBudget(from) => (from, Hole::OutOfBudget),
            Search::None => {
                self.min_unfit_pages = pages;
                (known, Hole::None)
            }
        };
        self.holes_examined += before - self.hole_budget;
        self.lowest.insert(pages, from);
        hole
    }

    /// Whether read-ahead is required and has not reached `key`.
    fn awaits_read_ahead(&self, key: &[u8]) -> bool {
        self.read_ahead.as_ref().is_some_and(|read_ahead| !read_ahead.covers(self.bucket, key))
    }

    fn refresh_holes(&mut self, space: &Space) {
        self.holes = space.clone();
        self.min_unfit_pages = u32::MAX;
        self.lowest.clear();
        self.refresh_holes_at = None;
        self.moved = 0;
    }

    /// Reserves the lowest free page, if it is below the target.
    fn take_page(&mut self) -> Option<u32> {
        let page = self.holes.alloc().filter(|page| u64::from(*page) < self.target);
        if page.is_none() {
            self.min_unfit_pages = 1;
        }
        page
    }

    /// Resumes at `position`, or at the next bucket if there is none.
    fn resume_at(&mut self, position: Option<Vec<u8>>) {
        self.bucket += usize::from(position.is_none());
        self.position = position.unwrap_or_default();
    }
}

impl Tree {
    /// Starts a defragmentation, or restarts the one in progress.
    pub(crate) fn defragment_begin(&mut self) {
        self.defragmenter = Some(Defragmenter {
            phase: Phase::Plan,
            target: 0,
            holes: Space::new(0),
            min_unfit_pages: u32::MAX,
            lowest: BTreeMap::new(),
            hole_budget: 0,
            holes_examined: 0,
            bucket: 0,
            position: Vec::new(),
            moved: 0,
            last_move: 0,
            refresh_holes_at: None,
            pinned_waits: 0,
            drain_waits: 0,
            rounds: 0,
            before: u64::MAX,
            read_ahead: None,
            wants_space: false,
        });
    }

    /// Starts a walk that only removes old bytes from the live pages: see `erasure`.
    pub(crate) fn defragment_begin_cleaning(&mut self) {
        self.defragment_begin();
        self.defragment_rounds += 1;
        if let Some(job) = &mut self.defragmenter {
            job.phase = Phase::Clean;
            // No large value is read ahead.
            job.target = u64::MAX;
            job.read_ahead = self.requires_read_ahead.then(|| ReadAheadWindow::new(self.defragment_rounds));
        }
    }

    /// Starts a defragmentation that takes little time, and returns whether it would gain enough. It moves pages only if
    /// they are few and fill less than half of the file. Otherwise it only cuts off the free pages at the end.
    pub(crate) fn defragment_begin_quick(&mut self) -> bool {
        while self.pages.sweep() {}
        let Some(space) = self.pages.space() else { return false };
        let in_use = self.pages.pages_in_use();
        let file_pages = self.shared.file_pages();
        let ((min_pages, free_end), mapped_pages) = (self.kept_pages(in_use), space.pages());
        let moves = in_use <= MAX_QUICK_PAGES && gains_enough(2 * min_pages + MIN_GAIN_PAGES, file_pages);
        let end = min_pages.max(space.used_end() + free_end);
        if !moves && !gains_enough(end.min(mapped_pages), file_pages) {
            return false;
        }
        self.requires_read_ahead = false;
        self.defragment_begin();
        if let Some(job) = self.defragmenter.as_mut().filter(|_| !moves) {
            // The plan cuts off what lies beyond the free map.
            job.phase = if end < mapped_pages { Phase::Drain } else { Phase::Plan };
            job.target = in_use;
            job.drain_waits = MAX_DRAIN_WAITS;
            job.rounds = MAX_ROUNDS;
        }
        true
    }

    /// From now on, slices only visit pages that were read ahead: see `read_ahead`.
    pub(crate) fn defragment_require_read_ahead(&mut self) {
        self.requires_read_ahead = true;
    }

    /// Makes this tree ignore read-ahead that was started for the tree it replaces.
    pub(crate) fn defragment_ignore_read_ahead_of(&mut self, replaced: &Tree) {
        self.defragment_rounds = replaced.defragment_rounds;
    }

    /// Whether the next slice must wait for more read-ahead, or for the return of the free pages.
    pub(crate) fn defragment_awaits_read_ahead(&self) -> bool {
        let blocked = |job: &Defragmenter| job.is_walking() && job.awaits_read_ahead(&job.position);
        self.defragmenter
            .as_ref()
            .is_some_and(|job| blocked(job) || (job.wants_space && self.is_writing_early()))
    }

    /// The next range to read ahead, on another thread and through the current or a later view.
    pub(crate) fn defragment_read_ahead(&self) -> Option<DefragmentReadAhead> {
        let job = self.defragmenter.as_ref().filter(|job| job.is_walking())?;
        let begun = |read_ahead: &&ReadAheadWindow| {
            read_ahead.needs_next_range(job.bucket, &job.position, self.roots.len())
        };
        let read_ahead = job.read_ahead.as_ref().filter(begun)?;
        Some(read_ahead.ahead(job.target, job.min_unfit_pages))
    }

    pub(crate) fn defragment_finish_read_ahead(&mut self, ahead: DefragmentReadAhead) {
        if let Some(read_ahead) = self.defragmenter.as_mut().and_then(|job| job.read_ahead.as_mut()) {
            read_ahead.extend(ahead);
        }
    }

    /// Visits or moves up to `max_pages` pages (plus one run of any length), and examines up to 64 times as many holes.
    /// After [`Defragment::NeedsCheckpoint`] the caller must publish and complete a checkpoint. That checkpoint starts
    /// even if nothing has changed.
    pub(crate) fn defragment_slice(&mut self, max_pages: usize) -> Result<Defragment, Error> {
        self.check_usable()?;
        let Some(mut job) = self.defragmenter.take() else { return Ok(Defragment::Done) };
        job.wants_space = false;
        let next = match job.phase {
            Phase::Clean => self.clean_slice(&mut job, max_pages.max(1))?,
            Phase::Plan => self.plan(&mut job),
            Phase::Move => self.move_slice(&mut job, max_pages.max(1))?,
            Phase::Drain => self.shorten(&mut job),
            Phase::Truncate(before) if self.durable.generation >= before + 2 => {
                job.phase = Phase::Plan;
                Defragment::More
            }
            Phase::Truncate(_) => Defragment::NeedsCheckpoint,
        };
        self.checkpoint_wanted |= next == Defragment::NeedsCheckpoint;
        if next != Defragment::Done {
            self.defragmenter = Some(job);
        }
        Ok(next)
    }

    fn clean_slice(&mut self, job: &mut Defragmenter, max_leaves: usize) -> Result<Defragment, Error> {
        for _ in 0..max_leaves {
            if job.awaits_read_ahead(&job.position) {
                break;
            }
            let bucket = Bucket(u8::try_from(job.bucket).expect("bucket numbers fit a byte"));
            let next = self.clean_path(bucket, &job.position)?;
            job.resume_at(next);
            if job.bucket == self.roots.len() {
                return Ok(Defragment::Done);
            }
        }
        Ok(Defragment::More)
    }

    fn plan(&mut self, job: &mut Defragmenter) -> Defragment {
        if self.pages.sweep() {
            return Defragment::More;
        }
        let dirty = self.pages.dirty() as u64;
        let Some(space) = self.pages.space() else { return self.wait_for_free_pages(job) };
        let pages = space.pages();
        // A crash or a restart of the job came between the shortening of the free map and the truncation.
        if gains_enough(pages, self.shared.file_pages()) {
            job.phase = Phase::Truncate(self.durable.generation);
            return Defragment::NeedsCheckpoint;
        }
        let in_use = self.pages.pages_in_use() + dirty;
        let target = in_use + (in_use / 16).max(dirty) + MIN_GAIN_PAGES;
        let (min_pages, free_end) = self.kept_pages(target);
        let shortest = min_pages.max(target + free_end);
        if !gains_enough(shortest, pages) || !gains_enough(pages, job.before) || job.rounds == MAX_ROUNDS {
            return Defragment::Done;
        }
        job.refresh_holes(space);
        job.phase = Phase::Move;
        job.target = target;
        job.bucket = 0;
        job.position = Vec::new();
        job.pinned_waits = 0;
        job.drain_waits = 0;
        job.rounds = job.rounds + 1;
        job.before = pages;
        self.defragment_rounds += 1;
        job.read_ahead = self.requires_read_ahead.then(|| ReadAheadWindow::new(self.defragment_rounds));
        Defragment::More
    }

    fn move_slice(&mut self, job: &mut Defragmenter, max_pages: usize) -> Result<Defragment, Error> {
        let mut budget = max_pages;
        job.hole_budget = max_pages.saturating_mul(HOLES_PER_PAGE);
        while budget > 0 && job.hole_budget > 0 {
            if let Some(generation) = job.refresh_holes_at {
                if self.durable.generation < generation || !self.moves_are_durable(job) {
                    return Ok(Defragment::NeedsCheckpoint);
                }
                if self.pages.sweep() {
                    return Ok(Defragment::More);
                }
                let Some(space) = self.pages.space() else { return Ok(self.wait_for_free_pages(job)) };
                job.refresh_holes(space);
            }
            let full = job.min_unfit_pages <= 1
                && self.pages.has_pending_free_from(0)
                && job.pinned_waits < MAX_PINNED_WAITS;
            if job.moved >= MAX_MOVED_PAGES || full {
                job.pinned_waits += u32::from(full);
                job.refresh_holes_at = Some(self.durable.generation + 1);
                continue;
            }
            if job.bucket == self.roots.len() || job.min_unfit_pages <= 1 {
                job.phase = Phase::Drain;
                return Ok(Defragment::More);
            }
            if job.awaits_read_ahead(&job.position) {
                return Ok(Defragment::More);
            }
            match self.walk(job, &mut budget)? {
                WalkResult::Beyond(key) => self.move_at(job, &key, &mut budget)?,
                WalkResult::Stopped(key) => job.position = key,
                WalkResult::End => job.resume_at(None),
            }
        }
        Ok(Defragment::More)
    }

    /// What to wait for while a background write has borrowed the free pages.
    fn wait_for_free_pages(&self, job: &mut Defragmenter) -> Defragment {
        job.wants_space = self.is_writing_early();
        if job.wants_space { Defragment::More } else { Defragment::NeedsCheckpoint }
    }

    fn moves_are_durable(&self, job: &Defragmenter) -> bool {
        self.durable_epoch >= job.last_move && (!self.write_in_progress || self.is_writing_early())
    }

    fn shorten(&mut self, job: &mut Defragmenter) -> Defragment {
        if !self.moves_are_durable(job) {
            return Defragment::NeedsCheckpoint;
        }
        if self.pages.sweep() {
            return Defragment::More;
        }
        let target = u32::try_from(job.target).expect("pages have 31 bits");
        if self.pages.has_pending_free_from(target) && job.drain_waits < MAX_DRAIN_WAITS {
            job.drain_waits += 1;
            return Defragment::NeedsCheckpoint;
        }
        let generation = self.durable.generation;
        let (min_pages, free_end) = self.kept_pages(job.target);
        let Some(shorter) = self.pages.shorten_space(min_pages, free_end) else {
            return self.wait_for_free_pages(job);
        };
        if !shorter {
            return Defragment::Done;
        }
        job.phase = Phase::Truncate(generation);
        Defragment::NeedsCheckpoint
    }

    /// The file's minimum length for this target, and the pages that stay free at its end. The reserve is never given
    /// back to the file system, where another program could take it.
    fn kept_pages(&self, target: u64) -> (u64, u64) {
        match self.reserve_pages() {
            0 => (target, 0),
            reserve => {
                let used = self.pages.allocated_pages() + self.pages.dirty() as u64;
                (target.max(used + reserve + MIN_GAIN_PAGES), reserve / 2 + MIN_GAIN_PAGES)
            }
        }
    }

    /// Finds the next page or run to move.
    fn walk(&self, job: &mut Defragmenter, budget: &mut usize) -> Result<WalkResult, Error> {
        let view = self.bucket(Bucket(u8::try_from(job.bucket).expect("bucket numbers fit a byte")));
        match job.hole_for(view.root.page, 1) {
            Hole::At(_) => return Ok(WalkResult::Beyond(job.position.clone())),
            Hole::OutOfBudget => return Ok(WalkResult::Stopped(job.position.clone())),
            Hole::None => {}
        }
        match view.root_page()? {
            Some(root_page) => walk_below(job, &view, root_page, &job.position.clone(), true, budget),
            None => Ok(WalkResult::End),
        }
    }

    /// Marks the path to `key` dirty, copies the leaf's runs that lie beyond the target, and advances the walk.
    fn move_at(&mut self, job: &mut Defragmenter, key: &[u8], budget: &mut usize) -> Result<(), Error> {
        let bucket = Bucket(u8::try_from(job.bucket).expect("bucket numbers fit a byte"));
        let path_len = usize::from(self.roots[job.bucket].level) + 1;
        let mut reserved: Vec<u32> = (0..path_len).map_while(|_| job.take_page()).collect();
        if reserved.len() < path_len {
            return Ok(());
        }
        let before = self.pages.dirty();
        let leaf = self.descend(bucket, key)?;
        for page in reserved.drain(self.pages.dirty() - before..) {
            job.holes.free(page, 1);
        }
        if job.read_ahead.is_none() {
            // Start reading all runs that are about to be copied.
            let page = self.arena_page(leaf);
            let beyond = |found: &RunRef| u64::from(found.page.0) + u64::from(found.pages()) > job.target;
            let runs = (0..page.len()).filter_map(|index| page.run(index)).filter(beyond);
            let mut ahead = 0;
            for found in runs {
                if ahead > *budget {
                    break;
                }
                self.shared.prefetch(found);
                ahead += found.pages() as usize;
            }
        }
        let mut next = self.key_after_path();
        let mut copied = 0;
        for index in 0..self.arena_page(leaf).len() {
            let Some(found) = self.arena_page(leaf).run(index) else { continue };
            let hole = match job.hole_for(found.page, found.pages()) {
                Hole::None => continue,
                hole => hole,
            };
            let here = entry(self.arena_page(leaf), index).key();
            let enough = copied > 0 && (copied >= *budget || job.moved + copied >= MAX_MOVED_PAGES);
            let (Hole::At(hole), false) = (hole, enough || job.awaits_read_ahead(&here)) else {
                next = Some(here);
                break;
            };
            job.holes.take(hole, found.pages());
            let moved = self.copy_run(found)?;
            self.retire_run(found)?;
            set_run(self.pages.page_mut(leaf), index, moved);
            self.queue_early_write(bucket, here, moved);
            copied += found.pages() as usize;
        }
        let dirtied = self.pages.dirty() - before;
        job.moved += dirtied;
        job.last_move = self.pages.epoch();
        *budget = budget.saturating_sub(dirtied.max(1));
        job.resume_at(next);
        Ok(())
    }
}

fn gains_enough(shorter: u64, longer: u64) -> bool {
    shorter + (longer / MIN_GAIN_DIVISOR).max(MIN_GAIN_PAGES) <= longer
}

/// Finds the next page or run to move in a subtree, starting at the key `from`. If `inside`, the subtree covers `from`;
/// otherwise `from` lies before it. The recursion is as deep as the tree.
fn walk_below<'t>(
    job: &mut Defragmenter,
    view: &BucketView<'t>,
    page: Page<'t>,
    from: &[u8],
    inside: bool,
    budget: &mut usize,
) -> Result<WalkResult, Error> {
    *budget = budget.saturating_sub(1);
    if page.is_leaf() {
        let first = if inside { page.search(from).unwrap_or_else(|at| at) } else { 0 };
        for index in first..page.len() {
            let Some(found) = page.run(index) else { continue };
            let hole = match job.hole_for(found.page, found.pages()) {
                Hole::None => continue,
                hole => hole,
            };
            let key = entry(page, index).key();
            let now = matches!(hole, Hole::At(_)) && !job.awaits_read_ahead(&key);
            return Ok(if now { WalkResult::Beyond(key) } else { WalkResult::Stopped(key) });
        }
        return Ok(WalkResult::End);
    }
    let first = if inside { page.child_for(from) } else { 0 };
    for index in first..page.len() {
        let inside = inside && index == first;
        // The first separator is empty, so the first child starts where the page starts.
        let low = if inside || index == 0 { from.to_vec() } else { entry(page, index).key() };
        if job.awaits_read_ahead(&low) {
            return Ok(WalkResult::Stopped(low));
        }
        match job.hole_for(page.child(index).page, 1) {
            Hole::At(_) => return Ok(WalkResult::Beyond(low)),
            Hole::OutOfBudget => return Ok(WalkResult::Stopped(low)),
            Hole::None => {}
        }
        match walk_below(job, view, view.child(page, index)?, &low, inside, budget)? {
            WalkResult::End => {}
            found => return Ok(found),
        }
        if *budget == 0 && index + 1 < page.len() {
            return Ok(WalkResult::Stopped(entry(page, index + 1).key()));
        }
    }
    Ok(WalkResult::End)
}
