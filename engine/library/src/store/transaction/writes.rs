//! The writes of a transaction, in a form that it can read.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{End, KeyRange};
use mutants::fault;

use super::range_set::RangeSet;
use crate::key_range::bounds;
use crate::operation::{NO_END, Operation};
use crate::request::check_size;
use crate::{Batch, Error, LeaseId, Result};

#[derive(Default)]
pub(super) struct Writes {
    /// The last write of each key is in one of these two, so that an iterator finds the next put at once. They take
    /// effect after the deleted ranges.
    pub(super) puts: BTreeMap<Bytes, Write>,
    deletions: BTreeMap<Bytes, Write>,
    pub(super) deleted: RangeSet,
    /// The size of the batch.
    pub(super) bytes: usize,
}

pub(super) struct Write {
    /// `None` for a deletion.
    pub(super) value: Option<Bytes>,
    pub(super) lease: Option<LeaseId>,
}

impl Writes {
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The value of a key after the writes. The outer `None` means that they do not change the key.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        if let Some(write) = self.of_key(key) {
            return Some(write.value.as_deref());
        }
        fault!(TransactionFault::ReadsOwnDeletedRange, return None);
        self.deleted.contains(key).then_some(None)
    }

    /// Like [`Writes::get`], for the key's lease.
    pub(super) fn lease(&self, key: &[u8]) -> Option<Option<LeaseId>> {
        if let Some(write) = self.of_key(key) {
            return Some(write.lease);
        }
        self.deleted.contains(key).then_some(None)
    }

    /// The writes of single keys in a range, in no order.
    pub(super) fn in_range(&self, range: &KeyRange) -> impl Iterator<Item = (&Bytes, &Write)> {
        self.puts.range::<[u8], _>(bounds(range)).chain(self.deletions.range::<[u8], _>(bounds(range)))
    }

    /// The writes of single keys, in no order.
    pub(super) fn into_keys(self) -> impl Iterator<Item = (Bytes, Write)> {
        self.puts.into_iter().chain(self.deletions)
    }

    /// Puts a key, or deletes it if there is no value, unless that exceeds a limit.
    pub(super) fn set(&mut self, key: &[u8], value: Option<&[u8]>, lease: Option<LeaseId>) -> Result<()> {
        if key.is_empty() {
            return Err(Error::EmptyKey);
        }

        let replaced_bytes = self.of_key(key).map(|write| write.operation(key).txn_len());
        let added_bytes = key_operation(key, value, lease).txn_len();
        let bytes = (self.bytes - replaced_bytes.unwrap_or(0)).saturating_add(added_bytes);
        let is_replacement = replaced_bytes.is_some();
        let operations = if is_replacement { self.len() } else { self.len() + 1 };
        check_size(bytes, operations)?;

        self.bytes = bytes;
        if is_replacement {
            let other_kind = if value.is_some() { &mut self.deletions } else { &mut self.puts };
            other_kind.remove(key);
        }
        let own_kind = if value.is_some() { &mut self.puts } else { &mut self.deletions };
        let key = Bytes::copy_from_slice(key);
        own_kind.insert(key, Write { value: value.map(Bytes::copy_from_slice), lease });
        Ok(())
    }

    /// The range must be half-open. After an error the writes must not be used.
    pub(super) fn delete_range(&mut self, range: KeyRange) -> Result<()> {
        // The writes of single keys take effect after the ranges, so the earlier ones in this range must go.
        for writes in [&mut self.puts, &mut self.deletions] {
            let covered: Vec<_> =
                writes.range::<[u8], _>(bounds(&range)).map(|(key, _)| key.clone()).collect();
            for (key, write) in covered.iter().filter_map(|key| writes.remove_entry(key)) {
                self.bytes -= write.operation(&key).txn_len();
            }
        }

        let merged = self.deleted.merge(range, |replaced| self.bytes -= range_operation(&replaced).txn_len());
        self.bytes += range_operation(&merged).txn_len();
        check_size(self.bytes, self.len())
    }

    pub(super) fn to_batch(&self) -> Batch {
        let mut batch = Batch::new();
        for range in self.deleted.iter() {
            batch.push(range_operation(&range));
        }
        let mut writes: Vec<_> = self.puts.iter().chain(&self.deletions).collect();
        writes.sort_by_key(|(key, _)| *key);
        for (key, write) in writes {
            batch.push(write.operation(key));
        }
        debug_assert_eq!(batch.size_bytes(), self.bytes);
        batch
    }

    fn of_key(&self, key: &[u8]) -> Option<&Write> {
        self.puts.get(key).or_else(|| self.deletions.get(key))
    }

    fn len(&self) -> usize {
        self.puts.len() + self.deletions.len() + self.deleted.len()
    }
}

impl Write {
    fn operation<'a>(&'a self, key: &'a [u8]) -> Operation<'a> {
        key_operation(key, self.value.as_deref(), self.lease)
    }
}

fn key_operation<'a>(key: &'a [u8], value: Option<&'a [u8]>, lease: Option<LeaseId>) -> Operation<'a> {
    match value {
        Some(value) => Operation::Put { key, value, lease: lease.map_or(0, LeaseId::get) },
        None => Operation::Delete { key, range_end: b"" },
    }
}

fn range_operation(range: &KeyRange) -> Operation<'_> {
    let range_end = if let End::Before(end) = &range.end { &end[..] } else { NO_END };
    Operation::Delete { key: &range.start, range_end }
}
