//! Keeps writes consistent with reads, which hide the keys of expired leases before those are revoked.
//!
//! A put of such a key must create it anew, or a condition on its old create revision would hold again. So the key is
//! deleted first, at a revision of its own. A write through the log deletes only its own keys, and so never waits for a
//! mass expiry. The keys of an exclusive transaction are not known in advance, so it revokes all expired leases.

use std::sync::Arc;

use engine::Contents;
use state::kv::Operation;
use state::lease::lease_exists;
use state::space::write_cost::{KeyChange, key_range};

use super::Committer;
use crate::member::request::{NewEntry, Request};
use crate::member::ticket::{Outcome, Ticket};
use crate::member::{Error, Expired};
use crate::operation;

/// One entry deletes at most this many keys, as a piece of a clearing does.
const KEYS_PER_ENTRY: usize = 1000;

impl Committer {
    /// Deletes the expired keys that the entry puts, and counts those that it deletes. Returns false if the disk is too
    /// full.
    #[cold]
    pub(super) fn prepare_expired_keys(
        &mut self,
        entry: &mut NewEntry,
        expired: &Expired,
    ) -> Result<bool, Error> {
        if entry.spans.is_empty() {
            return Ok(true);
        }
        self.apply_group()?;

        if entry.operation == Operation::DeleteRange
            && let operation::Operation::Delete { key, range_end } = entry.spans[0].read(&entry.data)
        {
            entry.expired_keys =
                self.read(|contents| expired.count_keys(contents, &key_range(key, range_end)))?;
            return Ok(true);
        }

        let keys = self.read(|contents| expired_puts(contents, entry, expired))?;
        for keys in keys.chunks(KEYS_PER_ENTRY) {
            if self.add_own_entry(Request::deletions(keys), self.expiry_ticket())?.is_some() {
                return Ok(false);
            }
        }
        if !keys.is_empty() {
            self.make_room_in_group(entry)?;
        }
        Ok(true)
    }

    /// For an exclusive transaction. A lease that finds no room stays expired.
    pub(in crate::member) fn revoke_expired(&mut self, expired: &Expired) -> Result<(), Error> {
        if expired.is_empty() {
            return Ok(());
        }
        for ids in self.read(|contents| expired.ids(contents))?.chunks(KEYS_PER_ENTRY) {
            for &id in ids {
                if self.read(|contents| lease_exists(contents, id))? {
                    self.add_revocation(id, self.expiry_ticket())?;
                }
            }
            self.commit_own_entries()?;
        }
        Ok(())
    }

    /// Commits the group outside a round, where no maintenance frees the memory.
    pub(super) fn commit_own_entries(&mut self) -> Result<(), Error> {
        self.commit_partial_group()?;
        let is_full = self.changed_bytes() >= self.max_exclusive_bytes() as u64;
        if is_full && !self.machine.state().maintainer().is_out_of_space() {
            self.checkpoint_now()?;
        }
        Ok(())
    }

    /// After a refusal, the lease ends when its expiry is next tried.
    pub(super) fn add_revocation(&mut self, id: i64, ticket: Ticket) -> Result<(), Error> {
        self.add_own_entry(Request::end_lease(id), ticket).map(drop)
    }

    /// For an entry that deletes expired keys. The retention learns of its revision.
    pub(super) fn expiry_ticket(&self) -> Ticket {
        let shared = Arc::clone(&self.shared);
        Ticket::with_callback(move |outcome| {
            if let Outcome::Applied(Ok(response)) = outcome {
                shared.add_expired(response.revision);
            }
        })
    }
}

fn expired_puts(
    contents: Contents<'_>,
    entry: &NewEntry,
    expired: &Expired,
) -> Result<Vec<Vec<u8>>, engine::Error> {
    let mut keys = Vec::new();
    for change in entry.changes() {
        if let KeyChange::Put { key, .. } = change
            && let Some(item) = contents.get(key, 0)?
            && expired.contains(contents, item.head.lease)?
        {
            keys.push(key.to_vec());
        }
    }
    Ok(keys)
}
