//! Atomic deletions of more keys than fit into memory.
//!
//! An entry of the log is applied in memory as a whole. An exclusive transaction writes its changes to the database as
//! it goes, so it takes these deletions. It must leave the reserve of the database, which exists for deletions. So on a
//! full disk they still go through the log. The log accepts only what fits into the room, and that bounds the memory.

use super::deletion_memory::exceeds;
use super::{Phase, Store};
use crate::request::ValidRequest;
use crate::{Batch, Error, Result, Revision};

impl Store {
    /// Whether one entry of the log would need too much memory to delete these ranges now.
    pub(super) fn is_large_deletion(&self, ranges: &[engine::KeyRange]) -> Result<bool> {
        if ranges.is_empty() {
            return Ok(false);
        }
        let is_large = exceeds(&self.newest()?, ranges, self.shared.load_bytes);
        is_large.map_err(|error| Error::from_read(&self.shared.member, error))
    }

    /// Returns the number of deleted keys.
    pub(super) fn delete_range_unlogged(&self, range: &engine::KeyRange) -> Result<u64> {
        let member = &self.shared.member;
        let in_flight = self.begin_write(Phase::Direct)?;
        let mut writer = member.begin_exclusive().map_err(Error::from_member)?;
        let deleted = writer.delete_range(range).map_err(Error::from_member)?;
        let revision = writer.commit().map_err(Error::from_member)?;
        drop(in_flight);

        // As in the log, the retention counts the deleted records, and the request itself is negligible.
        self.shared.compactor.after_deletion(member, revision);
        self.after_write(revision, 0);
        Ok(deleted)
    }

    /// Commits a batch that has a large deletion, and returns the result of [`Store::write_if`]. `None`: nothing is
    /// written, and the log must take the request. The caller's write must be in flight.
    pub(super) fn commit_if_large(
        &self,
        request: &ValidRequest<'_>,
        batch: &Batch,
    ) -> Option<Result<Option<Revision>>> {
        match self.is_large_deletion(&batch.deleted_ranges) {
            Ok(true) => {}
            Ok(false) => return None,
            Err(error) => return Some(Err(error)),
        }
        match request.commit_unlogged(&self.shared.member) {
            Err(Error::NoSpace { .. }) => None,
            committed => Some(committed),
        }
    }

    /// Like [`Store::commit`], for a batch, which may have a large deletion. Returns the revision after it.
    pub(super) fn commit_batch(&self, request: ValidRequest<'_>, batch: &Batch) -> Result<Option<Revision>> {
        let _in_flight = self.begin_write(Phase::Direct)?;
        if let Some(committed) = self.commit_if_large(&request, batch) {
            return committed;
        }
        let pending = request.submit(&self.shared.member)?;
        let response = pending.wait().map_err(Error::from_member)?;
        Ok(response.map(|response| response.revision()))
    }
}
