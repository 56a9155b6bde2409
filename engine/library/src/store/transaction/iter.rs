//! The iterator over a range of a transaction: its own writes, the pending writes and the view, merged.

use std::fmt;
use std::iter::FusedIterator;

use bytes::Bytes;
use engine::End;
use mutants::fault;

use super::cursor::Cursor;
use super::range_set::half_open;
use super::{State, Transaction};
use crate::key_range::successor;
use crate::owned_iter::{Copied, Side, beyond};
use crate::{Error, KeyRange, Result};

/// Copies of the keys and values of a range in a [`Transaction`], in ascending order, or in descending order after
/// `rev()`. It ends after an error.
///
/// It borrows the transaction, so meanwhile only a [`TransactionKeyspace`](crate::TransactionKeyspace) can write. The
/// iterator then sees the writes in the part of its range that it has not reached.
#[must_use = "iterators are lazy"]
pub struct TransactionIter<'t> {
    txn: &'t Transaction,
    whole: engine::KeyRange,
    /// The part that neither side has reached, if any.
    rest: Option<engine::KeyRange>,
    /// One for each [`Side`].
    cursors: [Cursor; 2],
    /// The transaction's generation when the cursors were made.
    generation: u64,
    /// An error to return first.
    failure: Option<Error>,
    /// The length of a keyspace's prefix, which the returned keys do not have.
    hidden_bytes: usize,
}

type Pair = (Vec<u8>, Vec<u8>);

impl<'t> TransactionIter<'t> {
    pub(super) fn new(txn: &'t Transaction, range: KeyRange) -> TransactionIter<'t> {
        let rest = half_open(range.0.clone());
        let whole = rest.clone().unwrap_or(range.0);
        let cursors = [Side::Front, Side::Back].map(|side| Cursor::new(rest.clone(), side));
        TransactionIter { txn, whole, rest, cursors, generation: 0, failure: None, hidden_bytes: 0 }
    }

    /// For a keyspace: removes its prefix from the keys, or returns only its error.
    pub(in crate::store) fn without_prefix(self, hidden_bytes: Result<usize>) -> TransactionIter<'t> {
        match hidden_bytes {
            Ok(hidden_bytes) => TransactionIter { hidden_bytes, ..self },
            Err(error) => TransactionIter { rest: None, failure: Some(error), ..self },
        }
    }

    /// Returns empty values instead of reading them. Call it before the first step.
    pub(super) fn without_values(mut self) -> TransactionIter<'t> {
        for cursor in &mut self.cursors {
            cursor.copied = Copied::OnlyKeys;
        }
        self
    }

    fn step(&mut self, side: Side) -> Result<Option<Pair>> {
        // The rest is put back only after a success, so the iterator ends after an error.
        let Some(rest) = self.rest.take() else {
            return match self.failure.take() {
                Some(error) => Err(error),
                None => Ok(None),
            };
        };
        let mut state = self.txn.checked_state()?;
        if self.generation != state.generation {
            // The cursors have passed keys that were in the buffer then, and may have an older view.
            self.generation = state.generation;
            for cursor in &mut self.cursors {
                cursor.restart(rest.clone());
            }
        }
        let Some((mut key, value)) = self.next_pair(&mut state, &rest, side)? else {
            // The transaction has learned that the range has no further key, so all of it counts as read.
            fault!(TransactionFault::ForgetsEndOfRange, return Ok(None));
            record(&mut state, side, self.whole.clone());
            return Ok(None);
        };
        self.rest = beyond(rest, &key, side);
        record(&mut state, side, self.up_to(&key, side));
        key.drain(..self.hidden_bytes);
        Ok(Some((key, value)))
    }

    /// The nearer of the next own put and the cursor's next key, which are never the same.
    fn next_pair(&mut self, state: &mut State, rest: &engine::KeyRange, side: Side) -> Result<Option<Pair>> {
        let cursor = &mut self.cursors[side as usize];
        let unwritten = cursor.peek(self.txn, state)?.filter(|key| rest.contains(key));
        let own = state.writes.first_put(rest, side);
        let is_nearer = |key: &Vec<u8>| match (own, side) {
            (None, _) => true,
            (Some((own_key, _)), Side::Front) => key[..] < own_key[..],
            (Some((own_key, _)), Side::Back) => key[..] >= own_key[..],
        };
        let Some(key) = unwritten.filter(is_nearer) else {
            return Ok(own.map(|(key, value)| (key.to_vec(), cursor.copied.value(value))));
        };

        let (value, lease) = cursor.pop(self.txn, &key)?.expect("the cursor has just found the key");
        state.reads.add_lease(&key, lease);
        Ok(Some((key, value)))
    }

    /// The part of the range from one side up to and including `key`.
    fn up_to(&self, key: &[u8], side: Side) -> engine::KeyRange {
        let engine::KeyRange { start, end } = self.whole.clone();
        match side {
            Side::Front => engine::KeyRange { start, end: End::Before(successor(key)) },
            Side::Back => engine::KeyRange { start: Bytes::copy_from_slice(key), end },
        }
    }
}

/// Counts a range as read.
fn record(state: &mut State, side: Side, range: engine::KeyRange) {
    fault!(
        TransactionFault::ForgetsBackwardRange,
        if side == Side::Back {
            return;
        }
    );
    state.reads.add_range(range);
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
