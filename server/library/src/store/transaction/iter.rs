//! The iterator over a range of a transaction: its own writes, the pending writes and the view, merged.

use std::collections::BTreeMap;
use std::fmt;
use std::iter::FusedIterator;

use bytes::Bytes;
use engine::End;
use mutants::fault;

use super::Transaction;
use crate::key_range::{bounds, successor};
use crate::owned_iter::{Side, beyond};
use crate::{KeyRange, OwnedEntry, OwnedIter, Result};

/// Copies of the keys and values of a range in a [`Transaction`], in ascending order, or in descending order after
/// `rev()`. It ends after an error.
///
/// It borrows the transaction. To write what it returns, collect that first.
#[must_use = "iterators are lazy"]
pub struct TransactionIter<'t> {
    txn: &'t Transaction,
    stored: OwnedIter,
    whole: engine::KeyRange,
    /// The part that neither side has reached, if any.
    rest: Option<engine::KeyRange>,
    /// Where the transaction has recorded the part that each side has read.
    slots: [Option<usize>; 2],
    /// The length of a keyspace's prefix, which the returned keys do not have.
    hidden_bytes: usize,
}

type Pair = (Vec<u8>, Vec<u8>);

impl<'t> TransactionIter<'t> {
    pub(super) fn new(txn: &'t Transaction, range: KeyRange) -> TransactionIter<'t> {
        let whole = range.0.clone();
        let rest = (!whole.is_empty()).then(|| whole.clone());
        let stored = txn.view.clone().into_range(range);
        TransactionIter { txn, stored, whole, rest, slots: [None; 2], hidden_bytes: 0 }
    }

    pub(in crate::store) fn without_prefix(self, hidden_bytes: usize) -> TransactionIter<'t> {
        TransactionIter { hidden_bytes, ..self }
    }

    fn step(&mut self, side: Side) -> Result<Option<Pair>> {
        while let Some(rest) = self.rest.take() {
            self.txn.check()?;
            let own = first_key(&self.txn.writes.keys, &rest, side);
            let pending = self.txn.pending.as_ref().and_then(|pending| first_key(pending, &rest, side));
            let stored = self.stored.peek(side)?.map(|entry| &entry.key[..]);
            let keys = [own, pending, stored].into_iter().flatten();
            let Some(key) = (if side == Side::Front { keys.min() } else { keys.max() }) else {
                fault!(TransactionFault::ForgetsEndOfRange, break);
                self.record(side, self.whole.clone());
                break;
            };
            let (is_stored, mut key) = (stored == Some(key), key.to_vec());
            let stored = if is_stored { self.stored.pop(side) } else { None };
            self.rest = beyond(rest, &key, side);
            self.record(side, self.up_to(&key, side));
            if let Some(value) = self.value(&key, stored) {
                key.drain(..self.hidden_bytes);
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }

    fn value(&self, key: &[u8], stored: Option<OwnedEntry>) -> Option<Vec<u8>> {
        let pending = || Some(self.txn.pending.as_ref()?.get(key)?.value.as_deref());
        if let Some(value) = self.txn.writes.get(key).or_else(pending) {
            return value.map(<[u8]>::to_vec);
        }
        let stored = stored?;
        self.txn.reads.borrow_mut().add_lease(key, stored.lease);
        Some(stored.value)
    }

    /// The part of the range from one side up to and including `key`.
    fn up_to(&self, key: &[u8], side: Side) -> engine::KeyRange {
        let engine::KeyRange { start, end } = self.whole.clone();
        match side {
            Side::Front => engine::KeyRange { start, end: End::Before(successor(key)) },
            Side::Back => engine::KeyRange { start: Bytes::copy_from_slice(key), end },
        }
    }

    fn record(&mut self, side: Side, range: engine::KeyRange) {
        fault!(
            TransactionFault::ForgetsBackwardRange,
            if side == Side::Back {
                return;
            }
        );
        self.txn.reads.borrow_mut().set_range(&mut self.slots[side as usize], range);
    }
}

fn first_key<'m, V>(map: &'m BTreeMap<Bytes, V>, range: &engine::KeyRange, side: Side) -> Option<&'m [u8]> {
    let mut keys = map.range::<[u8], _>(bounds(range)).map(|(key, _)| &key[..]);
    if side == Side::Front { keys.next() } else { keys.next_back() }
}

impl Iterator for TransactionIter<'_> {
    type Item = Result<(Vec<u8>, Vec<u8>)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(Side::Front).transpose()
    }

    fn last(mut self) -> Option<Self::Item> {
        self.next_back()
    }
}

impl DoubleEndedIterator for TransactionIter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(Side::Back).transpose()
    }
}

impl FusedIterator for TransactionIter<'_> {}

impl fmt::Debug for TransactionIter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionIter").field("range", &self.whole).finish_non_exhaustive()
    }
}
