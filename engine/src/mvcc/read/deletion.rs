//! When a key was deleted.

use super::contents::{Contents, decode_head};
use crate::error::Error;

impl Contents<'_> {
    /// The revision that deleted a key which does not exist at `at`. `None` if the key exists then, had never existed,
    /// or was deleted at or before the compact revision.
    pub fn deleted_at(&self, key: &[u8], at: i64) -> Result<Option<i64>, Error> {
        let Some(bytes) = self.head(key)? else { return Ok(None) };
        let stored = decode_head(key, bytes)?;
        let revision = if at <= 0 || stored.head.modified <= at {
            stored.deleted.then_some(stored.head.modified)
        } else {
            match self.record_at(&stored, at)? {
                Some(record) if record.is_tombstone() => Some(record.revision.main),
                _ => None,
            }
        };
        Ok(revision.filter(|revision| *revision > self.compact_revision()))
    }
}
