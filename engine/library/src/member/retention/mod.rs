//! How much history is kept, and the compactions that follow from it.
//!
//! The server's rules count time from the start of the process, so they never compact in a program that runs for
//! seconds, and they let a fast writer fill the disk between two checks. The rules by size and by revisions are
//! therefore driven by writes: the write that passes a threshold also compacts. Only the store's own thread can do that
//! for the keys of expired leases, and for deletions that have waited for watchers.

mod deletions;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use state::lost_revisions::LostRevisions;

use super::Member;
use crate::Revision;
pub(crate) use deletions::Deletions;

/// The history may exceed its limit by this fraction before it is compacted.
const STEPS: u64 = 8;
/// In a large store it may exceed its limit by this fraction of all data, but by no more than the limit. A compaction
/// after random writes changes nearly every extent, however few records it removes.
const DATA_DIVISOR: u64 = 16;
/// The same in a store that exceeds the memory, whatever the limit is. A compaction reads those extents from the device.
const COLD_DATA_DIVISOR: u64 = 8;
/// The smallest steps. Each compaction costs a sync.
const MIN_STEP_BYTES: u64 = 16 << 10;
const MIN_STEP_REVISIONS: i64 = 64;
const NO_HISTORY_STEP_BYTES: u64 = 1 << 20;
/// Less free space in the database is not worth a defragmentation before the store is closed.
const MIN_FREE_BYTES: u64 = 1 << 20;
/// About what a stored record has beyond its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 16;

/// How much history the store keeps without a call to [`Store::compact`](crate::Store::compact).
///
/// History is what [`Store::view_at`](crate::Store::view_at) and slow watchers read. The current value of a key is
/// never removed. The default is `Bytes(256 << 20)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Retention {
    /// All history. The database grows with every write, until the program compacts it.
    All,
    /// The newest writes, up to about this total size, or twice that in a store that is far larger. In a store that
    /// exceeds the memory, the history may be longer by an eighth of the data. It also ends where the values that were
    /// deleted since have this size.
    Bytes(u64),
    /// At least this many revisions before the current one.
    Revisions(u64),
    /// At least the history of this period, like the server's `--auto-compaction-retention`. The time for which the store
    /// is closed counts too.
    Period(Duration),
    /// No history: it is discarded after every MiB that is written or deleted, and when the store is closed. Views and
    /// transactions are not affected. A watcher fails with [`Error::Compacted`](crate::Error::Compacted) if it needs the
    /// history then: because it has fallen behind, or for [`Event::previous`](crate::Event::previous).
    None,
}

impl Default for Retention {
    fn default() -> Retention {
        Retention::Bytes(256 << 20)
    }
}

/// Applies the rules that writes drive.
pub(crate) struct Compactor {
    rule: Rule,
    pub(crate) deletions: Option<Arc<Deletions>>,
    opened_at: Revision,
}

enum Rule {
    Off,
    NoHistory { written: StepCounter },
    BySize { keep: u64, written: StepCounter },
    ByRevisions { keep: i64, due_at: AtomicI64 },
}

impl Compactor {
    pub(crate) fn new(retention: Retention, view: &engine::View) -> Compactor {
        let opened_at = view.revision();
        let (rule, deletions) = match retention {
            Retention::All | Retention::Period(_) => (Rule::Off, None),
            Retention::None => {
                let written = StepCounter::new(NO_HISTORY_STEP_BYTES, opened_at);
                (Rule::NoHistory { written }, Some(Deletions::new(0, NO_HISTORY_STEP_BYTES, opened_at)))
            }
            Retention::Bytes(keep) => {
                let step = (keep / STEPS).max(MIN_STEP_BYTES);
                let written = StepCounter::new(step, opened_at);
                (Rule::BySize { keep, written }, Some(Deletions::new(keep, step, opened_at)))
            }
            Retention::Revisions(keep) => {
                let keep = i64::try_from(keep).unwrap_or(i64::MAX);
                let due_at = oldest_revision(view).saturating_add(keep).saturating_add(revision_step(keep));
                (Rule::ByRevisions { keep, due_at: AtomicI64::new(due_at) }, None)
            }
        };
        Compactor { rule, deletions, opened_at }
    }

    /// Call it before [`Compactor::after_write`] if the write may have deleted keys.
    pub(crate) fn after_deletion(&self, member: &Member, revision: Revision) {
        if let Some(deletions) = &self.deletions
            && let Err(error) = deletions.count(&member.reader().view(), revision)
        {
            member.read_failed(error);
        }
    }

    /// Compacts if that is due. The write has succeeded, so an error here is not its error: a storage failure poisons
    /// the store, and any other compaction is repeated after the next step.
    pub(crate) fn after_write(&self, member: &Member, revision: Revision, bytes: usize) {
        let by_rule = self.rule.count_write(member, revision, bytes as u64 + RECORD_OVERHEAD_BYTES);
        let by_deletions =
            self.deletions.as_ref().and_then(|deletions| deletions.take_due(&member.shared.hub));
        compact(member, by_rule.max(by_deletions));
    }

    /// Gives back the space that background work would, if the store stayed open. Errors are ignored as after a write.
    pub(crate) fn before_close(&self, member: &Member) {
        let Some(deletions) = &self.deletions else { return };
        if member.check().is_err() {
            return;
        }

        let revision = member.reader().view().revision();
        let has_changed = revision > self.opened_at;
        match self.rule {
            Rule::NoHistory { .. } if has_changed => compact(member, Some(revision)),
            _ if deletions.has_freed.load(Ordering::Relaxed) => compact(member, deletions.take_all()),
            _ => return,
        }

        // The sizes show the freed pages only after the compaction and its checkpoint.
        if member.wait_for_compaction().is_err() || member.checkpoint().is_err() {
            return;
        }
        let sizes = member.sizes();
        let is_mostly_free = sizes.file_bytes > 2 * sizes.live_bytes + MIN_FREE_BYTES;
        if is_mostly_free {
            let _ = member.shrink();
        }
    }
}

impl Rule {
    /// Counts a write of `bytes` at `revision`. Returns the revision to compact at, if this write has passed a step.
    fn count_write(&self, member: &Member, revision: Revision, bytes: u64) -> Option<Revision> {
        match self {
            Rule::Off => None,
            Rule::NoHistory { written } => written.add(bytes).passes(written.step).then_some(revision),
            Rule::BySize { keep, written } => {
                let write = written.add(bytes);
                if !write.passes(written.step) {
                    return None;
                }
                target_by_size(&member.reader().view(), *keep, written.step, write).unwrap_or_else(|error| {
                    member.read_failed(error);
                    None
                })
            }
            Rule::ByRevisions { keep, due_at } => {
                // Of several threads that find the compaction due, only the one that moves `due_at` compacts.
                let advance = |due| (revision >= due).then(|| revision.saturating_add(revision_step(*keep)));
                let is_due = due_at.fetch_update(Ordering::Relaxed, Ordering::Relaxed, advance).is_ok();
                let lost = is_due.then(|| LostRevisions::load(member.reader().view().contents()))?;
                Some(lost.map_err(|error| member.read_failed(error)).ok()?.count_back(revision, *keep))
            }
        }
    }
}

/// The revision after which the history has `keep` bytes, unless the compaction may wait for the next check.
fn target_by_size(
    view: &engine::View,
    keep: u64,
    mut step: u64,
    write: CountedWrite,
) -> Result<Option<Revision>, engine::Error> {
    let contents = view.contents();
    let mut max_excess = (view.data_bytes() / DATA_DIVISOR).min(keep);
    if contents.exceeds_memory() {
        max_excess = view.data_bytes() / COLD_DATA_DIVISOR;
        // A check walks the whole excess, so the number of checks must not grow with it.
        step *= (max_excess / STEPS / step).max(1);
        if !write.passes(step) {
            return Ok(None);
        }
    }
    if max_excess > step {
        let due_bytes = keep.saturating_add(max_excess - step);
        if contents.revision_before_last_bytes(due_bytes)?.is_none() {
            return Ok(None);
        }
    }
    contents.revision_before_last_bytes(keep)
}

/// The oldest revision that can be read.
pub(crate) fn oldest_revision(view: &engine::View) -> Revision {
    view.compact_revision().max(1)
}

/// Compacts at `target` unless the history before it is discarded already.
fn compact(member: &Member, target: Option<Revision>) {
    let Some(target) = target else { return };
    let oldest = oldest_revision(&member.reader().view());
    if target > oldest {
        let _ = member.compact(target);
    }
}

fn revision_step(keep: i64) -> i64 {
    (keep / STEPS as i64).max(MIN_STEP_REVISIONS)
}

/// Counts bytes. Each multiple of `step` causes a check.
struct StepCounter {
    step: u64,
    bytes: AtomicU64,
}

impl StepCounter {
    /// The count starts at a pseudorandom number, so that many short runs of a program check as often as one long run.
    fn new(step: u64, opened_at: Revision) -> StepCounter {
        let mut hasher = DefaultHasher::new();
        opened_at.hash(&mut hasher);
        StepCounter { step, bytes: AtomicU64::new(hasher.finish() / 2) }
    }

    fn add(&self, bytes: u64) -> CountedWrite {
        CountedWrite { count_before: self.bytes.fetch_add(bytes, Ordering::Relaxed), bytes }
    }
}

#[derive(Clone, Copy)]
struct CountedWrite {
    count_before: u64,
    bytes: u64,
}

impl CountedWrite {
    /// Whether the write has taken the count to the next multiple of `step`.
    fn passes(self, step: u64) -> bool {
        self.count_before % step + self.bytes >= step
    }
}
