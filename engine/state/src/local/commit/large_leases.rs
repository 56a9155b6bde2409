//! Ends a lease with very many keys by an exclusive write (`without_log.rs`), because applying its entry would keep all
//! changes in memory.

use api::etcdserverpb::LeaseRevokeRequest;
use engine::{SystemBucket, Write};
use prost::Message;

use super::Committer;
use super::without_log::KeysToDelete;
use crate::kv::{Operation, Proposal};
use crate::local::Error;
use crate::local::queue::NewEntry;

/// The memory that the deletion of one key can take: a page of its own.
const BYTES_PER_KEY: usize = 4096;
/// A smaller lease is not worth the checkpoints and syncs of an exclusive write, whatever the limit for memory is.
const MIN_KEYS: usize = 1024;

impl Committer {
    /// If the entry revokes such a lease, does that in its place and returns the revision. `None` means that the entry
    /// is still needed, and an error is a failure of the storage.
    pub(super) fn revoke_large_lease(&mut self, entry: &NewEntry) -> Result<Option<i64>, Error> {
        let Some(id) = revoked_lease(entry) else { return Ok(None) };
        if !self.is_large_lease(id)? {
            return Ok(None);
        }
        // The earlier requests of the group may have revoked the lease too.
        self.commit_partial_group()?;
        if !self.is_large_lease(id)? {
            return Ok(None);
        }

        match self.revoke_exclusively(id) {
            Ok(revision) => Ok(Some(revision)),
            Err(error) if error.is_storage_failure() => Err(error),
            // A lease must end on a full disk too. Its entry may use the reserve, and its changes can wait in memory.
            Err(_) => self.abort_exclusive().map(|()| None),
        }
    }

    fn is_large_lease(&mut self, id: i64) -> Result<bool, Error> {
        let state = self.machine.state();
        let max_keys = (state.maintainer().max_dirty_bytes(state.store()) / BYTES_PER_KEY).max(MIN_KEYS);
        let keys = self.with_store(|store| store.contents().count_lease_keys(id))?;
        Ok(keys > max_keys as u64)
    }

    fn revoke_exclusively(&mut self, id: i64) -> Result<i64, Error> {
        self.begin_exclusive()?;
        while self.write_exclusive(|write| delete_first_keys(write, id))? > 0 {
            self.spill_if_needed()?;
        }
        self.with_store(|store| store.system_delete(SystemBucket::Lease, &id.to_be_bytes()))?;

        let revision = self.store_exclusive()?;
        // The lessor cannot undo this, so it comes after the last step that may fail. As with an entry, it comes before
        // the readers see the deletions.
        self.machine.state_mut().forget_lease(id);
        self.publish_exclusive(revision)?;
        Ok(revision)
    }
}

fn revoked_lease(entry: &NewEntry) -> Option<i64> {
    let proposal = Proposal::decode(entry.data.clone()).ok()?;
    if proposal.operation != Operation::LeaseRevoke {
        return None;
    }
    let request = LeaseRevokeRequest::decode(proposal.body).ok()?;
    Some(request.id)
}

/// Deletes one part of a lease's keys, which also detaches them. Returns their number.
fn delete_first_keys(write: &mut Write<'_>, lease: i64) -> Result<u64, engine::Error> {
    let mut keys = KeysToDelete::default();
    write.view_current().visit_lease_keys(lease, |key| {
        keys.push(key);
        !keys.is_full()
    })?;
    keys.delete(write)
}
