//! Consistency check of a store's file: the tree's check, plus the format of extents and `dropped` entries.

pub(super) mod audit;
pub(super) mod inspect;

use std::cell::Cell;

use super::Revision;
use crate::btree::{self, Report};
use crate::error::Error;
use crate::file::File;
use crate::mvcc::layout::extent::{Dropped, Extent};
use crate::schema::{self, Bucket};

/// Checks the newest state of a database, read-only. Corrupt pages become findings in the report. An error means that
/// the file cannot be inspected at all. [`crate::mvcc::Contents::audit`] checks heads, records and leases against each other.
pub fn check(file: &dyn File) -> Result<Report, Error> {
    walk(file, &Cell::default())
}

/// Statistics of the stored history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Number of extents: groups of records that are stored together.
    pub extents: u64,
    /// Number of records, including dropped ones.
    pub records: u64,
    /// Records that compaction has dropped but that still occupy an extent.
    pub dropped_records: u64,
}

/// Like [`check`], and also fills in `history`.
pub(super) fn walk(file: &dyn File, history: &Cell<History>) -> Result<Report, Error> {
    btree::check_with(file, &|bucket, key, value| {
        let mut counted = history.get();
        let found = check_entry(bucket, key, value, &mut counted);
        history.set(counted);
        found
    })
}

/// Validates the format of one entry of a bucket, and counts it in `history`.
pub(super) fn check_entry(
    bucket: Bucket,
    key: &[u8],
    value: &[u8],
    history: &mut History,
) -> Result<(), String> {
    let revision =
        || Revision::from_key(key).ok_or_else(|| format!("\"{}\" is not a revision", key.escape_ascii()));
    match bucket {
        schema::REVISIONS => {
            let first = revision()?;
            let extent =
                Extent::parse(first, value).ok_or_else(|| format!("the extent of {first:?} is malformed"))?;
            history.extents += 1;
            history.records += extent.len() as u64;
            extent.check()
        }
        schema::DROPPED => {
            let first = revision()?;
            let dropped = Dropped::decode(value)
                .ok_or_else(|| format!("the dropped records of the extent of {first:?} are malformed"))?;
            history.dropped_records += u64::from(dropped.records);
            Ok(())
        }
        schema::DICTIONARIES => super::compression::check_entry(key, value),
        _ => Ok(()),
    }
}
