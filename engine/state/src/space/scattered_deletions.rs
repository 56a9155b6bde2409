//! Decides whether the deletions of a write fit into the database, and frees pages for them.
//!
//! Each key may change another leaf, so a few KiB of keys can take MiB of the reserve, until a checkpoint frees the old
//! leaves. `range_deletions` checks the further keys of ranges.

use api::etcdserverpb::DeleteRangeRequest;
use bytes::Bytes;
use engine::{Contents, KeyRange, Store};
use prost::Message as _;

use super::Deletions as _;
use crate::kv::{Operation, Proposal, Txn};

const LEAF_BYTES: u64 = 4096;
/// A key takes about this much beside its name, in a leaf and in the record of its deletion.
const KEY_BYTES: u64 = 32;
/// The least that a deletion takes in an entry.
const MIN_ENCODED_BYTES: u64 = 8;
/// For branches, splits, and leaves that are not full.
const ROOM_FACTOR: u64 = 2;
/// This many keys can always be deleted after a compaction.
const MIN_KEYS: usize = 16;
/// The records of one slice of a compaction. They are few, because each may change another leaf too.
const SLICE_RECORDS: usize = 8;

/// The checkpoints that one deletion waits for. All other writes wait meanwhile.
const MAX_CHECKPOINTS: usize = 256;
/// Older views count as keeping the room if they pin more than this multiple of it.
const PINNED_FACTOR: u64 = 4;

/// What to do with a write that deletes keys.
pub(crate) enum Decision {
    Accept,
    /// Write a checkpoint, and ask again.
    Checkpoint,
    /// With advice for the caller.
    Reject(String),
    /// Old views keep the freed pages, or too many checkpoints were needed.
    NoSpace,
}

/// The deletions of one entry, while it waits for room.
pub(crate) struct ScatteredDeletions {
    /// The single keys that the entry may delete and the starts of its ranges, in order.
    keys: Vec<Bytes>,
    checkpoints: usize,
}

impl ScatteredDeletions {
    /// Whether entries of this total size fit, whatever they delete. It saves decoding them.
    pub(crate) fn always_fit(store: &Store, entry_bytes: u64) -> bool {
        let max_deletions = entry_bytes.div_ceil(MIN_ENCODED_BYTES);
        // Many deletions share leaves: at most they change every page, and add their records.
        let store_bytes = store.sizes().in_use_bytes + store.checkpoint_backlog().dirty_bytes as u64;
        let added_bytes = entry_bytes + KEY_BYTES * max_deletions;
        let changed_bytes = (LEAF_BYTES * max_deletions).min(store_bytes + ROOM_FACTOR * added_bytes);
        store.has_room_to_delete(ROOM_FACTOR * changed_bytes)
    }

    pub(crate) fn of(entry: Bytes) -> ScatteredDeletions {
        let mut keys = first_keys(entry).unwrap_or_default();
        keys.sort_unstable();
        ScatteredDeletions { keys, checkpoints: 0 }
    }

    /// All earlier entries must be applied and published. If a checkpoint was not enough, this continues a compaction, so
    /// that the next one frees more.
    pub(crate) fn decide(&mut self, store: &mut Store) -> Result<Decision, engine::Error> {
        let needed_bytes = self.needed_bytes(store.contents())?;
        if store.make_room_to_delete(needed_bytes)? {
            return Ok(Decision::Accept);
        }
        if self.checkpoints > 0 {
            if is_room_pinned(store) {
                return Ok(Decision::NoSpace);
            }
            if !continue_compaction(store)? {
                return Ok(self.decide_without_room(store));
            }
        }
        self.checkpoints += 1;
        Ok(if self.checkpoints > MAX_CHECKPOINTS { Decision::NoSpace } else { Decision::Checkpoint })
    }

    /// The bytes of the file that their deletion needs. Keys that are close together share a leaf.
    fn needed_bytes(&self, contents: Contents<'_>) -> Result<u64, engine::Error> {
        let mut bytes = 0;
        let mut previous = None::<&Bytes>;
        for key in &self.keys {
            let key_bytes = key.len() as u64 + KEY_BYTES;
            let keys_since_previous = match previous {
                Some(previous) => contents.count(&KeyRange::from_etcd(previous.clone(), key.clone()), 0)?,
                None => u64::MAX,
            };
            // A key needs its record, and the part of a leaf that lies between it and the previous key.
            let leaf_bytes = keys_since_previous.max(1).saturating_mul(key_bytes).min(LEAF_BYTES);
            bytes += key_bytes + leaf_bytes;
            previous = Some(key);
        }
        Ok(ROOM_FACTOR * bytes)
    }

    /// Rejects the write only if its caller can do something about the lack of room.
    fn decide_without_room(&self, store: &Store) -> Decision {
        let keys = self.keys.len();
        if keys > MIN_KEYS {
            Decision::Reject(format!(
                "the disk is too full to delete {keys} keys at once; compact, and delete fewer at a time"
            ))
        } else if store.is_checkpointed() && store.compact_revision() < store.revision() {
            Decision::Reject("the disk is too full for more deletions; compact, and repeat".into())
        } else {
            // If the checkpoint has failed, only deleting and compacting can make it smaller. So a few keys may still
            // go.
            Decision::Accept
        }
    }
}

/// The first key of each deletion of an entry. `None` if it is another request, or cannot be decoded.
fn first_keys(entry: Bytes) -> Option<Vec<Bytes>> {
    let Proposal { operation, body } = Proposal::decode(entry).ok()?;
    match operation {
        Operation::DeleteRange => {
            let delete = DeleteRangeRequest::decode(body).ok()?;
            Some(vec![delete.key])
        }
        Operation::Txn => {
            let txn = Txn::decode_committed(body).ok()?;
            Some(txn.deletions().map(|delete| delete.key.clone()).collect())
        }
        _ => None,
    }
}

/// Whether older views keep most of what checkpoints have freed. More compaction would only use up the rest.
fn is_room_pinned(store: &Store) -> bool {
    store.held_bytes() > PINNED_FACTOR * store.checkpoint_backlog().room_bytes
}

/// Continues a compaction until its changes fill half of the free pages. Returns false if there is none, or if the last
/// checkpoint has failed.
fn continue_compaction(store: &mut Store) -> Result<bool, engine::Error> {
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
