//! Deletes a range of any size as a series of ordinary range deletions.

use std::sync::Arc;

use base::thresholds::crossed;
use bytes::Bytes;
use engine::End;
use state::space::DISK_TOO_FULL;
use state::space::write_cost::{FirstKeys, WriteCost};

use super::Store;
use crate::key_range::successor;
use crate::thresholds::{CLEARING_MEMORY_DIVISOR, MAX_CLEARED_KEYS};
use crate::type_record::TypeRecord;
use crate::{Error, KeyRange, Result, View, reserved};

/// # Clearing
impl Store {
    /// Deletes the keys of a range in pieces, and returns their number. Unlike [`Store::delete_range`] it is not atomic,
    /// and other writes continue between the pieces. It stays within
    /// [`Options::memory_bytes`](crate::Options::memory_bytes), and lets the [`Retention`](crate::Retention) free the
    /// space of the earlier pieces for the later ones.
    ///
    /// Each piece has up to 1,000 keys and a revision of its own, in ascending order of the keys. Readers see each
    /// piece, and a watcher sees each deletion once. A key that is put meanwhile may remain.
    ///
    /// It has the errors of [`Store::delete_range`], but on a full disk it first makes its pieces smaller. After an error
    /// or a crash, the keys up to some point are deleted, and another call deletes the rest.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// store.put("events/2025-12-31", "")?;
    /// store.put("events/2026-01-01", "")?;
    /// assert_eq!(store.clear_range("events/".."events/2026")?, 1);
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn clear_range(&self, range: impl Into<KeyRange>) -> Result<u64> {
        let range = range.into();
        let deleted = self.clear_range_in(range.clone(), None)?;
        // The records of tables go last, so that no table has entries without its record after a crash.
        if reserved::is_whole_store(&range.0) && self.count_records(&range.0)? > 0 {
            let (key, range_end) = KeyRange(reserved::all()).into_etcd();
            self.delete_keys(&key, &range_end, None)?;
        }
        Ok(deleted)
    }

    /// `table` is as in [`Store::delete_keys`].
    pub(super) fn clear_range_in(&self, range: KeyRange, table: Option<&Arc<TypeRecord>>) -> Result<u64> {
        let mut rest = self.up_to_last_key(range.validated()?.0)?;
        let mut deleted = 0;
        let mut max_keys = MAX_CLEARED_KEYS.get();
        loop {
            let (keys, end) = self.first_piece(&rest, max_keys)?;
            let piece = engine::KeyRange {
                start: rest.start.clone(),
                end: end.clone().map_or(rest.end.clone(), End::Before),
            };
            match self.delete_range_in(KeyRange(piece), table) {
                Err(Error::Rejected { reason }) if keys > 1 && reason.starts_with(DISK_TOO_FULL) => {
                    max_keys = keys / 2;
                    continue;
                }
                result => deleted += result?,
            }

            let Some(end) = end else { return Ok(deleted) };
            crossed!(MAX_CLEARED_KEYS, let end = successor(&end));
            rest.start = end;
            max_keys = (2 * max_keys).min(MAX_CLEARED_KEYS.get());
            self.wait_for_maintenance()?;
        }
    }

    /// Ends a range after its last key. Otherwise a writer that appends keys could keep the clearing from ending.
    fn up_to_last_key(&self, range: engine::KeyRange) -> Result<engine::KeyRange> {
        // The history also has the expired keys, whose deletion may have to make room.
        let view = self.newest()?;
        let revision = view.revision();
        let view = View::of_history(view, Arc::clone(&self.member.shared), revision);
        let last_key = view.keys(KeyRange(range.clone())).next_back().transpose()?;
        match last_key {
            Some(key) => Ok(engine::KeyRange { end: End::Before(successor(&key)), ..range }),
            None => Ok(range),
        }
    }

    /// The number of keys in the first piece of a range, and its exclusive end unless it is the last piece.
    fn first_piece(&self, range: &engine::KeyRange, max_keys: u64) -> Result<(u64, Option<Bytes>)> {
        let bound = WriteCost::memory_bound((self.member.load_bytes / CLEARING_MEMORY_DIVISOR.get()) as u64);
        // Each piece has a view of its own, because an old view would keep the pages that the deletions replace.
        let view = self.newest()?;
        let first =
            WriteCost::first_keys_within(view.contents(), std::slice::from_ref(range), bound, max_keys);
        match first.map_err(|error| self.member.read_failed(error))? {
            // A very long key is a piece of its own.
            FirstKeys { count: 0, next: Some(key) } => {
                crossed!(CLEARING_MEMORY_DIVISOR);
                Ok((1, Some(successor(&key)).filter(|end| range.contains(end))))
            }
            FirstKeys { count, next } => Ok((count, next)),
        }
    }

    /// Deletions may take twice the memory at which puts wait, and never wait for a compaction. Without this wait they
    /// would stop all puts, and grow the file faster than a compaction frees it.
    fn wait_for_maintenance(&self) -> Result<()> {
        let member = &self.member;
        let mut waited = member.wait_for_compaction();
        if waited.is_ok() && member.maintenance().changed_bytes >= self.member.load_bytes {
            waited = member.checkpoint();
        }
        match waited {
            // Deletions continue on a full disk. The next piece is rejected if there is no room for it.
            Ok(()) | Err(Error::NoSpace { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
