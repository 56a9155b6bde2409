//! Reads of a lease's keys whose memory does not grow with their number.

use std::ops::Bound;

use super::contents::Contents;
use super::records::revision_of;
use crate::error::Error;
use crate::mvcc::inconsistencies::inconsistent;
use crate::schema;

impl Contents<'_> {
    /// The number of keys that are attached to a lease, in O(log n).
    #[doc(hidden)]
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

    /// Passes the keys of a lease to `visit` while that returns true: first the short keys in their order, and then the
    /// long keys in the order of their revisions.
    #[doc(hidden)]
    pub fn visit_lease_keys(&self, lease: i64, mut visit: impl FnMut(&[u8]) -> bool) -> Result<(), Error> {
        let prefix = lease.to_be_bytes();
        for bucket in [schema::LEASE_KEYS, schema::LONG_LEASE_KEYS] {
            let mut cursor = self.cursor(bucket);
            let mut found = cursor.seek(&prefix)?;
            while found && let Some(rest) = cursor.key().strip_prefix(&prefix[..]) {
                let key = if bucket == schema::LEASE_KEYS { rest } else { self.key_of_record(rest)? };
                if !visit(key) {
                    return Ok(());
                }
                found = cursor.next()?;
            }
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
