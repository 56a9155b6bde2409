//! The writes of a transaction, in a form that it can read.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use engine::End;
use mutants::fault;

use crate::key_range::bounds;
use crate::operation::Operation;
use crate::request::check_size;
use crate::{Batch, Error, KeyRange, LeaseId, Result};

#[derive(Default)]
pub(super) struct Writes {
    /// The last write of each key. They take effect after the deleted ranges.
    pub(super) keys: BTreeMap<Bytes, Write>,
    /// The start and the end of each deleted range. They do not overlap, and `None` is no end.
    deleted: BTreeMap<Bytes, Option<Bytes>>,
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
        self.keys.is_empty() && self.deleted.is_empty()
    }

    pub(super) fn has_deleted_range(&self) -> bool {
        !self.deleted.is_empty()
    }

    /// The value of a key after the writes. The outer `None` means that they do not change the key.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        if let Some(write) = self.keys.get(key) {
            return Some(write.value.as_deref());
        }
        fault!(TransactionFault::ReadsOwnDeletedRange, return None);
        let (_, end) = self.deleted.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        end.as_ref().is_none_or(|end| key < end).then_some(None)
    }

    pub(super) fn put(&mut self, key: &[u8], value: &[u8], lease: Option<LeaseId>) -> Result<()> {
        self.reserve(key, key_operation(key, Some(value), lease))?;
        let write = Write { value: Some(Bytes::copy_from_slice(value)), lease };
        self.keys.insert(Bytes::copy_from_slice(key), write);
        Ok(())
    }

    pub(super) fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.reserve(key, key_operation(key, None, None))?;
        self.keys.insert(Bytes::copy_from_slice(key), Write { value: None, lease: None });
        Ok(())
    }

    /// After an error the writes must not be used.
    pub(super) fn delete_range(&mut self, KeyRange(range): KeyRange) -> Result<()> {
        let (mut start, mut end) = match &range.end {
            _ if range.is_empty() => return Ok(()),
            End::Single => return self.delete(&range.start),
            End::Before(end) => (range.start.clone(), Some(end.clone())),
            End::Unbounded => (range.start.clone(), None),
        };
        let covered: Vec<_> =
            self.keys.range::<[u8], _>(bounds(&range)).map(|(key, _)| key.clone()).collect();
        for (key, write) in covered.iter().filter_map(|key| self.keys.remove_entry(key)) {
            self.bytes -= write.operation(&key).txn_len();
        }
        while let Some((other_start, other_end)) = self.take_last_touching(&start, end.as_ref()) {
            self.bytes -= range_operation(&other_start, other_end.as_ref()).txn_len();
            start = start.min(other_start);
            end = end.zip(other_end).map(|(one, other)| one.max(other));
        }
        self.bytes += range_operation(&start, end.as_ref()).txn_len();
        self.deleted.insert(start, end);
        check_size(self.bytes, self.keys.len() + self.deleted.len())
    }

    pub(super) fn to_batch(&self) -> Batch {
        let mut batch = Batch::new();
        for (start, end) in &self.deleted {
            batch.push(range_operation(start, end.as_ref()));
        }
        for (key, write) in &self.keys {
            batch.push(write.operation(key));
        }
        debug_assert_eq!(batch.size_bytes(), self.bytes);
        batch
    }

    /// Counts a write in place of the key's last one, unless that exceeds a limit.
    fn reserve(&mut self, key: &[u8], operation: Operation<'_>) -> Result<()> {
        if key.is_empty() {
            return Err(Error::EmptyKey);
        }
        let replaced = self.keys.get(key).map(|write| write.operation(key).txn_len());
        let bytes = (self.bytes - replaced.unwrap_or(0)).saturating_add(operation.txn_len());
        check_size(bytes, self.keys.len() + self.deleted.len() + usize::from(replaced.is_none()))?;
        self.bytes = bytes;
        Ok(())
    }

    /// Removes the last deleted range that overlaps or adjoins this one.
    fn take_last_touching(&mut self, start: &Bytes, end: Option<&Bytes>) -> Option<(Bytes, Option<Bytes>)> {
        let up_to_end = (Bound::Unbounded, end.map_or(Bound::Unbounded, Bound::Included));
        let (other_start, other_end) = self.deleted.range::<Bytes, _>(up_to_end).next_back()?;
        let touching =
            other_end.as_ref().is_none_or(|other_end| other_end >= start).then(|| other_start.clone())?;
        self.deleted.remove_entry(&touching)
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

fn range_operation<'a>(start: &'a [u8], end: Option<&'a Bytes>) -> Operation<'a> {
    Operation::Delete { key: start, range_end: end.map_or(b"\0", |end| end) }
}
