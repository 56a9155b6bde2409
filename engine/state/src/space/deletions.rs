//! Decides whether a deletion fits into a nearly full disk.
//!
//! A deletion first adds data: a record and a changed head for each key. Only a later compaction and its checkpoint free
//! pages, so a deletion that exceeds the free pages would prevent that checkpoint.
//!
//! A server checks against this member's disk before it proposes the request, and rejects it ([`Deletions`]). The library
//! frees pages for it ([`WaitingDeletion`]).

use std::borrow::Borrow;

use api::Rejection;
use api::etcdserverpb::DeleteRangeRequest;
use engine::{KeyRange, Room, Store, View};

use super::write_cost::{KeyChange, LEAF_BYTES, WriteCost, key_range, merge_ranges};
use crate::kv::{Failure, Op, Txn};

/// The checkpoints that a deletion of several keys waits for. All other writes wait meanwhile.
const MAX_CHECKPOINTS: usize = 256;
/// Older views count as keeping the room if they pin more than this multiple of it.
const PINNED_FACTOR: u64 = 4;

/// What to do with a write that deletes keys.
pub enum Decision {
    Accept,
    /// Complete the background write, and ask again.
    FinishWrite,
    /// Write a checkpoint, and ask again.
    Checkpoint,
    /// The reason begins with [`DISK_TOO_FULL`], and has advice for the caller.
    Reject(String),
    /// Old views keep the freed pages.
    NoSpace,
}

/// A write without puts, while it waits for room.
pub struct WaitingDeletion {
    cost: WriteCost,
    /// No checkpoint helps a write that exceeds it.
    bound: WriteCost,
    keys: u64,
    /// The consecutive pages for the records of its long keys.
    run_bytes: u64,
    /// Sorted.
    ranges: Vec<KeyRange>,
    ends_lease: bool,
    has_waited: bool,
    checkpoints: usize,
}

impl WaitingDeletion {
    /// The deletion room that deletions of this cost require.
    #[inline]
    pub fn needed_room(disk_bytes: u64) -> u64 {
        ROOM_DIVISOR * disk_bytes
    }

    /// `cost` is counted up to `bound`.
    pub fn new<'a>(
        store: &Store,
        changes: impl Iterator<Item = KeyChange<'a>>,
        cost: WriteCost,
        bound: WriteCost,
    ) -> Result<WaitingDeletion, engine::Error> {
        let contents = store.contents();
        let mut keys = 0;
        let mut run_bytes = 0;
        let mut add_run = |key: &[u8]| run_bytes += Store::deletion_span_bytes(key.len() as u64);
        let mut ranges = Vec::new();
        let mut leases = Vec::new();
        for change in changes {
            match change {
                KeyChange::Put { key, .. } | KeyChange::Delete { key, range_end: [] } => {
                    keys += 1;
                    add_run(key);
                }
                KeyChange::Delete { key, range_end } => ranges.push(key_range(key, range_end)),
                KeyChange::EndLease(id) => {
                    keys += contents.count_lease_keys(id)?;
                    leases.push(id);
                }
            }
        }
        merge_ranges(&mut ranges);
        for range in &ranges {
            keys += contents.count(range, 0)?;
        }

        // A write beyond the bound is rejected anyway, and may have any number of keys.
        if store.reserves_for_long_keys() && (keys == 1 || !cost.exceeds(bound)) {
            for range in &ranges {
                let mut found = contents.range(range, 0).heads_only();
                while let Some(item) = found.try_next()? {
                    add_run(item.key);
                }
            }
            for id in &leases {
                contents.visit_lease_keys(*id, |key| {
                    add_run(key);
                    true
                })?;
            }
        }
        let ends_lease = !leases.is_empty();
        Ok(WaitingDeletion {
            cost,
            bound,
            keys,
            run_bytes,
            ranges,
            ends_lease,
            has_waited: false,
            checkpoints: 0,
        })
    }

    /// All earlier entries must be applied and published. If a checkpoint was not enough, this continues a compaction, so
    /// that the next one frees more.
    pub fn decide(&mut self, store: &mut Store) -> Result<Decision, engine::Error> {
        if self.cost.exceeds(self.bound) && !self.is_smallest() {
            return self.reject(store);
        }
        let room = match self.keys {
            0 if !self.ends_lease => Room::Found,
            0 | 1 => store.make_room_to_delete_key(self.run_bytes)?,
            _ => store
                .make_room_to_delete(WaitingDeletion::needed_room(self.cost.disk_bytes), self.run_bytes)?,
        };
        match room {
            Room::Found => return Ok(Decision::Accept),
            Room::Unknown if !std::mem::replace(&mut self.has_waited, true) => {
                return Ok(Decision::FinishWrite);
            }
            Room::Unknown | Room::Lacking => store.reduce_reserve()?,
        }
        if self.checkpoints > 0 {
            if is_room_pinned(store) {
                return Ok(Decision::NoSpace);
            }
            // The store is not checkpointed if the last checkpoint has failed.
            if !store.is_checkpointed() || !store.sweep_for_room()? {
                return self.decide_without_room(store);
            }
        }
        self.checkpoints += 1;
        if self.checkpoints > MAX_CHECKPOINTS && !self.is_smallest() {
            return self.reject(store);
        }
        Ok(Decision::Checkpoint)
    }

    /// Whether it would not help to delete fewer keys.
    fn is_smallest(&self) -> bool {
        self.keys <= 1
    }

    /// Rejects the write only if its caller can do something about the lack of room.
    fn decide_without_room(&self, store: &Store) -> Result<Decision, engine::Error> {
        let can_compact = store.compact_revision() < store.revision();
        if self.is_smallest() {
            // If the checkpoint has failed, only deleting and compacting can make it smaller.
            if store.is_checkpointed() && can_compact {
                return Ok(Decision::Reject(format!(
                    "{DISK_TOO_FULL} for more deletions; compact, and repeat"
                )));
            }
            return Ok(Decision::Accept);
        }

        // A larger deletion then follows a compaction, which bounds the memory. It must fit by itself, because the next
        // compaction keeps the deletions of its own revision.
        let fits_by_itself =
            WaitingDeletion::needed_room(self.cost.disk_bytes) <= store.checkpoint_backlog().room_bytes;
        if !store.is_checkpointed() && !can_compact && fits_by_itself {
            return Ok(Decision::Accept);
        }
        self.reject(store)
    }

    fn reject(&self, store: &Store) -> Result<Decision, engine::Error> {
        let keys = self.keys;
        if self.ends_lease {
            return Ok(Decision::Reject(format!(
                "{DISK_TOO_FULL} to end a lease with {keys} keys at once; delete some of them, compact, and repeat"
            )));
        }

        // The deletion of the first keys also changes the leaf before them.
        let room_bytes = store.room_to_delete().saturating_add(store.available_bytes().unwrap_or(0));
        let bound = WriteCost {
            memory_bytes: self.bound.memory_bytes.saturating_sub(LEAF_BYTES),
            disk_bytes: (room_bytes / ROOM_DIVISOR).saturating_sub(LEAF_BYTES),
        };
        let first = WriteCost::first_keys_within(store.contents(), &self.ranges, bound, u64::MAX)?;
        Ok(Decision::Reject(match first.next {
            Some(_) => too_many_keys(keys, first.count.max(1)),
            None => {
                format!("{DISK_TOO_FULL} to delete {keys} keys at once; compact, and delete fewer at a time")
            }
        }))
    }
}

/// Whether older views keep most of what checkpoints have freed. More compaction would only use up the rest.
fn is_room_pinned(store: &Store) -> bool {
    store.held_bytes() > PINNED_FACTOR * store.checkpoint_backlog().room_bytes
}

/// A deletion may take this fraction of the room. The rest is for the compaction and for the next deletion.
const ROOM_DIVISOR: u64 = 2;
/// A server can always delete this many keys at once.
const MIN_KEYS: u64 = 16;
/// Bounds the time for a transaction with many nested ones.
const MAX_RANGES: usize = 1024;

/// The reason of every rejection of a deletion for lack of room begins with this. No other reason does.
pub const DISK_TOO_FULL: &str = "the disk is too full";

/// A request that may delete keys.
pub trait Deletions {
    /// The deletions of all branches.
    fn deletions(&self) -> impl Iterator<Item = &DeleteRangeRequest>;

    /// Fails if the disk is too full for the ranges that the request may delete. `view` is called only if there are
    /// any.
    fn check_room<V: Borrow<View>>(&self, view: impl FnOnce() -> V) -> Result<(), Failure> {
        let ranges = self.deletions().filter(|delete| !delete.range_end.is_empty()).take(MAX_RANGES);
        let mut ranges: Vec<_> =
            ranges.map(|delete| KeyRange::from_etcd(delete.key.clone(), delete.range_end.clone())).collect();
        merge_ranges(&mut ranges);
        if ranges.is_empty() {
            return Ok(());
        }
        check(view().borrow(), &ranges)
    }
}

impl Deletions for DeleteRangeRequest {
    fn deletions(&self) -> impl Iterator<Item = &DeleteRangeRequest> {
        std::iter::once(self)
    }
}

impl Deletions for Txn {
    fn deletions(&self) -> impl Iterator<Item = &DeleteRangeRequest> {
        self.operations().filter_map(|op| if let Op::DeleteRange(delete) = op { Some(delete) } else { None })
    }
}

/// Fails if the keys of the ranges do not fit into the room.
fn check(view: &View, ranges: &[KeyRange]) -> Result<(), Failure> {
    let keys = ranges.iter().map(|range| view.count(range, 0)).sum::<Result<u64, _>>()?;
    if keys <= MIN_KEYS {
        return Ok(());
    }

    // The names need no reading if even the longest possible ones fit.
    let max_needed = ROOM_DIVISOR * WriteCost::of_keys(keys, view.max_key_bytes(keys)).disk_bytes;
    let Some(room) = view.room_below(max_needed) else { return Ok(()) };

    let bound = WriteCost::disk_bound(room / ROOM_DIVISOR);
    let first = WriteCost::first_keys_within(view.contents(), ranges, bound, u64::MAX)?;
    if first.next.is_none() {
        return Ok(());
    }
    Err(Rejection::TooManyDeletions { keys, fitting: first.count.max(MIN_KEYS) }.into())
}

/// The reason of a rejection.
fn too_many_keys(keys: u64, fitting: u64) -> String {
    format!(
        "{DISK_TOO_FULL} to delete {keys} keys at once; delete at most the first {fitting} of them, compact, and repeat"
    )
}
