//! Online defragmentation: shrinking the file while it is in use.
//!
//! Pages beyond the *target* length are marked dirty, so that the next checkpoint rewrites them into the lowest free
//! pages. When everything beyond the target is free, the free map is shortened. When both meta pages have the shorter
//! map, the file is truncated. A round has four phases:
//!
//! 1. *Plan*: the target is the number of pages in use, plus some space for the next changes.
//! 2. *Move*: a walk over all buckets in key order. It resumes at a key, so changes between two slices are harmless
//!    (see `swap` for the argument). A page beyond the target is copied to the arena with its ancestors, and a span is
//!    copied whole. After each 256 MiB a checkpoint is needed. A span that fits no hole stays in place.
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

mod moves;

use base::thresholds::crossed;

use crate::error::Error;
use crate::mmap::FilePage;

use super::freelist::Freelist;
use crate::btree::Tree;
use crate::btree::cache::read_ahead::{DefragmentReadAhead, ReadAheadWindow};
use crate::btree::search::cursor::WalkPosition;
use crate::thresholds::MAX_CLOSING_PAGES;
use moves::HoleFinder;

/// The result of one slice of defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defragment {
    /// More work remains, and the next slice can run at any time.
    More,
    /// The caller must publish and complete a checkpoint, including its swap, before the next slice. That checkpoint
    /// starts even if nothing has changed. Several may be needed: they free the old pages, and one of them truncates
    /// the file.
    NeedsCheckpoint,
    /// The file cannot shrink further. Pages of long-lived views, and spans that fit no hole, stay in place.
    Done,
}

/// Checkpoints to wait, after the last move, for the end of the file to become free. Under load some pages there are
/// always pending: each checkpoint writes the changed pages and frees their old copies.
const MAX_DRAIN_WAITS: u32 = 4;
const MAX_ROUNDS: u32 = 8;
/// A round must be able to shrink the file by this fraction and by `MIN_GAIN_PAGES`.
const MIN_GAIN_DIVISOR: u64 = 32;
const MIN_GAIN_PAGES: u64 = 16;
/// The target leaves at least this fraction of the pages in use free for the next changes.
const HEADROOM_DIVISOR: u64 = 16;
/// A gain of this much, and of an eighth, is worth such moves.
const QUICK_GAIN_PAGES: u64 = 1024;

/// The tree's state for defragmentations.
#[derive(Default)]
pub(in crate::btree) struct Defragmentation {
    job: Option<Job>,
    /// Slices only visit pages that were read ahead.
    requires_read_ahead: bool,
    /// Maintenance is defragmenting, perhaps in a stage that moves no pages yet.
    prefers_short_file: bool,
    /// The number of walks so far, so that read-ahead for an earlier one is ignored.
    walks: u64,
}

impl Defragmentation {
    /// Whether background writes should fill the lowest free pages.
    pub(in crate::btree) fn wants_short_file(&self) -> bool {
        self.job.is_some() || self.prefers_short_file
    }

    /// Whether the next checkpoint should truncate the file.
    pub(in crate::btree) fn is_truncating(&self) -> bool {
        self.job.as_ref().is_some_and(|job| matches!(job.phase, Phase::Truncate { .. }))
    }

    /// Counts a new walk, and returns its window if slices require read-ahead.
    fn begin_walk(&mut self) -> Option<ReadAheadWindow> {
        self.walks += 1;
        if self.requires_read_ahead { Some(ReadAheadWindow::new(self.walks)) } else { None }
    }

    #[cfg(test)]
    pub(in crate::btree) fn is_running(&self) -> bool {
        self.job.is_some()
    }

    #[cfg(test)]
    pub(in crate::btree) fn holes_examined(&self) -> usize {
        self.job.as_ref().map_or(0, |job| job.holes.examined)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// This phase is not part of a round: see `erasure`.
    Clean,
    Plan,
    Move,
    Drain,
    Truncate {
        /// The last generation with the longer free map.
        last_long_generation: u64,
    },
}

/// A defragmentation in progress.
struct Job {
    phase: Phase,
    /// The target length of the file, in pages.
    target: u64,
    /// The number of rounds that have begun, and the length of the file in pages before the last one.
    rounds: u32,
    pages_before_round: u64,

    position: WalkPosition,
    /// The range that was read ahead, if slices require read-ahead.
    read_ahead: Option<ReadAheadWindow>,
    holes: HoleFinder,
    /// The number of pages that were marked dirty since `holes` was refreshed.
    moved_pages: usize,
    last_move_epoch: u64,

    /// The generation to wait for before `holes` is refreshed.
    refresh_holes_at: Option<u64>,
    /// The checkpoints that this round has waited for in the phases *move* and *drain*.
    pinned_waits: u32,
    drain_waits: u32,
    /// The last slice stopped because a growth or a zeroing had borrowed the freelist.
    awaits_freelist: bool,
}

impl Job {
    fn new(phase: Phase) -> Job {
        Job {
            phase,
            target: 0,
            rounds: 0,
            pages_before_round: u64::MAX,
            position: WalkPosition::default(),
            read_ahead: None,
            holes: HoleFinder::new(),
            moved_pages: 0,
            last_move_epoch: 0,
            refresh_holes_at: None,
            pinned_waits: 0,
            drain_waits: 0,
            awaits_freelist: false,
        }
    }

    fn is_walking(&self) -> bool {
        matches!(self.phase, Phase::Clean | Phase::Move)
    }

    /// Whether read-ahead is required and has not reached `key` in the bucket of the walk.
    fn awaits_read_ahead(&self, key: &[u8]) -> bool {
        self.read_ahead.as_ref().is_some_and(|window| !window.covers(self.position.bucket(), key))
    }

    fn refresh_holes(&mut self, freelist: &Freelist) {
        self.holes.refresh(freelist);
        self.refresh_holes_at = None;
        self.moved_pages = 0;
    }
}

/// What a truncation must leave of the file.
struct KeptPages {
    /// The minimum length.
    min_len: u64,
    /// The pages that stay free after the last one in use.
    free_at_end: u64,
}

/// Starting a defragmentation.
impl Tree {
    /// Starts a defragmentation, or restarts the one in progress.
    pub(crate) fn defragment_begin(&mut self) {
        self.defragmentation.job = Some(Job::new(Phase::Plan));
    }

    /// Starts a walk that only removes old bytes from the live pages: see `erasure`.
    pub(crate) fn defragment_begin_cleaning(&mut self) {
        let read_ahead = self.defragmentation.begin_walk();
        // No span lies beyond this target, so no large value is read ahead.
        self.defragmentation.job = Some(Job { target: u64::MAX, read_ahead, ..Job::new(Phase::Clean) });
    }

    /// Starts a defragmentation that takes little time, and returns whether it would gain enough. It moves pages only
    /// if they are few and much of the file is free. Otherwise it only cuts off the free pages at the end.
    pub(crate) fn defragment_begin_quick(&mut self) -> bool {
        self.pages.sweep_all();
        let Some(freelist) = self.pages.file.freelist() else { return false };
        let in_use = self.pages.file.in_use();
        let file_pages = self.pager.file_pages();
        let kept = self.kept_pages(in_use);

        let fills_less_than_half = gains_enough(2 * kept.min_len + MIN_GAIN_PAGES, file_pages);
        let gains_much = file_pages >= kept.min_len + (kept.min_len / 8).max(QUICK_GAIN_PAGES);
        let job = if in_use <= MAX_CLOSING_PAGES.get() && (fills_less_than_half || gains_much) {
            Job::new(Phase::Plan)
        } else {
            if in_use > MAX_CLOSING_PAGES.get() {
                crossed!(MAX_CLOSING_PAGES);
            }
            let end = kept.min_len.max(freelist.used_end() + kept.free_at_end);
            if !gains_enough(end.min(freelist.pages()), file_pages) {
                return false;
            }
            // If the free map is short enough, the plan cuts off what lies beyond it. The job starts with its waits and
            // rounds used up, so that it neither waits for views nor moves pages.
            let phase = if end < freelist.pages() { Phase::Drain } else { Phase::Plan };
            Job { target: in_use, drain_waits: MAX_DRAIN_WAITS, rounds: MAX_ROUNDS, ..Job::new(phase) }
        };
        self.defragmentation.requires_read_ahead = false;
        self.defragmentation.job = Some(job);
        true
    }

    /// Ends a defragmentation in any phase.
    pub(crate) fn defragment_stop(&mut self) {
        self.defragmentation.job = None;
    }

    /// Tells the tree whether maintenance is defragmenting, also in the stages before [`Tree::defragment_begin`].
    pub(crate) fn set_prefers_short_file(&mut self, is_defragmenting: bool) {
        self.defragmentation.prefers_short_file = is_defragmenting;
    }
}

/// The read-ahead: see `cache::read_ahead`.
impl Tree {
    /// From now on, slices only visit pages that were read ahead.
    pub(crate) fn defragment_require_read_ahead(&mut self) {
        self.defragmentation.requires_read_ahead = true;
    }

    /// Makes this tree ignore read-ahead that was started for the tree it replaces.
    pub(crate) fn defragment_ignore_read_ahead_of(&mut self, replaced: &Tree) {
        self.defragmentation.walks = replaced.defragmentation.walks;
    }

    /// Whether the next slice must wait for more read-ahead, or for the return of the freelist.
    pub(crate) fn defragment_awaits_read_ahead(&self) -> bool {
        let Some(job) = &self.defragmentation.job else { return false };
        let awaits_read_ahead = job.is_walking() && job.awaits_read_ahead(job.position.key());
        awaits_read_ahead || (job.awaits_freelist && self.is_writing() && !self.pages.is_checkpointing())
    }

    /// The next range to read ahead, on another thread and through the current or a later view.
    pub(crate) fn defragment_read_ahead(&self) -> Option<DefragmentReadAhead> {
        let job = self.defragmentation.job.as_ref()?;
        let window = job.read_ahead.as_ref()?;
        if !job.is_walking() || !window.needs_next_range(&job.position) {
            return None;
        }
        Some(window.next_range(job.target, job.holes.min_unfit_pages()))
    }

    pub(crate) fn defragment_finish_read_ahead(&mut self, ahead: DefragmentReadAhead) {
        if let Some(job) = &mut self.defragmentation.job
            && let Some(window) = &mut job.read_ahead
        {
            window.extend(ahead);
        }
    }
}

/// The slices.
impl Tree {
    /// Visits or moves up to `max_pages` pages (plus one span of any length), and examines up to 64 times as many
    /// holes. After [`Defragment::NeedsCheckpoint`] the caller must publish and complete a checkpoint. That checkpoint
    /// starts even if nothing has changed.
    pub(crate) fn defragment_slice(&mut self, max_pages: usize) -> Result<Defragment, Error> {
        self.check_usable()?;
        let Some(mut job) = self.defragmentation.job.take() else { return Ok(Defragment::Done) };
        job.awaits_freelist = false;

        let next = match job.phase {
            Phase::Clean => self.clean_slice(&mut job, max_pages.max(1))?,
            Phase::Plan => self.plan(&mut job),
            Phase::Move => self.move_slice(&mut job, max_pages.max(1))?,
            Phase::Drain => self.drain(&mut job),
            // After two checkpoints, both meta pages have the shorter free map, and the file is truncated.
            Phase::Truncate { last_long_generation } if self.generation() >= last_long_generation + 2 => {
                job.phase = Phase::Plan;
                Defragment::More
            }
            Phase::Truncate { .. } => Defragment::NeedsCheckpoint,
        };

        if next == Defragment::NeedsCheckpoint {
            self.checkpoints.request();
        }
        if next != Defragment::Done {
            self.defragmentation.job = Some(job);
        }
        Ok(next)
    }

    fn clean_slice(&mut self, job: &mut Job, max_leaves: usize) -> Result<Defragment, Error> {
        for _ in 0..max_leaves {
            if job.awaits_read_ahead(job.position.key()) {
                break;
            }
            let next_leaf = self.clean_path(job.position.bucket(), job.position.key())?;
            job.position.resume_at(next_leaf);
            if job.position.is_at_end() {
                return Ok(Defragment::Done);
            }
        }
        Ok(Defragment::More)
    }

    /// Starts a round, or ends the defragmentation if a round would gain too little.
    fn plan(&mut self, job: &mut Job) -> Defragment {
        // The plan needs all pages that can be free now.
        if self.pages.sweep() {
            return Defragment::More;
        }
        self.list_reserve();
        let Some(freelist) = self.pages.file.freelist() else { return self.wait_for_freelist(job) };
        let pages = freelist.pages();
        // A crash or a restart of the job came between the shortening of the free map and the truncation.
        if gains_enough(pages, self.pager.file_pages()) {
            job.phase = Phase::Truncate { last_long_generation: self.generation() };
            return Defragment::NeedsCheckpoint;
        }

        // Removed pages count as needed until a checkpoint has freed them, and none may be due.
        let pages_after_checkpoint = pages.saturating_sub(self.pages.file.awaiting_checkpoint());
        if job.rounds == 0 && job.pinned_waits == 0 && gains_enough(pages_after_checkpoint, pages) {
            job.pinned_waits = 1;
            return Defragment::NeedsCheckpoint;
        }

        let dirty = self.pages.dirty();
        let in_use = self.pages.file.in_use() + dirty;
        let headroom = (in_use / HEADROOM_DIVISOR).max(dirty) + MIN_GAIN_PAGES;
        let target = in_use + headroom;
        let kept = self.kept_pages(target);
        let shortest = kept.min_len.max(target + kept.free_at_end);
        let has_last_round_gained = gains_enough(pages, job.pages_before_round);
        if !gains_enough(shortest, pages) || !has_last_round_gained || job.rounds == MAX_ROUNDS {
            return Defragment::Done;
        }

        job.refresh_holes(freelist);
        job.phase = Phase::Move;
        job.target = target;
        job.rounds += 1;
        job.pages_before_round = pages;
        job.position = WalkPosition::default();
        job.read_ahead = self.defragmentation.begin_walk();
        job.pinned_waits = 0;
        job.drain_waits = 0;
        Defragment::More
    }

    /// The writer grows the file without the freelist, and a truncation cuts off whatever that lacks.
    fn list_reserve(&mut self) {
        let Some(freelist) = self.pages.file.freelist().filter(|_| self.reserve_pages() > 0) else { return };
        let kept = self.kept_pages(0);
        let end = kept.min_len.max(freelist.used_end() + kept.free_at_end).min(self.pager.file_pages());
        self.pages.file.lengthen(end.max(freelist.pages()));
    }

    /// Waits until the end of the file is free, and then shortens the freelist.
    fn drain(&mut self, job: &mut Job) -> Defragment {
        if !self.moves_are_durable(job) {
            return Defragment::NeedsCheckpoint;
        }
        if self.pages.sweep() {
            return Defragment::More;
        }
        let first_beyond = FilePage(u32::try_from(job.target).expect("pages have 31 bits"));
        if self.pages.file.has_retired_from(first_beyond) && job.drain_waits < MAX_DRAIN_WAITS {
            job.drain_waits += 1;
            return Defragment::NeedsCheckpoint;
        }

        let kept = self.kept_pages(job.target);
        match self.pages.file.shorten(kept.min_len, kept.free_at_end) {
            None => self.wait_for_freelist(job),
            Some(false) => Defragment::Done,
            Some(true) => {
                job.phase = Phase::Truncate { last_long_generation: self.generation() };
                Defragment::NeedsCheckpoint
            }
        }
    }

    /// What the caller must do while a background write has borrowed the freelist.
    fn wait_for_freelist(&self, job: &mut Job) -> Defragment {
        job.awaits_freelist = !self.pages.is_checkpointing();
        if job.awaits_freelist { Defragment::More } else { Defragment::NeedsCheckpoint }
    }

    /// Whether a checkpoint contains the last move, and its swap has ended.
    fn moves_are_durable(&self, job: &Job) -> bool {
        self.checkpoints.contains_epoch(job.last_move_epoch) && !self.pages.is_checkpointing()
    }

    /// What stays of a file with this `target` length. The reserve is never given back to the file system, where
    /// another program could take it.
    fn kept_pages(&self, target: u64) -> KeptPages {
        let reserve = self.reserve_pages();
        if reserve == 0 {
            return KeptPages { min_len: target, free_at_end: 0 };
        }
        let with_reserve = self.allocated_and_dirty_pages() + reserve + MIN_GAIN_PAGES;
        KeptPages {
            min_len: target.max(with_reserve),
            free_at_end: self.consecutive_reserve_pages() + MIN_GAIN_PAGES,
        }
    }
}

/// Whether it is worth shrinking a file from `longer` to `shorter` pages.
fn gains_enough(shorter: u64, longer: u64) -> bool {
    let min_gain = (longer / MIN_GAIN_DIVISOR).max(MIN_GAIN_PAGES);
    shorter + min_gain <= longer
}
