//! The revisions that a recovery has skipped, because the history that it has dropped may have used them.
//!
//! ```text
//!   the lost store     1 ... 10 | 11 ... 20          a backup at 10; a consumer has seen 20
//!   the restored one   1 ... 10 | lost      N  N+1   N has the keys of 10, and the next write gets N+1
//! ```
//!
//! The revision is raised as by `--bump-revision`, so snapshots and etcd keep it. But the earlier history stays. A record
//! of the library lists the skipped ranges instead. A server reports a revision in them as compacted, but never while it
//! applies an entry: a peer of another release may not know the ranges.

use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::time::Duration;

use engine::{Contents, Store, SystemBucket};

/// Its value has the start and the end of each range, ascending, as big-endian numbers.
const KEY: &[u8] = b"library/lost_revisions";

/// What a recovery skips if it cannot know how far the lost history went.
pub(crate) const SKIPPED_REVISIONS: i64 = 1_000_000_000;

/// The start of 2020, since the Unix epoch.
const TIME_ORIGIN: Duration = Duration::from_secs(1_577_836_800);
/// No store makes revisions at this rate. They still fit into a float until 2055.
const NANOS_PER_REVISION: u128 = 125;
/// The range of the random part of a raise.
const RANDOM_REVISIONS: u64 = 1 << 44;

/// The skipped ranges of a store.
#[derive(Clone, Debug, Default)]
pub struct LostRevisions(Vec<Range<i64>>);

impl LostRevisions {
    pub fn load(contents: Contents<'_>) -> Result<LostRevisions, engine::Error> {
        let stored = contents.system_get(SystemBucket::Meta, KEY)?.unwrap_or_default();
        let (numbers, _) = stored.as_chunks();
        let (pairs, _) = numbers.as_chunks();
        let ranges = pairs.iter().map(|[start, end]| i64::from_be_bytes(*start)..i64::from_be_bytes(*end));
        Ok(LostRevisions(ranges.filter(|range| 0 < range.start && range.start < range.end).collect()))
    }

    /// If `revision` is lost, the last one before it that the store has.
    pub fn last_kept_before(&self, revision: i64) -> Option<i64> {
        self.0.iter().find(|range| range.contains(&revision)).map(|range| range.start - 1)
    }

    /// If `revision` is lost, the first one after it that the store has.
    pub fn first_kept_after(&self, revision: i64) -> Option<i64> {
        self.0.iter().find(|range| range.contains(&revision)).map(|range| range.end)
    }

    /// The revision that precedes `revision` by `count` writes.
    pub fn count_back(&self, revision: i64, count: i64) -> i64 {
        let mut target = revision.saturating_sub(count);
        for range in self.0.iter().rev() {
            // No write has made the revision at the end either.
            if range.end <= revision && target < range.end {
                target = target.saturating_sub(range.end - range.start + 1);
            }
        }
        target
    }
}

/// Whether a recovery has skipped this revision. It reads nothing for the current one, or for 0.
#[inline]
pub fn is_lost(contents: Contents<'_>, revision: i64) -> Result<bool, engine::Error> {
    let is_past = 0 < revision && revision < contents.revision();
    Ok(is_past && LostRevisions::load(contents)?.first_kept_after(revision).is_some())
}

/// Raises the revision to `next`, and records those in between as lost. The caller makes that durable.
pub fn skip_to(store: &mut Store, next: i64) -> Result<(), engine::Error> {
    let last = store.revision();
    assert!(last < next, "a revision is never used again");
    let LostRevisions(mut ranges) = LostRevisions::load(store.contents())?;
    ranges.push(last + 1..next);
    let numbers = ranges.iter().flat_map(|range| [range.start, range.end]);
    store.system_put(SystemBucket::Meta, KEY, &Vec::from_iter(numbers.flat_map(i64::to_be_bytes)))?;
    store.bump_revision(next)
}

/// Where a sole store continues that is restored at `last`. `None` if too few revisions are left.
///
/// A fixed raise would give two restores of one backup the same revisions. So the revision follows from the time since the
/// Unix epoch, which no store overtakes. A clock that is behind `last` is wrong, and a random raise takes its place.
pub fn after_restore(last: i64, now: Duration) -> Option<i64> {
    let by_time = now.saturating_sub(TIME_ORIGIN).as_nanos() / NANOS_PER_REVISION;
    let is_usable = |next: &i64| last < *next && *next < i64::MAX / 2;
    let by_chance = || {
        let random = RandomState::new().hash_one(now) % RANDOM_REVISIONS;
        last.checked_add(SKIPPED_REVISIONS + random.cast_signed()).filter(is_usable)
    };
    i64::try_from(by_time).ok().filter(is_usable).or_else(by_chance)
}
