//! How much history is kept, and the compactions that follow from it.
//!
//! A rule says at which revision to compact, and `holds.rs` lowers that to what watchers and feeds still need.
//!
//! The server's rules count time from the start of the process, so they never compact in a program that runs for
//! seconds, and they let a fast writer fill the disk between two checks. The rules by size and by revisions are
//! therefore driven by writes: the write that passes a threshold also compacts. The store's own thread does that for
//! the keys of expired leases, for a limit that has shrunk, and for a compaction that has waited for a watcher.

mod holds;
mod removed;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use state::lost_revisions::LostRevisions;

use super::propose::Proposals;
use super::request::Origin;
use super::{Error, Member, Settings};
use crate::Revision;
use crate::thresholds::{
    MAX_UNCOMPACTED_BYTES, MIN_DEFAULT_BYTES, MIN_FREE_BYTES, MIN_STEP_BYTES, MIN_STEP_REVISIONS,
    NO_HISTORY_STEP_BYTES, SMALL_STORE_BYTES,
};
use base::thresholds::crossed;
use holds::Holds;
use removed::{KeyCost, RemovedValues};

/// The history may exceed its limit by this fraction before it is compacted.
const STEPS: u64 = 8;
/// Without a named retention, the limit is this fraction of the data and of the memory, from [`MIN_DEFAULT_BYTES`] up to
/// this size.
const DEFAULT_DIVISOR: u64 = 16;
const MAX_DEFAULT_BYTES: u64 = 256 << 20;
/// Up to this fraction of the memory, and [`MAX_UNCOMPACTED_BYTES`], a new store needs no compaction for its size alone.
const UNCOMPACTED_DIVISOR: u64 = 8;
/// Such a store is also compacted after one read for this many bytes. By then, the sorted base would have saved its readers
/// about half of the time that the sweep takes.
const UNCOMPACTED_BYTES_PER_READ: u64 = 256;
/// The default of the releases that stored no options. In a large store they let the history exceed it by a 16th of the
/// data, up to twice its size, and beyond the memory by an eighth of the data.
const EARLIER_LIMIT_BYTES: u64 = 256 << 20;
/// Up to [`SMALL_STORE_BYTES`], closing defragments if this fraction of the used space is free.
const SMALL_STORE_FREE_DIVISOR: u64 = 8;
/// About what a stored record has beyond its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 16;
/// The interval at which a compaction that has waited for a watcher is tried again while nothing is written.
const WATCHER_INTERVAL: Duration = Duration::from_secs(1);

/// How much history the store keeps for [`Store::view_at`](crate::Store::view_at) and
/// [`Store::watch_after`](crate::Store::watch_after). The current value of a key is never removed, and a
/// [`Watcher`](crate::Watcher) or a [`Feed`](crate::Feed) holds what it needs under any retention.
///
/// A store for which none was named keeps the least of 256 MiB, a 16th of its data and a 16th of the memory, but at
/// least 4 MiB. New keys do not count before the first compaction, up to an eighth of the memory or 1 GiB, and until
/// the store is read much. Its backups have no history, and [`Store::defragment`](crate::Store::defragment) erases it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Retention {
    /// All history. The database grows with every write, until the program compacts it.
    All,
    /// The newest writes, up to this total size and an eighth more. The history also ends where the keys that were
    /// deleted since take this size on disk.
    Bytes(u64),
    /// At least this many revisions before the current one.
    Revisions(u64),
    /// At least the history of this period, like the server's `--auto-compaction-retention`. The time for which the store
    /// is closed counts too.
    Period(Duration),
    /// No history: it is discarded after every MiB that is written or deleted, and when the store is closed. Views and
    /// transactions are not affected.
    None,
}

/// Applies the retention.
pub(crate) struct Compactor {
    proposals: Arc<Proposals>,
    retention: Option<Retention>,
    /// See [`Settings::earlier_revision`].
    earlier_revision: Revision,
    read_memory: Arc<dyn Fn() -> u64 + Send + Sync>,
    takes_turns: bool,
    opened_at: Revision,
    /// The newest revision that a write has reported. A write that changes nothing repeats it.
    last_written: AtomicI64,
    /// The limit in bytes as of the last check, which sets the step to the next one.
    limit_bytes: AtomicU64,
    written: StepCounter,
    deleted: StepCounter,
    removed: RemovedValues,
    /// For [`Retention::Revisions`].
    due_at: AtomicI64,
    holds: Holds,
    /// Whether a compaction was ever due, and whether removed values were the cause.
    has_compacted: AtomicBool,
    has_freed: AtomicBool,
    has_needed_base: AtomicBool,
}

impl Compactor {
    pub(super) fn new(proposals: &Arc<Proposals>, settings: &Settings) -> Compactor {
        let view = proposals.shared.reader().view();
        let opened_at = view.revision();
        let mut compactor = Compactor {
            proposals: Arc::clone(proposals),
            retention: settings.retention,
            earlier_revision: settings.earlier_revision,
            read_memory: Arc::clone(&settings.read_memory),
            takes_turns: settings.takes_turns(),
            opened_at,
            last_written: opened_at.into(),
            limit_bytes: 0.into(),
            written: StepCounter::new(opened_at),
            deleted: StepCounter::new(opened_at),
            removed: RemovedValues::new(opened_at),
            due_at: 0.into(),
            holds: Holds::new(settings.max_held_bytes),
            has_compacted: false.into(),
            has_freed: false.into(),
            has_needed_base: false.into(),
        };
        compactor.limit_bytes = compactor.limit_for(&view).into();
        if let Some(keep) = compactor.kept_revisions() {
            let due_at = oldest_revision(&view).saturating_add(keep).saturating_add(revision_step(keep));
            compactor.due_at = due_at.into();
        }
        compactor
    }

    /// Whether the program has asked for history.
    pub(crate) fn names_history(&self) -> bool {
        !matches!(self.retention, None | Some(Retention::None))
    }

    /// Call it before [`Compactor::after_write`] if the write may have deleted keys.
    pub(crate) fn after_deletion(&self, revision: Revision) {
        if revision != self.last_written.load(Relaxed) {
            self.compact_if(self.count_deletion(revision), Origin::Caller);
        }
    }

    /// Compacts if that is due. The write has succeeded, so an error here is not its error: a storage failure poisons
    /// the store, and any other compaction is repeated after the next step.
    pub(crate) fn after_write(&self, revision: Revision, bytes: usize) {
        if self.last_written.fetch_max(revision, Relaxed) == revision {
            return;
        }
        self.compact_if(self.count_write(revision, bytes as u64 + RECORD_OVERHEAD_BYTES), Origin::Caller);
        if self.holds.waits_for_watcher() && !self.proposals.shared.hub.has_watchers() {
            let _ = self.compact_to(self.holds.wanted(), Origin::Caller);
        }
    }

    /// Call it when a feed no longer needs the history up to `revision`.
    pub(crate) fn after_release(&self, revision: Revision) {
        let wanted = self.holds.wanted();
        if wanted > 0 && revision >= wanted {
            let _ = self.compact_to(wanted, Origin::Caller);
        }
    }

    /// For the thread `graven-store`, which compacts while no caller writes. Returns the time until the next call is
    /// needed.
    pub(super) fn run(&self) -> Option<Duration> {
        for revision in self.proposals.shared.take_expired() {
            self.compact_if(self.count_deletion(revision), Origin::Task);
            // On a full disk the next expired keys need the space of these, and no caller may be there to compact.
            let is_needed = || self.names_history() || self.has_earlier_history(&self.view());
            if self.proposals.shared.status().is_disk_full && !is_needed() {
                let _ = self.compact_to(revision, Origin::Task);
            }
        }
        self.compact_if(self.check_without_write(), Origin::Task);
        if self.holds.is_retry_due(WATCHER_INTERVAL) {
            let _ = self.compact_to(self.holds.wanted(), Origin::Task);
        }
        self.holds.waits_for_watcher().then_some(WATCHER_INTERVAL)
    }

    /// Compacts at exactly `revision`, whatever the retention and the watchers need. Fails if a feed needs more.
    pub(crate) fn compact_exactly(&self, revision: Revision) -> Result<(), Error> {
        holds::compact_exactly(&self.proposals, revision)?;
        // The history of an earlier release may have ended, and its limit with it.
        self.compact_if(self.check_without_write(), Origin::Caller);
        Ok(())
    }

    /// Compacts all history that nothing holds, apart from a named retention.
    pub(crate) fn compact_unneeded(&self) -> Result<(), Error> {
        let view = self.view();
        let by_rule = if !self.names_history() && !self.has_earlier_history(&view) {
            Some(view.revision())
        } else if self.counts_bytes() {
            self.target_of_both(&view).map_err(|error| self.proposals.shared.read_failed(error))?
        } else {
            let target = self.kept_revisions().map(|keep| count_back(&view, view.revision(), keep));
            target.transpose().map_err(|error| self.proposals.shared.read_failed(error))?
        };
        drop(view);
        self.compact_to(by_rule.unwrap_or(0), Origin::Caller)
    }

    /// Gives back the space that background work would, if the store stayed open. Errors are ignored as after a write.
    pub(crate) fn before_close(&self, member: &Member) {
        if !self.counts_bytes() || member.check_writable().is_err() {
            return;
        }
        self.compact_if(self.check_without_write(), Origin::Caller);
        let (revision, data_bytes) = {
            let view = self.view();
            (view.revision(), view.data_bytes())
        };
        if self.retention == Some(Retention::None) && revision > self.opened_at {
            self.has_freed.store(true, Relaxed);
            let _ = self.compact_to(revision, Origin::Caller);
        }
        let _ = self.compact_to(self.holds.wanted(), Origin::Caller);

        let mut is_quick = !self.takes_turns;
        if data_bytes > SMALL_STORE_BYTES.get() {
            crossed!(SMALL_STORE_BYTES);
            is_quick = false;
        }
        let may_have_space = self.has_freed.load(Relaxed) || (is_quick && self.has_compacted.load(Relaxed));
        // The sizes show the freed pages only after the compaction and its checkpoint.
        if !may_have_space || member.wait_for_compaction().is_err() || member.checkpoint().is_err() {
            return;
        }
        let engine::Sizes { file_bytes, live_bytes, .. } = member.sizes();
        let kept_free_bytes = if is_quick { live_bytes / SMALL_STORE_FREE_DIVISOR } else { live_bytes };
        if file_bytes > live_bytes + kept_free_bytes + MIN_FREE_BYTES.get() {
            crossed!(MIN_FREE_BYTES);
            let _ = member.shrink();
        }
    }

    /// Compacts as far toward `target` as the watchers and the feeds allow.
    pub(super) fn compact_to(&self, target: Revision, origin: Origin) -> Result<(), Error> {
        self.holds.compact(&self.proposals, target, origin)
    }

    fn compact_if(&self, target: Result<Option<Revision>, engine::Error>, origin: Origin) {
        match target {
            Ok(None) => {}
            Ok(Some(target)) => {
                self.has_compacted.store(true, Relaxed);
                let _ = self.compact_to(target, origin);
            }
            Err(error) => _ = self.proposals.shared.read_failed(error),
        }
    }

    fn view(&self) -> engine::View {
        self.proposals.shared.reader().view()
    }
}

/// The rules. Each method that returns a revision returns the one to compact at, if a compaction is due.
impl Compactor {
    fn counts_bytes(&self) -> bool {
        matches!(self.retention, None | Some(Retention::Bytes(_) | Retention::None))
    }

    fn kept_revisions(&self) -> Option<i64> {
        let Some(Retention::Revisions(keep)) = self.retention else { return None };
        Some(i64::try_from(keep).unwrap_or(i64::MAX))
    }

    /// Whether history of an earlier release is left. It stays for as long as that release would have kept it.
    fn has_earlier_history(&self, view: &engine::View) -> bool {
        self.retention.is_none() && oldest_revision(view) < self.earlier_revision
    }

    /// Whether a store that was never compacted has few replaced values, so that a compaction would free nothing and only
    /// move all keys.
    fn has_nothing_to_gain(&self, view: &engine::View, limit: u64) -> bool {
        self.retention.is_none()
            && view.contents().replaced_bytes().is_some_and(|bytes| bytes <= limit)
            && !self.needs_base(view)
    }

    /// Whether a store that was never compacted needs the sorted base, for its size or for its readers. It may have been
    /// written with more memory.
    fn needs_base(&self, view: &engine::View) -> bool {
        let max_bytes = || ((self.read_memory)() / UNCOMPACTED_DIVISOR).min(MAX_UNCOMPACTED_BYTES.get());
        view.contents().replaced_bytes().is_some()
            && view.data_bytes() > MIN_DEFAULT_BYTES.get()
            && (view.data_bytes() > max_bytes()
                || view.reads() > view.data_bytes() / UNCOMPACTED_BYTES_PER_READ)
    }

    fn key_cost(&self, view: &engine::View) -> KeyCost {
        if self.has_earlier_history(view) { KeyCost::EARLIER } else { KeyCost::ON_DISK }
    }

    /// The bytes of history to keep, under a rule that counts them.
    fn limit_for(&self, view: &engine::View) -> u64 {
        match self.retention {
            Some(Retention::Bytes(bytes)) => bytes,
            Some(_) => 0,
            None if self.has_earlier_history(view) => EARLIER_LIMIT_BYTES,
            None => default_limit(view.data_bytes(), &*self.read_memory),
        }
    }

    fn update_limit(&self, view: &engine::View) -> u64 {
        let limit = self.limit_for(view);
        self.limit_bytes.store(limit, Relaxed);
        limit
    }

    fn step_bytes(&self) -> u64 {
        match self.retention {
            Some(Retention::None) => NO_HISTORY_STEP_BYTES.get(),
            _ => (self.limit_bytes.load(Relaxed) / STEPS).max(MIN_STEP_BYTES.get()),
        }
    }

    fn count_write(&self, revision: Revision, bytes: u64) -> Result<Option<Revision>, engine::Error> {
        if let Some(keep) = self.kept_revisions() {
            // Of several threads that find the compaction due, only the one that moves `due_at` compacts.
            let advance = |due| (revision >= due).then(|| revision.saturating_add(revision_step(keep)));
            if self.due_at.try_update(Relaxed, Relaxed, advance).is_err() {
                return Ok(None);
            }
            crossed!(MIN_STEP_REVISIONS, let keep = 0);
            return count_back(&self.view(), revision, keep).map(Some);
        }
        if !self.counts_bytes() || !self.written.add(bytes, self.step_bytes()) {
            return Ok(None);
        }
        crossed!(MIN_STEP_BYTES, return Ok(Some(revision)));
        self.target_of_writes(&self.view())
    }

    /// Counts a revision that may have deleted keys.
    fn count_deletion(&self, revision: Revision) -> Result<Option<Revision>, engine::Error> {
        if !self.counts_bytes() {
            return Ok(None);
        }
        let (view, step) = (self.view(), self.step_bytes());
        if revision <= oldest_revision(&view)
            || !self.deleted.add(removed::deleted_bytes(&view, revision, self.key_cost(&view), step)?, step)
        {
            return Ok(None);
        }
        self.target_of_removals(&view)
    }

    /// Finds what the sizes of the writes do not show: large values that small ones have replaced, and a default limit
    /// that has shrunk with the data or the memory.
    fn check_without_write(&self) -> Result<Option<Revision>, engine::Error> {
        if !self.counts_bytes() {
            return Ok(None);
        }
        let (view, step) = (self.view(), self.step_bytes());
        let has_replaced = !self.has_earlier_history(&view)
            && self.deleted.add(self.removed.count_replaced(&view, step / STEPS)?, step);
        let has_shrunk = self.limit_for(&view).saturating_add(step) < self.limit_bytes.load(Relaxed);
        // If the compaction is not possible yet, the writes and the holds repeat it.
        let needs_base =
            self.retention.is_none() && self.needs_base(&view) && !self.has_needed_base.swap(true, Relaxed);
        if needs_base {
            crossed!(MAX_UNCOMPACTED_BYTES);
        }
        if has_replaced || has_shrunk || needs_base { self.target_of_both(&view) } else { Ok(None) }
    }

    fn target_of_both(&self, view: &engine::View) -> Result<Option<Revision>, engine::Error> {
        Ok(self.target_of_writes(view)?.max(self.target_of_removals(view)?))
    }

    fn target_of_writes(&self, view: &engine::View) -> Result<Option<Revision>, engine::Error> {
        let (contents, limit) = (view.contents(), self.update_limit(view));
        if limit == 0 {
            crossed!(NO_HISTORY_STEP_BYTES);
            return Ok(Some(view.revision()));
        }
        if self.has_earlier_history(view) {
            let data_bytes = view.data_bytes();
            let excess =
                if contents.exceeds_memory() { data_bytes / 8 } else { (data_bytes / 16).min(limit) };
            if contents
                .revision_before_last_bytes(limit + excess.saturating_sub(self.step_bytes()))?
                .is_none()
            {
                return Ok(None);
            }
        } else if self.has_nothing_to_gain(view, limit) {
            return Ok(None);
        }
        contents.revision_before_last_bytes(limit)
    }

    fn target_of_removals(&self, view: &engine::View) -> Result<Option<Revision>, engine::Error> {
        let limit = self.update_limit(view);
        let target = self.removed.find_target(view, self.key_cost(view), limit, self.step_bytes() / STEPS)?;
        self.has_freed.fetch_or(target.is_some(), Relaxed);
        Ok(target)
    }
}

/// Reading the memory takes system calls, which a small store does not need.
fn default_limit(data_bytes: u64, read_memory: &dyn Fn() -> u64) -> u64 {
    let (bytes, min_bytes) = (data_bytes / DEFAULT_DIVISOR, MIN_DEFAULT_BYTES.get());
    if bytes <= min_bytes {
        return min_bytes;
    }
    crossed!(MIN_DEFAULT_BYTES);
    bytes.min(read_memory() / DEFAULT_DIVISOR).clamp(min_bytes, MAX_DEFAULT_BYTES)
}

/// The oldest revision that can be read.
pub(crate) fn oldest_revision(view: &engine::View) -> Revision {
    view.compact_revision().max(1)
}

/// The revision `count` before `revision`, without those that a restore has skipped.
fn count_back(view: &engine::View, revision: Revision, count: i64) -> Result<Revision, engine::Error> {
    Ok(LostRevisions::load(view.contents())?.count_back(revision, count))
}

fn revision_step(keep: i64) -> i64 {
    (keep / STEPS as i64).max(MIN_STEP_REVISIONS.get())
}

/// Counts bytes. Each multiple of a step causes a check.
struct StepCounter(AtomicU64);

impl StepCounter {
    /// The count starts at a pseudorandom number, so that many short runs of a program check as often as one long run.
    fn new(opened_at: Revision) -> StepCounter {
        let mut hasher = DefaultHasher::new();
        opened_at.hash(&mut hasher);
        StepCounter(AtomicU64::new(hasher.finish() / 2))
    }

    /// Returns whether this has taken the count to the next multiple of `step`.
    fn add(&self, bytes: u64, step: u64) -> bool {
        self.0.fetch_add(bytes, Relaxed) % step + bytes >= step
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_limit_is_a_16th_of_the_data_and_of_the_memory_within_its_bounds() {
        let limit = |data: u64, memory: u64| default_limit(data << 20, &|| memory << 20) >> 20;
        assert_eq!([limit(0, 1600), limit(1600, 16), limit(160, 1600), limit(1600, 320)], [4, 4, 10, 20]);
        assert_eq!(limit(1 << 20, 1 << 20), 256);
    }
}
