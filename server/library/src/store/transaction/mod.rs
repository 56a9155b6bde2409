//! Serializable transactions.
//!
//! A transaction reads a view, and keeps its writes and the ranges that it has read in memory. Its commit takes a turn
//! (`turns.rs`), checks that nothing in those ranges has changed (`reads.rs`), and submits one batch. It waits for the
//! disk after its turn, so the next commits share the sync (`commit.rs`).
//!
//! The state at a turn is the newest view plus the *pending* writes: those that are submitted and not yet durable
//! (`pending.rs`). Writes outside of transactions are never in flight then (`phases.rs`). The check compares two views
//! and needs no history, so a compaction does not affect it.
//!
//! A closure that has a conflict runs again within its turn, and reads the pending writes too. No write can come between
//! that run and its commit, so it does not starve, and the transactions on one key form a chain within one sync:
//!
//! ```text
//!   view: n = 5     turn of A: reads 5, submits 6     B: reads the pending 6, submits 7     one sync
//! ```
//!
//! Two things can still change what a turn has seen: a pending write may be rejected, and a lease may end. So the batch
//! has a [`Condition`](crate::Condition) for each pending value and each lease that the transaction has read. B submits
//! "if n = 6, put 7". A result without writes is returned only after the pending writes have succeeded. If
//! one of them has a lease, the closure runs again without them.

mod commit;
mod iter;
mod pending;
mod phases;
mod reads;
mod turns;
mod writes;

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use super::Store;
use crate::{Error, KeyRange, LeaseId, Result, Revision, View};
pub(super) use commit::Sequencer;
pub use iter::TransactionIter;
use pending::PendingValues;
pub(super) use phases::Phase;
use reads::Reads;
use writes::Writes;

/// Reads and writes that take effect as if no other write ran at the same time.
///
/// [`Store::transaction`] passes one to a closure, and [`Store::begin`] returns one. It reads one state of the store
/// with its own writes on top. Other readers see nothing of it until it commits, and dropping it discards its writes.
///
/// The writes have the limits of a [`Batch`](crate::Batch). After a write has failed, all calls and the commit return
/// its error, so no part of the transaction is written.
#[must_use = "a transaction writes nothing until it is committed"]
pub struct Transaction {
    store: Store,
    view: View,
    /// Between the view and the own writes. Only in a run within a turn.
    pending: Option<Arc<PendingValues>>,
    writes: Writes,
    reads: RefCell<Reads>,
    failure: Option<Error>,
}

/// # Transactions
impl Store {
    /// Runs a closure as a serializable transaction, and commits it if it returns `Ok`. The writes are durable when this
    /// returns. If the closure returns `Err` or panics, nothing is written.
    ///
    /// If another write changes what the closure has read, it runs again, so it should have no other effects. Other
    /// writes wait during that second run. A further run is rare: a lease is involved, or an earlier write was
    /// rejected.
    ///
    /// The closure must not wait for a write of another thread, which may be waiting for the closure. A put, delete or
    /// batch on this store from within the closure, other than through its argument, fails with
    /// [`Error::InvalidArgument`].
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// # store.put("waiting/1", "send the invoice")?;
    /// // Each job is claimed once, by however many threads.
    /// let job = store.transaction(|txn| {
    ///     let Some((key, job)) = txn.prefix("waiting/").next().transpose()? else { return Ok(None) };
    ///     txn.delete(key)?;
    ///     txn.put("running/worker-7", &job)?;
    ///     Ok::<_, graven::Error>(Some(job))
    /// })?;
    /// assert_eq!(job.unwrap(), b"send the invoice");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn transaction<T, E: From<Error>>(
        &self,
        mut body: impl FnMut(&mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        commit::run(self, &mut body)
    }

    /// Begins a transaction, which ends with [`Transaction::commit`] or when it is dropped. It never blocks another
    /// write. Unlike [`Store::transaction`] it leaves retries to the caller, and may have a conflict each time.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let mut txn = store.begin()?;
    /// if txn.get("owner")?.is_none() {
    ///     txn.put("owner", "ada")?;
    /// }
    /// store.put("owner", "grace")?;
    /// assert_eq!(txn.commit(), Err(graven::Error::Conflict));
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn begin(&self) -> Result<Transaction> {
        Ok(Transaction {
            store: self.clone(),
            view: self.view()?,
            pending: None,
            writes: Writes::default(),
            reads: RefCell::default(),
            failure: None,
        })
    }
}

impl Transaction {
    /// A copy of the value of a key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        let key = key.as_ref();
        self.check()?;
        if let Some(own) = self.writes.get(key) {
            return Ok(own.map(<[u8]>::to_vec));
        }
        let mut reads = self.reads.borrow_mut();
        reads.add_key(key);
        if let Some(pending) = self.pending.as_ref().and_then(|pending| pending.get(key)) {
            return Ok(pending.value.as_deref().map(<[u8]>::to_vec));
        }
        // A clone keeps no decompressed value afterward.
        let view = self.view.clone();
        let entry = view.entry(key)?;

        reads.add_lease(key, entry.and_then(|entry| entry.lease));
        Ok(entry.map(|entry| entry.value.to_vec()))
    }

    /// Copies of the keys and values of a range, in both directions. Only the part that the iterator has reached counts
    /// as read: a change beyond it is no conflict.
    pub fn range(&self, range: impl Into<KeyRange>) -> TransactionIter<'_> {
        TransactionIter::new(self, range.into())
    }

    /// The keys that begin with `prefix`, and their values.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> TransactionIter<'_> {
        self.range(KeyRange::prefix(prefix))
    }

    /// Sets a key, and detaches it from its lease if it has one.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.write(|writes| writes.put(key.as_ref(), value.as_ref(), None))
    }

    /// Sets a key, and attaches it to a lease. The commit fails if the lease does not exist.
    pub fn put_with_lease(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> Result<()> {
        self.write(|writes| writes.put(key.as_ref(), value.as_ref(), Some(lease)))
    }

    /// Deletes a key, if it exists. This does not read the key.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        self.write(|writes| writes.delete(key.as_ref()))
    }

    /// Deletes the keys that a range has at the commit. This does not read the range.
    pub fn delete_range(&mut self, range: impl Into<KeyRange>) -> Result<()> {
        self.write(|writes| writes.delete_range(range.into()))
    }

    /// Applies the writes atomically and durably, and returns the revision after them.
    ///
    /// Fails with [`Error::Conflict`] if a key that it has read, or any key in a range that it has read, is not as
    /// it was at the beginning. A transaction without writes has no conflict, and returns the revision that it has read.
    pub fn commit(self) -> Result<Revision> {
        commit::commit(self)
    }

    fn write(&mut self, change: impl FnOnce(&mut Writes) -> Result<()>) -> Result<()> {
        self.check()?;
        change(&mut self.writes).inspect_err(|error| self.failure = Some(error.clone()))
    }

    fn check(&self) -> Result<()> {
        self.store.shared.member.check().map_err(Error::from_member)?;
        self.failure.clone().map_or(Ok(()), Err)
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("store", &self.store).finish_non_exhaustive()
    }
}
