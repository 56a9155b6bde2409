//! The room that scattered deletions need in the database.
//!
//! Each one may change another leaf, so a few KiB of keys can take MiB of the reserve, until a checkpoint frees the old
//! leaves. On a full disk that checkpoint must fit, or no space is ever freed again. `kv::Deletions` checks the
//! further keys of ranges.

use bytes::Bytes;
use engine::{Contents, KeyRange, Store};

use super::Error;
use crate::kv::{Deletions as _, Operation, Proposal, Txn};

const LEAF_BYTES: u64 = 4096;
/// A key takes about this much beside its name, in a leaf and in the record of its deletion.
const KEY_BYTES: u64 = 32;
/// The least that a deletion takes in an entry.
const MIN_ENCODED_BYTES: u64 = 8;
/// For branches, splits, and leaves that are not full.
const ROOM_FACTOR: u64 = 2;
/// So many keys can always be deleted after a compaction.
const MIN_KEYS: usize = 16;
/// Each record of a compaction may change another leaf too.
const SLICE_RECORDS: usize = 8;

/// The checkpoints that one deletion waits for. All other writes wait meanwhile.
pub(super) const MAX_CHECKPOINTS: usize = 256;

/// An upper bound of [`FirstKeys::room`] for entries of this size.
pub(super) fn max_room(entry_bytes: u64) -> u64 {
    ROOM_FACTOR * LEAF_BYTES * entry_bytes.div_ceil(MIN_ENCODED_BYTES)
}

/// The single keys that an entry may delete and the starts of its ranges, in order.
pub(super) struct FirstKeys(Vec<Bytes>);

impl FirstKeys {
    pub(super) fn of(entry: Bytes) -> FirstKeys {
        let first = |delete: &api::etcdserverpb::DeleteRangeRequest| delete.key.clone();
        let keys = Proposal::decode(entry).ok().and_then(|Proposal { operation, body }| match operation {
            Operation::DeleteRange => Some(vec![first(&prost::Message::decode(body).ok()?)]),
            Operation::Txn => Some(Txn::decode_committed(body).ok()?.deletions().map(first).collect()),
            _ => None,
        });
        let mut keys = keys.unwrap_or_default();
        keys.sort_unstable();
        FirstKeys(keys)
    }

    /// The bytes of the file that their deletion needs. Keys that are close together share a leaf.
    pub(super) fn room(&self, contents: Contents<'_>) -> Result<u64, engine::Error> {
        let (mut bytes, mut previous) = (0, None::<&Bytes>);
        for key in &self.0 {
            let key_bytes = key.len() as u64 + KEY_BYTES;
            let distance = match previous.replace(key) {
                Some(previous) => contents.count(&KeyRange::from_etcd(previous.clone(), key.clone()), 0)?,
                None => u64::MAX,
            };
            bytes += key_bytes + distance.max(1).saturating_mul(key_bytes).min(LEAF_BYTES);
        }
        Ok(ROOM_FACTOR * bytes)
    }

    /// The error for a deletion that has no room even after a checkpoint. `None` if the caller could do nothing about it.
    pub(super) fn rejection(&self, store: &Store) -> Option<Error> {
        let keys = self.0.len();
        // If the checkpoint has failed, only deleting and compacting can make it smaller. So a few keys may still go.
        if keys > MIN_KEYS {
            Some(Error::Rejected(format!(
                "the disk is too full to delete {keys} keys at once; compact, and delete fewer at a time"
            )))
        } else if store.is_checkpointed() && store.compact_revision() < store.revision() {
            Some(Error::Rejected("the disk is too full for more deletions; compact, and repeat".into()))
        } else {
            None
        }
    }
}

/// Whether older views keep most of what checkpoints have freed. More compaction would only use up the rest.
pub(super) fn is_room_pinned(store: &Store) -> bool {
    store.held_bytes() > 4 * store.checkpoint_backlog().room_bytes
}

/// Continues a compaction until its changes fill half of the free pages. Returns false if there is none, or if the last
/// checkpoint has failed.
pub(super) fn continue_compaction(store: &mut Store) -> Result<bool, engine::Error> {
    if !store.compaction_pending() || !store.is_checkpointed() {
        return Ok(false);
    }
    loop {
        if let Some(ahead) = store.compaction_read_ahead() {
            let ahead = ahead.read(&store.reader().view(), engine::READ_AHEAD_BYTES)?;
            store.finish_read_ahead(ahead);
        }
        let is_done = store.compact_slice(SLICE_RECORDS)?.done;
        store.publish();
        let backlog = store.checkpoint_backlog();
        if is_done || backlog.dirty_bytes as u64 >= backlog.room_bytes / 2 {
            return Ok(true);
        }
    }
}
