//! Looking up one key in the base.
//!
//! # Prepared lookups
//!
//! Another thread can make the writer's lookups ([`BaseHeads`]). They are a third of the work of a random put.
//!
//! If a key has no head in a view, the base has its state. Every later change gives it a head, and that stays until the
//! sweep may pass the view's revision. Until then the state is still the newest if the writer finds no head either.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use base::thresholds::crossed;
use bytes::Bytes;

use super::BaseState;
use super::entry::Entry;
use super::run::KeyHash;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mvcc::inconsistencies::malformed_record;
use crate::mvcc::layout::record::{self, KeyValue};
use crate::mvcc::read::key_state::{KeyState, Stored};
use crate::mvcc::{Contents, Head, Revision, StoredRecord, View, Working};
use crate::schema;
use crate::thresholds::MAX_PREPARED_HEADS;

/// One in this many reads reports its cost, so that the readers seldom write to the same counter.
const SAMPLED_READS: u64 = 32;
/// Asking a filter, or reading a cached page, costs about as much as folding this many bytes.
const CACHED_READ_BYTES: u64 = 128;

/// What the numbers of a blind put must be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Numbers {
    Exact,
    /// The create revision and the version may be wrong, which can save a read.
    Unused,
}

impl<'v> Contents<'v> {
    /// The newest entry of a key, which may be a tombstone.
    pub(in crate::mvcc) fn base_entry(
        &self,
        key: &[u8],
        numbers: Numbers,
    ) -> Result<Option<Entry<'v>>, Error> {
        if self.base().data_bytes == 0 {
            return Ok(None);
        }
        let partition = self.partition_of(key)?;
        let hash = if partition.has_deltas() { KeyHash::of(key) } else { KeyHash(0) };
        let mut found: Option<Entry<'v>> = None;
        for info in partition.runs().rev() {
            let Some(entry) = self.entry_in_run(info.id, key, hash)? else { continue };
            let entry = found.map_or(Ok(entry), |newer| newer.over(&entry))?;
            found = Some(entry);
            if !entry.is_blind() || numbers == Numbers::Unused {
                break;
            }
        }
        if partition.has_deltas() && self.is_trusting() && hash.0.is_multiple_of(SAMPLED_READS) {
            // Beyond the memory, a fold would take the device from the gets and save them no read. They only say that
            // the store is not idle.
            let filter_bytes = if self.exceeds_memory() { 1 } else { CACHED_READ_BYTES };
            self.note_scattered_read((partition.runs().len() as u64 - 1) * filter_bytes * SAMPLED_READS);
        }
        Ok(found)
    }

    /// What the base counts in [`Store::data_bytes`](crate::Store::data_bytes) for the live entry of a record's key,
    /// with the record that it keeps.
    pub(in crate::mvcc) fn entry_bytes_of(&self, record: &record::Record<'_>) -> Result<u64, Error> {
        let key = record.key().ok_or_else(|| malformed_record(record.revision))?;
        match self.base_entry(key, Numbers::Unused)?.filter(|entry| !entry.is_tombstone()) {
            Some(entry) => {
                Ok(entry.as_record().plain_len()? as u64 + u64::from(entry.kept_bytes().unwrap_or(0)))
            }
            None => Ok(0),
        }
    }

    /// The state of a key for which the young layer has no record.
    #[inline]
    pub(in crate::mvcc) fn base_state(
        &self,
        key: &[u8],
        numbers: Numbers,
    ) -> Result<Option<KeyState<'v>>, Error> {
        self.base_entry(key, numbers)?.map_or(Ok(None), |entry| entry.state())
    }

    /// Corrects the numbers of a blind put of the young layer. Also returns whether the base has the key.
    pub(in crate::mvcc) fn resolve_blind(
        &self,
        key: &[u8],
        blind: KeyState<'v>,
    ) -> Result<(KeyState<'v>, bool), Error> {
        let older = self.base_entry(key, Numbers::Exact)?;
        Ok((self.blind_over(key, blind, older)?, older.is_some_and(|older| !older.is_tombstone())))
    }

    /// The same, with the key's entry in the base.
    pub(in crate::mvcc) fn blind_over(
        &self,
        key: &[u8],
        blind: KeyState<'v>,
        older: Option<Entry<'_>>,
    ) -> Result<KeyState<'v>, Error> {
        let Some(older) = older.filter(|older| !older.is_tombstone()) else { return Ok(blind) };
        let stored = match blind.stored {
            Stored::At(location) => Stored::Renumbered(self.event(key, &blind.head, location)?.bytes),
            Stored::Event(event) | Stored::Compressed(event) => Stored::Renumbered(event),
            other @ (Stored::Renumbered(_) | Stored::Kept) => other,
        };
        Ok(KeyState { head: older.continued_by(blind.head)?, stored, is_first: false })
    }

    /// Like [`Contents::read_record`], with the create revision and the version of `head`.
    pub(in crate::mvcc) fn read_renumbered<'b>(
        &self,
        record: StoredRecord<'b>,
        head: &Head,
        buffer: &'b mut Vec<u8>,
    ) -> Result<&'b [u8], Error> {
        if has_numbers_of(record, head) {
            return self.read_record(record, buffer);
        }
        let copy = record::renumbered(self.read_record(record, buffer)?, head);
        *buffer = copy.ok_or_else(|| malformed_record(record.revision))?;
        Ok(buffer)
    }

    /// The event with the create revision and the version of `head`. If it had others, the view keeps a plain copy.
    pub(in crate::mvcc) fn retain_renumbered(
        &self,
        record: StoredRecord<'v>,
        head: &Head,
    ) -> Result<&'v [u8], Error> {
        if has_numbers_of(record, head) {
            return Ok(record.event);
        }
        let mut buffer = Vec::new();
        let event = self.read_renumbered(record, head, &mut buffer)?;
        // The revision itself is the key of the decompressed record, which has the stored numbers.
        let key = Revision::new(record.revision.main, !record.revision.sub);
        self.retained().get_or_insert(key, event.len(), |copy| {
            copy.copy_from_slice(event);
            Ok(())
        })
    }

    /// Notes that a read has paid for `pages` pages of deltas.
    pub(super) fn note_delta_pages(&self, key: &[u8], pages: usize) {
        if KeyHash::of(key).0.is_multiple_of(SAMPLED_READS) {
            let page_bytes = if self.is_cold() { PAGE_BYTES as u64 } else { CACHED_READ_BYTES };
            self.note_scattered_read(pages as u64 * page_bytes * SAMPLED_READS);
        }
    }

    /// Notes a cost that a fold would have saved.
    pub(super) fn note_scattered_read(&self, bytes: u64) {
        self.bucket(schema::RUNS).pager.scattered_read_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl Working {
    /// Whether a key without a head may be put blindly. Its lease would have to lose it, so it must not have one.
    #[inline]
    pub(in crate::mvcc) fn allows_blind_put(&self, key: &[u8]) -> Result<bool, Error> {
        let leased_keys =
            [schema::LEASE_KEYS, schema::LONG_LEASE_KEYS].map(|index| self.tree.bucket(index).root.count);
        Ok(leased_keys == [0, 0] || self.contents().partition_of(key)?.runs().all(|run| run.leased == 0))
    }
}

fn has_numbers_of(record: StoredRecord<'_>, head: &Head) -> bool {
    KeyValue::parse(record.event)
        .is_some_and(|event| event.create == head.create && event.version == head.version)
}

/// The result of [`View::find_base_heads`]. It never changes the result of a write, and pins no view.
#[derive(Default)]
pub struct BaseHeads {
    revision: i64,
    /// `None` for a key that does not exist.
    heads: HashMap<Bytes, Option<Head>>,
}

impl BaseHeads {
    /// The state of a key that has no head, if it is known.
    #[inline]
    pub(in crate::mvcc) fn get(&self, key: &[u8], base: &BaseState) -> Option<Option<Head>> {
        if self.heads.is_empty() || base.history_from > self.revision {
            return None;
        }
        let head = *self.heads.get(key)?;
        crossed!(MAX_PREPARED_HEADS, return Some(None));
        Some(head)
    }
}

impl View {
    /// Looks up keys that will be changed, unless the puts are blind or may wait for the device. The writer repeats a
    /// lookup that fails.
    pub fn find_base_heads(&self, keys: impl Iterator<Item = Bytes>) -> BaseHeads {
        let contents = self.contents().verifying();
        let base = contents.base();
        let puts_read = base.data_bytes > 0 && base.last_blind_put < base.floor.main;
        if !puts_read || contents.is_cold() {
            return BaseHeads::default();
        }
        let heads = contents.base_heads(keys.take(MAX_PREPARED_HEADS.get())).unwrap_or_default();
        BaseHeads { revision: contents.revision(), heads }
    }
}

impl Contents<'_> {
    fn base_heads(&self, keys: impl Iterator<Item = Bytes>) -> Result<HashMap<Bytes, Option<Head>>, Error> {
        // Neighbors share their pages, which are then in the CPU's cache.
        let mut keys = Vec::from_iter(keys);
        keys.sort_unstable();
        let mut heads = HashMap::with_capacity(keys.len());
        for key in keys {
            if self.head(&key)?.is_none() {
                let head = self.base_state(&key, Numbers::Exact)?.map(|found| found.head);
                heads.insert(key, head);
            }
        }
        Ok(heads)
    }
}
