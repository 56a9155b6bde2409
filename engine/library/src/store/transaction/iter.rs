//! The iterator over a range of a transaction: its own writes, the pending writes and the view, merged.
//! Reads of keys alone have the same conflicts as those of values.

use std::borrow::Cow;
use std::fmt;
use std::iter::FusedIterator;
use std::ops::ControlFlow;

use base::mutants::fault;
use base::thresholds::crossed;

use super::cursor::{Context, precedes, up_to};
use super::direct::{DirectScan, Step};
use super::range_set::half_open;
use super::{State, Transaction};
use crate::key_range::nan_error;
use crate::seek::{Restart, part_of, seek_methods};
use crate::thresholds::MERGED_KEYS_PER_ATTEMPT;
use crate::view::owned_iter::{Copied, Side, beyond};
use crate::{Error, KeyRange, LeaseId, Result, reserved};

/// Copies of the keys and values of a range in a [`Transaction`], in ascending order, or in descending order after
/// `rev()`. It ends after an error.
///
/// It borrows the transaction, so meanwhile only a [`TransactionKeyspace`](crate::TransactionKeyspace) can write. The
/// iterator then sees the writes in the part of its range that it has not reached. The keys that a seek skips do not count
/// as read.
#[must_use = "iterators are lazy"]
pub struct TransactionIter<'t> {
    txn: &'t Transaction,
    /// The range with which it was made. `None` if that was with an error.
    original: Option<engine::KeyRange>,
    /// The part of it that the last seek has left.
    whole: engine::KeyRange,
    /// The part that neither side has reached, if any. It includes the keys that `direct` has passed.
    rest: Option<engine::KeyRange>,
    direct: Option<Box<DirectScan<'t>>>,
    /// The steps that were not direct.
    merged_keys: u64,
    copied: Copied,
    /// An error to return first.
    failure: Option<Error>,
    /// The length of a keyspace's prefix, which the returned keys do not have.
    hidden_bytes: usize,
}

type Pair = (Vec<u8>, Vec<u8>);

impl<'t> TransactionIter<'t> {
    pub(super) fn new(txn: &'t Transaction, range: KeyRange) -> TransactionIter<'t> {
        let failure = range.has_nan().then(nan_error);
        let rest = half_open(range.0.clone());
        let whole = rest.clone().unwrap_or(range.0);
        TransactionIter {
            txn,
            original: failure.is_none().then(|| whole.clone()),
            whole,
            rest,
            direct: None,
            merged_keys: 0,
            copied: Copied::Entries,
            failure,
            hidden_bytes: 0,
        }
    }

    /// For a keyspace: removes its prefix from the keys, or returns only its error.
    pub(in crate::store) fn without_prefix(self, hidden_bytes: Result<usize>) -> TransactionIter<'t> {
        match hidden_bytes {
            Ok(hidden_bytes) => TransactionIter { hidden_bytes, ..self },
            Err(error) => TransactionIter { original: None, rest: None, failure: Some(error), ..self },
        }
    }

    seek_methods!();

    #[inline]
    fn step(&mut self, side: Side) -> Result<Option<Pair>> {
        self.step_with(side, &mut |key, value| (key.into_owned(), value.into_owned()))
    }

    /// Passes the next key and its value to `take`, which runs without the transaction's lock.
    #[inline]
    fn step_with<T>(
        &mut self,
        side: Side,
        take: &mut impl FnMut(Cow<'_, [u8]>, Cow<'_, [u8]>) -> T,
    ) -> Result<Option<T>> {
        let hidden_bytes = self.hidden_bytes;
        let mut take = |mut key: Cow<'_, [u8]>, value: Cow<'_, [u8]>| {
            match &mut key {
                Cow::Borrowed(key) => *key = &key[hidden_bytes..],
                Cow::Owned(key) => _ = key.drain(..hidden_bytes),
            }
            take(key, value)
        };
        loop {
            if self.direct.is_none() && self.merged_keys.is_multiple_of(MERGED_KEYS_PER_ATTEMPT.get()) {
                if self.merged_keys > 0 {
                    crossed!(MERGED_KEYS_PER_ATTEMPT, return Ok(None));
                }
                self.begin_direct(side).inspect_err(|_| self.rest = None)?;
            }
            if let Some(direct) = &mut self.direct {
                let step = if direct.side == side { direct.step(&mut take) } else { Ok(Step::Outdated) };
                match step {
                    Ok(Step::Key(taken)) => return Ok(Some(taken)),
                    Ok(Step::End) if self.rest.as_ref() == Some(&direct.range) => self.rest = None,
                    Ok(_) => self.rest = self.rest.take().and_then(|rest| direct.rest_of(rest)),
                    Err(error) => {
                        self.rest = None;
                        self.failure = Some(error);
                    }
                }
                self.direct = None;
            }

            self.merged_keys += 1;
            let Some((key, value)) = self.step_with_reserved(side)? else { return Ok(None) };
            if !reserved::contains(&key) {
                return Ok(Some(take(Cow::Owned(key), Cow::Owned(value))));
            }
        }
    }

    fn begin_direct(&mut self, side: Side) -> Result<()> {
        let Some(rest) = &self.rest else { return Ok(()) };
        let mut state = self.txn.state_for_read()?;
        // An iterator that takes the next key of a queue continues with the cursor of the one before.
        if self.merged_keys > 0 || !state.cursors.can_continue_in(rest, side, self.copied) {
            self.direct = DirectScan::begin(self.txn, &mut state, rest, side, self.copied)?;
        }
        Ok(())
    }

    fn step_with_reserved(&mut self, side: Side) -> Result<Option<Pair>> {
        // The rest is put back only after a success, so the iterator ends after an error.
        let Some(rest) = self.rest.take() else {
            return self.failure.take().map_or(Ok(None), Err);
        };
        let mut state = self.txn.state_for_read()?;
        let Some((key, value)) = self.next_pair(&mut state, &rest, side)? else {
            // The transaction has learned that the range has no further key, so all of it counts as read.
            fault!(TransactionFault::ForgetsEndOfRange, return Ok(None));
            record(&mut state, side, self.whole.clone());
            return Ok(None);
        };
        self.rest = beyond(rest, &key, side);
        if !state.reads.is_incomplete() {
            record(&mut state, side, up_to(self.whole.clone(), &key, side));
        }
        Ok(Some((key, value)))
    }

    /// The nearer of the next own put and the cursor's next key, which are never the same.
    fn next_pair(&self, state: &mut State, rest: &engine::KeyRange, side: Side) -> Result<Option<Pair>> {
        let State { cursors, writes, sorted_files, skipped, reads, .. } = state;
        let mut context = Context { txn: self.txn, writes, sorted_files, skipped };
        let unwritten = cursors.first(&mut context, rest, side, self.copied)?;
        let own = writes.first_put(rest, side);

        if let Some(found) = unwritten
            && own.is_none_or(|(own_key, _)| precedes(&found.key, own_key, side))
        {
            reads.add_lease(&found.key, found.lease);
            return Ok(Some((found.key.clone(), found.take_value())));
        }
        Ok(own.map(|(key, value)| (key.to_vec(), self.copied.value(value))))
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

impl Restart for TransactionIter<'_> {
    fn restart(&mut self, part: KeyRange) {
        let Some(original) = &self.original else { return };
        self.failure = part.has_nan().then(nan_error);
        self.whole = part_of(original, self.hidden_bytes, part);
        self.rest = half_open(self.whole.clone()).filter(|_| self.failure.is_none());
        (self.direct, self.merged_keys) = (None, 0);
    }
}

impl Iterator for TransactionIter<'_> {
    type Item = Result<(Vec<u8>, Vec<u8>)>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.step(Side::Front).transpose()
    }

    fn last(mut self) -> Option<Self::Item> {
        self.next_back()
    }
}

impl DoubleEndedIterator for TransactionIter<'_> {
    #[inline]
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

/// Copies of the keys of a range in a [`Transaction`], without their values. Otherwise it is like a
/// [`TransactionIter`].
#[derive(Debug)]
#[must_use = "iterators are lazy"]
pub struct TransactionKeys<'t>(TransactionIter<'t>);

impl Transaction {
    /// Calls `each` with the keys and values of a range in ascending order, until it breaks. This is like
    /// [`Transaction::range`], but lends the bytes instead of allocating copies.
    ///
    /// ```
    /// # use std::ops::ControlFlow;
    /// # let store = graven::Store::temporary()?;
    /// # store.put("logs/1", "started")?;
    /// let txn = store.begin()?;
    /// let mut bytes = 0;
    /// let _ = txn.scan(graven::KeyRange::prefix("logs/"), |_key, value| {
    ///     bytes += value.len();
    ///     ControlFlow::<()>::Continue(())
    /// })?;
    /// assert_eq!(bytes, 7);
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn scan<B>(
        &self,
        range: impl Into<KeyRange>,
        mut each: impl FnMut(&[u8], &[u8]) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>> {
        let mut pairs = self.range(range);
        while let Some(flow) = pairs.step_with(Side::Front, &mut |key, value| each(&key, &value))? {
            if flow.is_break() {
                return Ok(flow);
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Whether a key exists. This reads no value, but counts as a read like [`Transaction::get`]: any change of the key
    /// is a conflict.
    ///
    /// Fails if the store is closed or poisoned, or if a write of this transaction has failed.
    pub fn contains(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        let key = key.as_ref();
        let mut state = self.state_for_read()?;
        // An own write hides the key, so no other write can conflict with this read.
        if let Some(own) = state.own_write(key)? {
            return Ok(own.value.is_some());
        }
        state.reads.add_key(key);
        if let Some(pending) = self.pending_value(key) {
            return Ok(pending.is_some());
        }
        let Some(head) = self.view().head(key)? else { return Ok(false) };
        state.reads.add_lease(key, LeaseId::new(head.lease));
        Ok(true)
    }

    /// Copies of the keys of a range, in both directions. This reads no value, but counts as a read like
    /// [`Transaction::range`]: any change in the part that the iterator has reached is a conflict.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// # store.put("logs/1", "oldest")?;
    /// # store.put("logs/2", "newest")?;
    /// // Delete the oldest log, however large it is.
    /// store.transaction(|txn| {
    ///     let oldest = txn.keys(graven::KeyRange::prefix("logs/")).next().transpose()?;
    ///     oldest.map_or(Ok(()), |key| txn.delete(key))
    /// })?;
    /// assert!(!store.contains("logs/1")?);
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn keys(&self, range: impl Into<KeyRange>) -> TransactionKeys<'_> {
        TransactionKeys::new(self.range(range))
    }
}

impl<'t> TransactionKeys<'t> {
    pub(in crate::store) fn new(pairs: TransactionIter<'t>) -> TransactionKeys<'t> {
        TransactionKeys(TransactionIter { copied: Copied::OnlyKeys, ..pairs })
    }

    seek_methods!();
}

impl Restart for TransactionKeys<'_> {
    fn restart(&mut self, part: KeyRange) {
        self.0.restart(part);
    }
}

impl Iterator for TransactionKeys<'_> {
    type Item = Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.0.next()?.map(|(key, _)| key))
    }

    fn last(mut self) -> Option<Self::Item> {
        self.next_back()
    }
}

impl DoubleEndedIterator for TransactionKeys<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        Some(self.0.next_back()?.map(|(key, _)| key))
    }
}

impl FusedIterator for TransactionKeys<'_> {}
