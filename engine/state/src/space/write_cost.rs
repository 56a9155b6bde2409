//! The one estimate of what a write takes, in memory and on disk, when it is applied as a whole.
//!
//! | function | result | it reads |
//! |---|---|---|
//! | [`WriteCost::of_single_keys`] | a high estimate, for a write without ranges and ended leases | nothing |
//! | [`WriteCost::at_most`] | a high estimate, for any write | one count for each range and lease |
//! | [`WriteCost::count`] | a close estimate, or one above a bound | the keys, until the bound is passed |
//!
//! Each changed key adds a record to the history, and changes a leaf of the index. Keys that are close together share
//! that leaf. A key with a lease also changes a leaf of the index of leases.

use std::ops::Add;

use base::thresholds::crossed;
use bytes::Bytes;
use engine::{Contents, End, Error, KeyRange};

use crate::lease::provisional_ttl;
use crate::thresholds::CHUNK_KEYS;

/// The most that the change of one key copies in an index: a leaf of its own.
pub const LEAF_BYTES: u64 = 4096;

/// About what an index takes for a key beyond its name: its head, and its share of a leaf's free space.
const INDEX_ENTRY_BYTES: u64 = 48;
/// Beyond its name and value, a changed key has its head and its record. In memory it also has a summary of the change.
const KEY_DISK_BYTES: u64 = 100;
const KEY_MEMORY_BYTES: u64 = 256;
/// A name is in the index and in the record. In memory it is also in the event for watchers.
const NAME_DISK_COPIES: u64 = 2;
const NAME_MEMORY_COPIES: u64 = 3;
/// About what the record of a new lease takes in a leaf that is half full.
const LEASE_RECORD_BYTES: u64 = 128;
/// The first pages for the leases, their keys and their deadlines.
const NEW_LEASE_INDEX_BYTES: u64 = 4 * LEAF_BYTES;
/// Records are stored in whole pages, which wastes up to this fraction of a value, but less than a page.
const ROUNDING_DIVISOR: u64 = 4;

/// One operation of a write.
#[derive(Clone, Copy, Debug)]
pub enum KeyChange<'a> {
    /// Sets a key.
    Put {
        /// Its name.
        key: &'a [u8],
        /// Its new value.
        value: &'a [u8],
        /// 0 for none.
        lease: i64,
    },
    /// Deletes a key or a range.
    Delete {
        /// The key, or the start of the range.
        key: &'a [u8],
        /// As in etcd's requests: it is empty for a single key.
        range_end: &'a [u8],
    },
    /// Deletes a lease with its keys.
    EndLease(i64),
}

/// What a write adds to the changes that wait for a checkpoint. The copies of the request itself do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteCost {
    /// The memory until the next checkpoint.
    pub memory_bytes: u64,
    /// The free pages of the database that this checkpoint needs.
    pub disk_bytes: u64,
}

/// The first keys of some ranges, whose deletion stays within a bound.
#[derive(Debug)]
pub struct FirstKeys {
    /// Their number.
    pub count: u64,
    /// The key after them. `None` if they are all keys of the ranges.
    pub next: Option<Bytes>,
}

impl WriteCost {
    /// A bound that limits only the memory.
    pub fn memory_bound(memory_bytes: u64) -> WriteCost {
        WriteCost { memory_bytes, disk_bytes: u64::MAX }
    }

    /// A bound that limits only the disk space.
    pub fn disk_bound(disk_bytes: u64) -> WriteCost {
        WriteCost { memory_bytes: u64::MAX, disk_bytes }
    }

    /// Whether its memory or its disk space is above that of `bound`.
    #[inline]
    pub fn exceeds(self, bound: WriteCost) -> bool {
        self.memory_bytes > bound.memory_bytes || self.disk_bytes > bound.disk_bytes
    }

    /// For puts and deletions of single keys that are all far apart. `bytes` is the size of their names and values.
    #[inline]
    pub fn of_single_keys(keys: u64, bytes: u64) -> WriteCost {
        WriteCost::of_keys(keys, bytes) + WriteCost::of_pages(keys * LEAF_BYTES)
    }

    /// Assumes the longest names that the store can have, and that no two keys share a leaf.
    pub fn at_most<'a>(
        contents: Contents<'_>,
        changes: impl Iterator<Item = KeyChange<'a>>,
    ) -> Result<WriteCost, Error> {
        let mut single_keys = 0;
        let mut single_bytes = 0;
        let mut stored_keys = 0_u64;
        for change in changes {
            match change {
                KeyChange::Put { key, value, .. } => {
                    single_keys += 1;
                    single_bytes += (key.len() + value.len()) as u64;
                }
                KeyChange::Delete { key, range_end: [] } => {
                    single_keys += 1;
                    single_bytes += key.len() as u64;
                }
                KeyChange::Delete { key, range_end } => {
                    stored_keys += contents.count(&key_range(key, range_end), 0)?;
                }
                KeyChange::EndLease(id) => {
                    // Its record and its deadline count as one more key.
                    single_keys += 1;
                    stored_keys += contents.count_lease_keys(id)?;
                }
            }
        }
        let stored_bytes = if stored_keys == 0 { 0 } else { contents.max_key_bytes(stored_keys) };
        Ok(WriteCost::of_single_keys(single_keys + stored_keys, single_bytes + stored_bytes))
    }

    /// Counts until the cost exceeds `bound`, so such a result is only a part of the cost. Its own time and memory are
    /// limited by the bound and the size of the request.
    pub fn count<'a>(
        contents: Contents<'_>,
        changes: impl Iterator<Item = KeyChange<'a>>,
        bound: WriteCost,
    ) -> Result<WriteCost, Error> {
        let mut counter = Counter::new(contents, bound)?;
        let mut single_keys = Vec::new();
        let mut ranges = Vec::new();
        for change in changes {
            match change {
                KeyChange::Put { key, value, lease } => {
                    counter.add_put(key, value, lease);
                    single_keys.push(key);
                }
                KeyChange::Delete { key, range_end: [] } => {
                    counter.add_single_key(key);
                    single_keys.push(key);
                }
                KeyChange::Delete { key, range_end } => ranges.push(key_range(key, range_end)),
                KeyChange::EndLease(id) => counter.add_lease(id)?,
            }
            if counter.is_past_bound() {
                return Ok(counter.cost());
            }
        }

        merge_ranges(&mut ranges);
        counter.add_ranges(&ranges)?;
        // A range shares its first leaf with the keys before it.
        single_keys.extend(ranges.iter().map(|range| &range.start[..]));
        single_keys.sort_unstable();
        counter.add_leaves(&single_keys)?;
        Ok(counter.cost())
    }

    /// The first keys of sorted ranges that can be deleted within `bound`. It stops at `max_keys`.
    pub fn first_keys_within(
        contents: Contents<'_>,
        ranges: &[KeyRange],
        bound: WriteCost,
        max_keys: u64,
    ) -> Result<FirstKeys, Error> {
        Counter { max_range_keys: max_keys, ..Counter::new(contents, bound)? }.add_ranges(ranges)
    }

    /// The keys without the parts of their leaves that other keys fill.
    #[inline]
    pub(super) fn of_keys(keys: u64, name_bytes: u64) -> WriteCost {
        WriteCost {
            memory_bytes: keys * KEY_MEMORY_BYTES + NAME_MEMORY_COPIES * name_bytes,
            disk_bytes: keys * KEY_DISK_BYTES + NAME_DISK_COPIES * name_bytes,
        }
    }

    #[inline]
    fn of_pages(bytes: u64) -> WriteCost {
        WriteCost { memory_bytes: bytes, disk_bytes: bytes }
    }
}

impl Add for WriteCost {
    type Output = WriteCost;

    #[inline]
    fn add(self, other: WriteCost) -> WriteCost {
        WriteCost {
            memory_bytes: self.memory_bytes + other.memory_bytes,
            disk_bytes: self.disk_bytes + other.disk_bytes,
        }
    }
}

/// About the size of the leaves that have the keys from `from` on, up to and without `to`.
pub fn index_bytes_between(contents: Contents<'_>, from: &[u8], to: &[u8]) -> Result<u64, Error> {
    let end = End::Before(Bytes::copy_from_slice(to));
    let range = KeyRange { start: Bytes::copy_from_slice(from), end };
    let keys = contents.count(&range, 0)?;
    if keys == 0 {
        return Ok(0);
    }
    // The first name stands for all of them.
    let mut found = contents.range(&range, 0).heads_only();
    let name_bytes = found.try_next()?.map_or(0, |item| item.key.len() as u64);
    Ok(keys.saturating_mul(index_entry_bytes(name_bytes)))
}

/// A very long name is shortened in the index, so that a leaf holds at least two.
fn index_entry_bytes(name_bytes: u64) -> u64 {
    (name_bytes + INDEX_ENTRY_BYTES).min(LEAF_BYTES / 2)
}

/// Converts the fields of [`KeyChange::Delete`].
pub fn key_range(key: &[u8], range_end: &[u8]) -> KeyRange {
    KeyRange::from_etcd(Bytes::copy_from_slice(key), Bytes::copy_from_slice(range_end))
}

/// Sorts the ranges, and merges those that overlap. None of them may be a single key.
pub fn merge_ranges(ranges: &mut Vec<KeyRange>) {
    ranges.retain(|range| !range.is_empty());
    ranges.sort_unstable_by(|one, other| one.start.cmp(&other.start));
    ranges.dedup_by(|next, merged| {
        let overlaps = merged.contains(&next.start);
        let ends_later = matches!(&merged.end, End::Before(end) if next.contains(end));
        if overlaps && ends_later {
            merged.end = next.end.clone();
        }
        overlaps
    });
}

/// The cost so far.
struct Counter<'v> {
    contents: Contents<'v>,
    bound: WriteCost,
    max_range_keys: u64,
    /// Without the leaves in the index of leases.
    sum: WriteCost,
    /// The size of that index, in keys.
    leased_keys: u64,
    /// The changed keys that may have a lease, and the size of their entries in that index.
    changed_leased_keys: u64,
    changed_lease_bytes: u64,
    has_new_lease_index: bool,
    /// The last key whose leaf is counted.
    previous_key: Option<Vec<u8>>,
}

impl<'v> Counter<'v> {
    fn new(contents: Contents<'v>, bound: WriteCost) -> Result<Counter<'v>, Error> {
        Ok(Counter {
            contents,
            bound,
            max_range_keys: u64::MAX,
            sum: WriteCost::default(),
            leased_keys: contents.count_leased_keys()?,
            changed_leased_keys: 0,
            changed_lease_bytes: 0,
            has_new_lease_index: false,
            previous_key: None,
        })
    }

    fn cost(&self) -> WriteCost {
        let Some(entry_bytes) = self.changed_lease_bytes.checked_div(self.changed_leased_keys) else {
            return self.sum;
        };
        // Each key may change another leaf in the index of leases, until they have changed all of it.
        let lease_bytes = (self.changed_leased_keys * LEAF_BYTES).min(self.leased_keys * entry_bytes);
        self.sum + WriteCost::of_pages(lease_bytes)
    }

    fn is_past_bound(&self) -> bool {
        self.cost().exceeds(self.bound)
    }

    fn add_pages(&mut self, bytes: u64) {
        self.sum = self.sum + WriteCost::of_pages(bytes);
    }

    fn add_key(&mut self, key: &[u8]) {
        self.sum = self.sum + WriteCost::of_keys(1, key.len() as u64);
    }

    /// A key of the base gets a new head, in a leaf that may be only half full.
    fn add_deleted_key(&mut self, key: &[u8]) {
        self.add_key(key);
        self.add_pages(index_entry_bytes(key.len() as u64));
    }

    fn add_leased_key(&mut self, key: &[u8]) {
        self.changed_leased_keys += 1;
        self.changed_lease_bytes += index_entry_bytes(key.len() as u64);
    }

    /// A lookup of its lease would take too long, so it may have one if any key has.
    fn add_single_key(&mut self, key: &[u8]) {
        self.add_key(key);
        if self.leased_keys > 0 {
            self.add_leased_key(key);
        }
    }

    fn add_put(&mut self, key: &[u8], value: &[u8], lease: i64) {
        self.add_single_key(key);
        let value_bytes = value.len() as u64;
        self.add_pages(value_bytes + (value_bytes / ROUNDING_DIVISOR).min(LEAF_BYTES));

        // A leaf that is split for a new key is only half full.
        let entry_bytes = index_entry_bytes(key.len() as u64);
        self.add_pages(entry_bytes);
        if lease != 0 {
            let is_first = self.leased_keys == 0 && !std::mem::replace(&mut self.has_new_lease_index, true);
            self.add_pages(2 * entry_bytes + if is_first { NEW_LEASE_INDEX_BYTES } else { 0 });
        }
        if provisional_ttl(lease).is_some() {
            self.add_pages(LEASE_RECORD_BYTES);
        }
    }

    fn add_ranges(&mut self, ranges: &[KeyRange]) -> Result<FirstKeys, Error> {
        let mut count = 0;
        for range in ranges {
            let mut found = self.contents.range(range, 0).heads_only();
            while let Some(item) = found.try_next()? {
                self.add_deleted_key(item.key);
                if item.head.lease != 0 {
                    self.add_leased_key(item.key);
                }
                if self.is_past_bound() || count == self.max_range_keys {
                    return Ok(FirstKeys { count, next: Some(Bytes::copy_from_slice(item.key)) });
                }
                count += 1;
            }
        }
        Ok(FirstKeys { count, next: None })
    }

    fn add_lease(&mut self, id: i64) -> Result<(), Error> {
        // Its record and its deadline change a leaf each.
        self.add_pages(2 * LEAF_BYTES);
        let contents = self.contents;
        let mut chunk = Vec::new();
        let mut result = Ok(());
        contents.visit_lease_keys(id, |key| {
            self.add_deleted_key(key);
            // The keys of one lease are neighbors in the index of leases.
            self.add_pages(index_entry_bytes(key.len() as u64));
            chunk.push(key.to_vec());
            if chunk.len() == CHUNK_KEYS.get() {
                crossed!(CHUNK_KEYS);
                result = self.add_leaves_of_copies(&mut chunk);
            }
            result.is_ok() && !self.is_past_bound()
        })?;
        result?;
        self.add_leaves_of_copies(&mut chunk)
    }

    /// Leaves `keys` empty.
    fn add_leaves_of_copies(&mut self, keys: &mut Vec<Vec<u8>>) -> Result<(), Error> {
        let mut sorted: Vec<_> = keys.iter().map(Vec::as_slice).collect();
        sorted.sort_unstable();
        self.add_leaves(&sorted)?;
        keys.clear();
        Ok(())
    }

    /// Each key needs the part of a leaf that lies between it and the previous key.
    fn add_leaves(&mut self, sorted_keys: &[&[u8]]) -> Result<(), Error> {
        for chunk in sorted_keys.chunks(CHUNK_KEYS.get()) {
            if self.is_past_bound() {
                break;
            }
            let last = chunk[chunk.len() - 1];
            let together = self.index_bytes_before(last)?;
            if together <= chunk.len() as u64 * LEAF_BYTES / 2 {
                self.add_pages(together);
                self.previous_key = Some(last.to_vec());
                continue;
            }
            crossed!(CHUNK_KEYS);
            for key in chunk {
                let bytes = self.index_bytes_before(key)?.min(LEAF_BYTES);
                self.add_pages(bytes);
                self.previous_key = Some(key.to_vec());
            }
        }
        Ok(())
    }

    /// The size of the index between the previous key and this one. Without such a key it is unlimited.
    fn index_bytes_before(&self, key: &[u8]) -> Result<u64, Error> {
        match &self.previous_key {
            Some(previous) if &previous[..] <= key => index_bytes_between(self.contents, previous, key),
            _ => Ok(u64::MAX),
        }
    }
}

#[cfg(test)]
mod tests;
