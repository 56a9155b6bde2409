//! Reads of a lease's keys whose memory does not grow with their number.

use std::collections::VecDeque;
use std::ops::Bound;

use base::thresholds::crossed;
use bytes::Bytes;

use super::contents::Contents;
use super::key_range::{End, KeyRange};
use super::records::revision_of;
use crate::error::Error;
use crate::mvcc::inconsistencies::inconsistent;
use crate::mvcc::layout::long_keys::is_long;
use crate::schema::{self, Bucket};
use crate::thresholds::{LEASE_PIECE_BYTES, MAX_SORTED_LEASE_BYTES};

/// The keys of a lease in their order. It borrows no contents, so the caller may delete each key that it gets.
///
/// The index of the leases has the short keys in that order, but not the long ones. If those are too many to sort, they
/// are found by a scan of all keys from the first of them to the last.
pub struct SortedLeaseKeys {
    lease: i64,
    short: VecDeque<Bytes>,
    /// Where the short keys continue after `short`.
    next_short: Option<Bytes>,
    long: VecDeque<Bytes>,
    /// Where the long keys continue after `long`.
    unscanned: Option<KeyRange>,
}

impl SortedLeaseKeys {
    /// Begins before the first key.
    pub fn new(contents: Contents<'_>, lease: i64) -> Result<SortedLeaseKeys, Error> {
        let mut long = Vec::new();
        let mut bytes = 0;
        let mut is_complete = true;
        contents.visit_lease_bucket(schema::LONG_LEASE_KEYS, lease, b"", |key| {
            long.push(Bytes::copy_from_slice(key));
            bytes += key.len();
            if bytes > MAX_SORTED_LEASE_BYTES.get() {
                // The scan needs only the first and the last key.
                let first = long.iter().min().cloned();
                let last = long.iter().max().cloned();
                long = first.into_iter().chain(last).collect();
                bytes = 0;
                is_complete = false;
            }
            true
        })?;
        long.sort_unstable();

        let mut unscanned = None;
        if !is_complete {
            let end = End::Before(successor(&long[long.len() - 1]));
            crossed!(MAX_SORTED_LEASE_BYTES, let end = End::Before(long[long.len() - 1].clone()));
            unscanned = Some(KeyRange { start: long[0].clone(), end });
            long = Vec::new();
        }
        let next_short = Some(Bytes::new());
        Ok(SortedLeaseKeys { lease, short: VecDeque::new(), next_short, long: long.into(), unscanned })
    }

    /// The next key. The keys after it must not have changed since [`SortedLeaseKeys::new`].
    pub fn try_next(&mut self, contents: Contents<'_>) -> Result<Option<Bytes>, Error> {
        if self.short.is_empty() {
            self.read_short(contents)?;
        }
        if self.long.is_empty() {
            self.scan_long(contents)?;
        }
        let is_long_first = match (self.long.front(), self.short.front()) {
            (Some(long), Some(short)) => long < short,
            (long, _) => long.is_some(),
        };
        Ok(if is_long_first { self.long.pop_front() } else { self.short.pop_front() })
    }

    fn read_short(&mut self, contents: Contents<'_>) -> Result<(), Error> {
        let Some(from) = self.next_short.take() else { return Ok(()) };
        let mut bytes = 0;
        contents.visit_lease_bucket(schema::LEASE_KEYS, self.lease, &from, |key| {
            let key = Bytes::copy_from_slice(key);
            if bytes >= LEASE_PIECE_BYTES.get() {
                crossed!(LEASE_PIECE_BYTES, let key = successor(&key));
                self.next_short = Some(key);
                return false;
            }
            bytes += size_of::<Bytes>() + key.len();
            self.short.push_back(key);
            true
        })
    }

    fn scan_long(&mut self, contents: Contents<'_>) -> Result<(), Error> {
        let Some(range) = self.unscanned.take() else { return Ok(()) };
        let mut bytes = 0;
        let mut found = contents.range(&range, 0).heads_only();
        while let Some(item) = found.try_next()? {
            if item.head.lease != self.lease || !is_long(item.key) {
                continue;
            }
            self.long.push_back(Bytes::copy_from_slice(item.key));
            bytes += item.key.len();
            if bytes >= LEASE_PIECE_BYTES.get() {
                self.unscanned = Some(KeyRange { start: successor(item.key), end: range.end.clone() });
                break;
            }
        }
        Ok(())
    }
}

/// The lowest key above `key`.
fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

impl Contents<'_> {
    /// The number of keys that are attached to a lease, in O(log n).
    pub fn count_lease_keys(&self, lease: i64) -> Result<u64, Error> {
        // The entries of a lease begin with its id, which is ordered as an unsigned number.
        let start = lease.to_be_bytes();
        let next_lease = lease.cast_unsigned().checked_add(1).map(u64::to_be_bytes);
        let end = match &next_lease {
            Some(next) => Bound::Excluded(&next[..]),
            None => Bound::Unbounded,
        };
        let short_keys = self.bucket(schema::LEASE_KEYS).count(Bound::Included(&start), end)?;
        let long_keys = self.bucket(schema::LONG_LEASE_KEYS).count(Bound::Included(&start), end)?;
        Ok(short_keys.saturating_add(long_keys))
    }

    /// The number of keys that have any lease, in O(1).
    pub fn count_leased_keys(&self) -> Result<u64, Error> {
        let short_keys = self.bucket(schema::LEASE_KEYS).count(Bound::Unbounded, Bound::Unbounded)?;
        let long_keys = self.bucket(schema::LONG_LEASE_KEYS).count(Bound::Unbounded, Bound::Unbounded)?;
        Ok(short_keys.saturating_add(long_keys))
    }

    /// Passes the keys of a lease to `visit` while that returns true: first the short keys in their order, and then the
    /// long keys in the order of their revisions.
    pub fn visit_lease_keys(&self, lease: i64, mut visit: impl FnMut(&[u8]) -> bool) -> Result<(), Error> {
        let mut continues = true;
        for bucket in [schema::LEASE_KEYS, schema::LONG_LEASE_KEYS] {
            if continues {
                self.visit_lease_bucket(bucket, lease, b"", |key| {
                    continues = visit(key);
                    continues
                })?;
            }
        }
        Ok(())
    }

    /// The same for one of the two buckets, from the entry of the lease that ends with `from`.
    fn visit_lease_bucket(
        &self,
        bucket: Bucket,
        lease: i64,
        from: &[u8],
        mut visit: impl FnMut(&[u8]) -> bool,
    ) -> Result<(), Error> {
        let prefix = lease.to_be_bytes();
        let mut cursor = self.cursor(bucket);
        let mut found = cursor.seek(&[&prefix, from].concat())?;
        while found && let Some(rest) = cursor.key().strip_prefix(&prefix[..]) {
            let key = if bucket == schema::LEASE_KEYS { rest } else { self.key_of_record(rest)? };
            if !visit(key) {
                break;
            }
            found = cursor.next()?;
        }
        Ok(())
    }

    /// The key in the record with this encoded revision.
    fn key_of_record(&self, revision: &[u8]) -> Result<&[u8], Error> {
        let revision = revision_of(revision)?;
        let key = self.record(revision)?.key();
        key.ok_or_else(|| inconsistent(format_args!("{revision:?} has no key")))
    }
}
