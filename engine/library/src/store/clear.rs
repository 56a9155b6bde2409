//! Deletes a range of any size as a series of ordinary range deletions.

use bytes::Bytes;
use engine::End;
use state::local;

use super::Store;
use super::deletion_memory::key_at_limit;
use crate::key_range::successor;
use crate::limits::MAX_QUEUED_CHANGES;
use crate::{Error, KeyRange, Result};

/// Other writes wait for at most one piece, which takes a few milliseconds. Its events fit into a watcher's queue.
const MAX_PIECE_KEYS: usize = 1000;
/// A piece may take this fraction of the memory that one write may take.
const PIECE_MEMORY_DIVISOR: usize = 4;

const _: () = assert!(MAX_PIECE_KEYS <= MAX_QUEUED_CHANGES);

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
    /// It has the errors of [`Store::delete_range`]. After an error or a crash, the keys up to some point are deleted,
    /// and another call deletes the rest.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// store.put("events/2025-12-31", "")?;
    /// store.put("events/2026-01-01", "")?;
    /// assert_eq!(store.clear_range("events/".."events/2026")?, 1);
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn clear_range(&self, range: impl Into<KeyRange>) -> Result<u64> {
        let mut rest = self.up_to_last_key(range.into().0)?;
        let mut deleted = 0;
        while let Some(end) = self.end_of_piece(&rest)? {
            let piece = engine::KeyRange { start: rest.start, end: End::Before(end.clone()) };
            deleted += self.delete_range(KeyRange(piece))?;
            rest.start = end;
            self.wait_for_maintenance()?;
        }
        Ok(deleted + self.delete_range(KeyRange(rest))?)
    }

    /// Ends a range after its last key. Otherwise a writer that appends keys could keep the clearing from ending.
    fn up_to_last_key(&self, range: engine::KeyRange) -> Result<engine::KeyRange> {
        let last_key = self.keys(KeyRange(range.clone()))?.next_back().transpose()?;
        match last_key {
            Some(key) => Ok(engine::KeyRange { end: End::Before(successor(&key)), ..range }),
            None => Ok(range),
        }
    }

    /// The exclusive end of the first piece of a range. `None` if that is the last piece.
    fn end_of_piece(&self, range: &engine::KeyRange) -> Result<Option<Bytes>> {
        let max_bytes = self.shared.load_bytes / PIECE_MEMORY_DIVISOR;
        // Each piece has a view of its own, because an old view would keep the pages that the deletions replace.
        let last_key = key_at_limit(&self.newest()?, range, MAX_PIECE_KEYS, max_bytes);
        let last_key = last_key.map_err(|error| Error::from_read(&self.shared.member, error))?;
        let end = last_key.map(|key| successor(&key));
        Ok(end.filter(|end| range.contains(end)))
    }

    /// Deletions may take twice the memory at which puts wait, and never wait for a compaction. Without this wait they
    /// would stop all puts, and grow the file faster than a compaction frees it.
    fn wait_for_maintenance(&self) -> Result<()> {
        let member = &self.shared.member;
        let mut waited = member.wait_for_compaction();
        if waited.is_ok() && member.maintenance().changed_bytes >= self.shared.load_bytes {
            waited = member.checkpoint();
        }
        match waited {
            // Deletions continue on a full disk. The next piece is rejected if there is no room for it.
            Ok(()) | Err(local::Error::NoSpace { .. }) => Ok(()),
            Err(error) => Err(Error::from_member(error)),
        }
    }
}
