//! How much history is kept, and the compactions that follow from it.
//!
//! The server's rules count time from the start of the process, so they never compact in a program that runs for
//! seconds, and they let a fast writer fill the disk between two checks. The rules by size and by revisions are
//! therefore driven by writes: the write that passes a threshold also compacts.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use state::local::LocalMember;

use crate::Revision;
use crate::view::oldest_revision;

/// The history may exceed its limit by this fraction before it is compacted.
const STEPS: u64 = 8;
/// The smallest steps. Each compaction costs a sync.
const MIN_STEP_BYTES: u64 = 16 << 10;
const MIN_STEP_REVISIONS: i64 = 64;
/// About what a stored record has beyond its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 16;

/// How much history the store keeps without a call to [`Store::compact`](crate::Store::compact).
///
/// History is what [`Store::view_at`](crate::Store::view_at) and slow watchers read. The current value of a key is
/// never removed. The default is `Bytes(256 << 20)`.
///
/// The policy also applies to history that a server or an earlier run has left. To keep that, open with
/// [`Retention::All`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Retention {
    /// All history. The database grows with every write, until the program compacts it.
    All,
    /// The newest writes, up to about this total size.
    Bytes(u64),
    /// At least this many revisions before the current one.
    Revisions(u64),
    /// At least the history of this period, like the server's `--auto-compaction-retention`. The store must stay open
    /// for a whole period before anything is compacted.
    Period(Duration),
}

impl Default for Retention {
    fn default() -> Retention {
        Retention::Bytes(256 << 20)
    }
}

/// Applies the rules that writes drive.
pub(crate) enum Compactor {
    Off,
    BySize(BySize),
    ByRevisions { keep: i64, due_at: AtomicI64 },
}

impl Compactor {
    pub(crate) fn new(retention: Retention, member: &LocalMember) -> Compactor {
        let view = member.reader().view();
        match retention {
            Retention::All | Retention::Period(_) => Compactor::Off,
            Retention::Bytes(keep) => Compactor::BySize(BySize::new(keep, view.revision())),
            Retention::Revisions(keep) => {
                let keep = i64::try_from(keep).unwrap_or(i64::MAX);
                let due_at = oldest_revision(&view).saturating_add(keep).saturating_add(revision_step(keep));
                Compactor::ByRevisions { keep, due_at: AtomicI64::new(due_at) }
            }
        }
    }

    /// Compacts if that is due. The write has succeeded, so an error here is not its error: a storage failure poisons
    /// the store, and any other compaction is repeated after the next step.
    pub(crate) fn after_write(&self, member: &LocalMember, revision: Revision, bytes: usize) {
        let target = match self {
            Compactor::Off => None,
            Compactor::BySize(rule) => rule.after_write(member, bytes as u64),
            Compactor::ByRevisions { keep, due_at } => {
                let advance = |due| (revision >= due).then(|| revision.saturating_add(revision_step(*keep)));
                let is_due = due_at.fetch_update(Ordering::Relaxed, Ordering::Relaxed, advance).is_ok();
                is_due.then(|| revision - keep)
            }
        };
        if let Some(target) = target.filter(|target| *target > oldest_revision(&member.reader().view())) {
            let _ = member.compact(target);
        }
    }
}

fn revision_step(keep: i64) -> i64 {
    (keep / STEPS as i64).max(MIN_STEP_REVISIONS)
}

pub(crate) struct BySize {
    keep: u64,
    step: u64,
    /// Counts the bytes of writes. Each multiple of `step` causes a check.
    written: AtomicU64,
}

impl BySize {
    /// The count starts at a pseudorandom number, so that many short runs of a program check as often as one long run.
    fn new(keep: u64, opened_at: Revision) -> BySize {
        let step = (keep / STEPS).max(MIN_STEP_BYTES);
        let mut hasher = DefaultHasher::new();
        opened_at.hash(&mut hasher);
        BySize { keep, step, written: AtomicU64::new(hasher.finish() % step) }
    }

    /// The revision to compact at, if any.
    fn after_write(&self, member: &LocalMember, bytes: u64) -> Option<Revision> {
        let bytes = bytes + RECORD_OVERHEAD_BYTES;
        if self.written.fetch_add(bytes, Ordering::Relaxed) % self.step + bytes < self.step {
            return None;
        }
        let found = member.reader().view().contents().revision_before_last_bytes(self.keep);
        found.map_err(|error| member.read_failed(error)).ok()?
    }
}
