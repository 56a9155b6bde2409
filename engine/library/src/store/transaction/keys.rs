//! Reads of a transaction that need no values. They have the same conflicts as the reads of values.

use std::iter::FusedIterator;

use super::{Transaction, TransactionIter};
use crate::{KeyRange, LeaseId, Result};

/// Copies of the keys of a range in a [`Transaction`], without their values. Otherwise it is like a
/// [`TransactionIter`].
#[derive(Debug)]
#[must_use = "iterators are lazy"]
pub struct TransactionKeys<'t>(TransactionIter<'t>);

impl Transaction {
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
        TransactionKeys(pairs.without_values())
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
