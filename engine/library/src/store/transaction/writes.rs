//! The writes of a transaction, in a form that it can read.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{End, KeyRange};
use mutants::fault;

use super::ENTRY_OVERHEAD_BYTES;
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

#[derive(Clone)]
pub(super) struct Write {
    /// `None` for a deletion.
    pub(super) value: Option<Bytes>,
    pub(super) lease: Option<LeaseId>,
}

static DELETION: Write = Write::DELETION;

impl Writes {
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes + self.len() * ENTRY_OVERHEAD_BYTES
    }

    /// Fails unless the writes fit into a batch.
    pub(super) fn check_size(&self) -> Result<()> {
        check_size(self.bytes, self.len())
    }

    /// The last write of a key, also by a deleted range.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Write> {
        if let Some(write) = self.of_key(key) {
            return Some(write);
        }
        fault!(TransactionFault::ReadsOwnDeletedRange, return None);
        self.deleted.contains(key).then_some(&DELETION)
    }

    /// The writes of single keys in a range, in no order.
    pub(super) fn in_range(&self, range: &KeyRange) -> impl Iterator<Item = (&Bytes, &Write)> {
        self.puts.range::<[u8], _>(bounds(range)).chain(self.deletions.range::<[u8], _>(bounds(range)))
    }

    /// The keys that are put in a range, in order.
    pub(super) fn put_keys(&self, range: &KeyRange) -> impl Iterator<Item = &Bytes> {
        self.puts.range::<[u8], _>(bounds(range)).map(|(key, _)| key)
    }

    /// The writes of single keys.
    pub(super) fn in_key_order(&self) -> impl Iterator<Item = (&Bytes, &Write)> {
        let mut puts = self.puts.iter().peekable();
        let mut deletions = self.deletions.iter().peekable();
        std::iter::from_fn(move || match (puts.peek(), deletions.peek()) {
            (Some((put, _)), Some((deleted, _))) if deleted < put => deletions.next(),
            (Some(_), _) => puts.next(),
            (None, _) => deletions.next(),
        })
    }

    /// The writes of single keys, in no order.
    pub(super) fn into_keys(self) -> impl Iterator<Item = (Bytes, Write)> {
        self.puts.into_iter().chain(self.deletions)
    }

    /// Puts a key, or deletes it if there is no value, unless that alone exceeds a limit.
    pub(super) fn set(&mut self, key: &[u8], value: Option<&[u8]>, lease: Option<LeaseId>) -> Result<()> {
        if key.is_empty() {
            return Err(Error::EmptyKey);
        }

        let replaced_bytes = self.of_key(key).map(|write| write.operation(key).txn_len());
        let added_bytes = key_operation(key, value, lease).txn_len();
        check_size(added_bytes, 1)?;

        self.bytes += added_bytes;
        if let Some(replaced_bytes) = replaced_bytes {
            self.bytes -= replaced_bytes;
            let other_kind = if value.is_some() { &mut self.deletions } else { &mut self.puts };
            other_kind.remove(key);
        }
        let own_kind = if value.is_some() { &mut self.puts } else { &mut self.deletions };
        let key = Bytes::copy_from_slice(key);
        own_kind.insert(key, Write { value: value.map(Bytes::copy_from_slice), lease });
        Ok(())
    }

    /// The range must be half-open.
    pub(super) fn delete_range(&mut self, range: KeyRange) -> Result<()> {
        check_size(range_operation(&range).txn_len(), 1)?;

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
        Ok(())
    }

    pub(super) fn to_batch(&self) -> Batch {
        let mut batch = Batch::new();
        for range in self.deleted.iter() {
            batch.push(range_operation(&range));
        }
        for (key, write) in self.in_key_order() {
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
    pub(super) const DELETION: Write = Write { value: None, lease: None };

    pub(super) fn operation<'a>(&'a self, key: &'a [u8]) -> Operation<'a> {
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
