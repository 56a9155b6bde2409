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
//!
//! A recovery keeps the entries after a log's commit index, which may have been acknowledged. Or a later leader has given
//! their revisions to other writes. So their effects stay, and their revisions are lost too.

use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::time::Duration;

use base::mutants::fault;
use engine::{Contents, Store, SystemBucket};

/// Its value has the start and the end of each range, ascending, as big-endian numbers.
const KEY: &[u8] = b"library/lost_revisions";

/// It exists from a recovery until the entry that skips. Snapshots carry it, like all records of the library.
pub(crate) const PENDING_KEY: &[u8] = b"library/pending_skip";

/// It exists until the next skip, and has the argument of [`set_uncommitted`].
const UNCOMMITTED_KEY: &[u8] = b"library/uncommitted_entries";

/// What a recovery skips at least if the clock does not tell how far the lost history went: a day at [`FAST_RATE`].
const SKIPPED_REVISIONS: i64 = 100_000_000_000;
/// The range of the random part of such a raise.
const RANDOM_REVISIONS: u64 = 1 << 40;

/// No recovery raises the revision further, because later writes need revisions too.
pub(crate) const MAX_RAISED_REVISION: i64 = i64::MAX / 2;

/// The first revision with 15 digits. Clients in Lua, such as APISIX, round those.
const FIRST_ROUNDED: i64 = 100_000_000_000_000;
/// Revisions a second. At the fast rate 14 digits would last three years, so it ends after two. The slow one then
/// reaches 15 digits in 2039.
const SLOW_RATE: u128 = 100_000;
const FAST_RATE: u128 = 1_000_000;
/// The rate of the revisions in stores that 0.7.0 has recovered. They fit into a float until 2055.
const ROUNDED_RATE: u128 = 8_000_000;

/// The starts of years, since the Unix epoch.
const YEAR_2020: Duration = Duration::from_secs(1_577_836_800);
const YEAR_2026: Duration = Duration::from_secs(1_767_225_600);
const YEAR_2027: Duration = Duration::from_secs(1_798_761_600);
const YEAR_2029: Duration = Duration::from_secs(1_861_920_000);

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

    /// Adds the revisions of the last `uncommitted` writes up to `last`, and all later ones before `next`.
    fn add(&mut self, last: i64, uncommitted: i64, next: i64) {
        let kept = self.count_back(last, uncommitted.max(0)).max(1);
        self.0.retain(|range| range.end <= kept);
        self.0.push(kept.saturating_add(1)..next);
    }

    /// Where to compact instead of `at`, which a number of revisions was subtracted from `revision` for.
    pub fn retaining(&self, revision: i64, at: i64) -> i64 {
        if self.first_kept_after(at).is_some() { self.count_back(revision, revision - at).max(0) } else { at }
    }
}

/// Whether a recovery has skipped this revision. It reads nothing for the current one, or for 0.
#[inline]
pub fn is_lost(contents: Contents<'_>, revision: i64) -> Result<bool, engine::Error> {
    let is_past = 0 < revision && revision < contents.revision();
    Ok(is_past && LostRevisions::load(contents)?.first_kept_after(revision).is_some())
}

/// Whether the store has yet to skip. Until then nothing may take a revision, except the entries of the recovered log.
pub fn is_pending(contents: Contents<'_>) -> Result<bool, engine::Error> {
    Ok(contents.system_get(SystemBucket::Meta, PENDING_KEY)?.is_some())
}

pub(crate) fn set_pending(store: &mut Store) -> Result<(), engine::Error> {
    store.system_put(SystemBucket::Meta, PENDING_KEY, &[1])
}

/// Records that the last `entries` before the next skip are not known to be committed. Each takes one revision at most, so
/// the skip loses that many more.
pub fn set_uncommitted(store: &mut Store, entries: u64) -> Result<(), engine::Error> {
    if entries == 0 {
        return Ok(());
    }
    store.system_put(SystemBucket::Meta, UNCOMMITTED_KEY, &entries.to_be_bytes())
}

/// Applies a record with the [`PENDING_KEY`], whose value is the next revision.
pub(crate) fn end_pending(store: &mut Store, value: &[u8]) -> Result<(), engine::Error> {
    if !is_pending(store.contents())? {
        return Ok(());
    }
    skip_to(store, value.try_into().map_or(0, i64::from_be_bytes))
}

/// Raises the revision to `next`, or far beyond if it has reached that. Records those in between as lost. The caller
/// makes that durable.
pub fn skip_to(store: &mut Store, next: i64) -> Result<(), engine::Error> {
    store.system_delete(SystemBucket::Meta, PENDING_KEY)?;
    fault!(OperatorFault::ReusesRevisions, return Ok(()));
    let last = store.revision();
    let next = if last < next { next } else { last.saturating_add(SKIPPED_REVISIONS) };
    let stored = store.contents().system_get(SystemBucket::Meta, UNCOMMITTED_KEY)?.unwrap_or_default();
    let uncommitted = stored.first_chunk().copied().map_or(0, i64::from_be_bytes);
    let mut lost = LostRevisions::load(store.contents())?;
    lost.add(last, uncommitted, next);
    let numbers = lost.0.iter().flat_map(|range| [range.start, range.end]);
    store.system_put(SystemBucket::Meta, KEY, &Vec::from_iter(numbers.flat_map(i64::to_be_bytes)))?;
    // A backup repeats the skip at the write above, and needs the record then.
    store.system_delete(SystemBucket::Meta, UNCOMMITTED_KEY)?;
    tracing::info!(
        last_revision = last,
        revision = next,
        "skipped the revisions that lost writes may have used"
    );
    store.bump_revision(next)
}

/// For an observer of the store: the new revision, if this write to a system bucket is that of a skip.
pub fn skipped_to(bucket: SystemBucket, key: &[u8], value: Option<&[u8]>) -> Option<i64> {
    let ranges = value.filter(|_| bucket == SystemBucket::Meta && key == KEY)?;
    ranges.last_chunk().copied().map(i64::from_be_bytes)
}

/// Where a store continues that is recovered at `last`. `None` if too few revisions are left.
///
/// A fixed raise would give two restores of one backup the same revisions. So the revision follows from the time since the
/// Unix epoch, at a rate that no store keeps up. A clock that is behind `last` is wrong, and a random raise takes its place.
pub fn after_restore(last: i64, now: Duration) -> Option<i64> {
    let during = |start: Duration, end: Duration, rate: u128| {
        now.min(end).saturating_sub(start).as_nanos() * rate / 1_000_000_000
    };
    let by_time = if last < FIRST_ROUNDED {
        during(YEAR_2026, YEAR_2027, SLOW_RATE)
            + during(YEAR_2027, YEAR_2029, FAST_RATE)
            + during(YEAR_2029, now, SLOW_RATE)
    } else {
        during(YEAR_2020, now, ROUNDED_RATE)
    };
    let is_usable = |next: &i64| last < *next && *next <= MAX_RAISED_REVISION;
    let by_chance = || {
        let random = RandomState::new().hash_one(now) % RANDOM_REVISIONS;
        last.checked_add(SKIPPED_REVISIONS + random.cast_signed()).filter(is_usable)
    };
    i64::try_from(by_time).ok().filter(is_usable).or_else(by_chance)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_counts_only_writes() {
        let lost = LostRevisions(Vec::from_iter(std::iter::once(11..1000)));
        assert_eq!([1001, 998, 500, 7].map(|at| lost.retaining(1002, at)), [1001, 8, 0, 7]);
    }

    #[test]
    fn a_skip_loses_the_revisions_of_uncommitted_entries() {
        for (uncommitted, expected) in [
            (0, &[(11, 1000), (1003, 5000)][..]),
            (2, &[(11, 1000), (1001, 5000)]),
            (3, &[(10, 5000)]),
            (i64::MAX, &[(2, 5000)]),
        ] {
            let mut lost = LostRevisions(Vec::from_iter(std::iter::once(11..1000)));
            lost.add(1002, uncommitted, 5000);
            assert_eq!(Vec::from_iter(lost.0.iter().map(|range| (range.start, range.end))), expected);
        }
    }
}
