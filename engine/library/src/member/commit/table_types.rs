//! Checks the types of the tables that a request writes, in the order of the writes. So a write that has waited for a
//! migration fails, and of two first puts with different types only one succeeds.
//!
//! An *epoch* ends with each write that may change a record. A table is looked up once in each.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Committer;
use crate::member::Error;
use crate::member::request::NewEntry;
use crate::reserved;

/// No two epochs in a process are equal, because a batch may outlive its store.
pub(super) fn new_epoch() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl Committer {
    /// Returns the refusal, if any.
    #[inline]
    pub(super) fn check_table_types(&mut self, entry: &NewEntry) -> Result<Option<Error>, Error> {
        for table in &entry.tables {
            let record = &table.record;
            if record.epoch.load(Ordering::Relaxed) == self.types_epoch {
                continue;
            }
            self.apply_group()?;
            match record.is_stored(self.read(|contents| record.read(contents, 0))?.as_deref()) {
                Ok(true) => record.epoch.store(self.types_epoch, Ordering::Relaxed),
                Ok(false) if table.must_exist => return Ok(Some(Error::Conflict)),
                Ok(false) => record.epoch.store(0, Ordering::Relaxed),
                Err(wrong_type) => return Ok(Some(wrong_type)),
            }
        }
        if entry.spans.iter().any(|span| reserved::may_change(span.read(&entry.data))) {
            self.types_epoch = new_epoch();
        }
        Ok(None)
    }
}
