//! An exclusive transaction: writes of any size at one revision, while all other writes wait.
//!
//! `queue/hold_back.rs` makes the other requests wait. `commit/key_writer.rs` has the writes, and
//! `commit/without_log.rs` the commit, which bypass the log. This file has the caller's handle.

use std::sync::Arc;
use std::{mem, thread};

use engine::{KeyRange, View};
use entries::SpaceEffect;
use state::feeds::FeedChange;
use state::space::write_cost::KeyChange;

use super::commit::{Committer, KeyWriter, Route, Routes, Write};
use super::propose::Proposals;
use super::queue::Queue;
use super::request::Request;
use super::{Error, Expired, Member};

/// The only writer of a member, until it is committed or dropped. Dropping it, also in a panic, discards its writes.
/// After an error, all its calls return that error. Closing the member discards it too, and it then returns
/// [`Error::Closed`].
#[must_use]
pub struct Exclusive {
    proposals: Arc<Proposals>,
    /// The leases that had expired at its beginning. No other expires for it.
    expired: Expired,
    /// The store may have an exclusive write of this transaction.
    has_written: bool,
    /// The other requests no longer wait for it.
    has_ended: bool,
    error: Option<Error>,
}

impl Member {
    /// Waits for memory as a put does, and for the writes and transactions that are queued. Until the result ends, all
    /// other writes and the expiry of leases wait. Reads go on. It needs neither a sync nor a checkpoint.
    pub fn begin_exclusive(&self) -> Result<Exclusive, Error> {
        self.shared.check_process()?;
        self.proposals.begin_exclusive()?;
        Ok(Exclusive {
            proposals: Arc::clone(&self.proposals),
            expired: self.deadlines.expired(),
            has_written: false,
            has_ended: false,
            error: None,
        })
    }

    /// Deletes the keys that reads already hide. Fails with [`Error::NoSpace`] if some remain.
    pub(crate) fn revoke_expired(&self) -> Result<(), Error> {
        if self.deadlines.expired().is_empty() {
            return Ok(());
        }
        let exclusive = self.begin_exclusive()?;
        let refusal =
            exclusive.queue().with_committer(|committer| committer.revoke_expired(&exclusive.expired))?;
        refusal.map_or(Ok(()), Err)
    }
}

impl Exclusive {
    /// The leases whose keys it must not read. They are revoked before its first write to the tree.
    pub fn expired(&self) -> &Expired {
        &self.expired
    }

    /// Lets `call` write any number of keys, which is fastest in key order. The first write waits for a checkpoint. An
    /// error of a write replaces the result. `call` runs once, and a panic in it poisons the member.
    pub fn write_keys<T: Send>(
        &mut self,
        mut call: impl FnMut(&mut KeyWriter<'_>) -> T + Send,
    ) -> Result<T, Error> {
        self.write(|committer| committer.write_keys(&mut call))
    }

    /// [`KeyWriter::put`] for one key.
    pub fn put(&mut self, key: &[u8], value: &[u8], lease: i64) -> Result<(), Error> {
        self.write_keys(|keys| keys.put(key, value, lease))?
    }

    /// [`KeyWriter::delete`] for one key.
    pub fn delete(&mut self, key: &[u8]) -> Result<(), Error> {
        self.write_keys(|keys| keys.delete(key))?
    }

    /// [`KeyWriter::delete_range`] for one range.
    pub fn delete_range(&mut self, range: &KeyRange) -> Result<u64, Error> {
        self.write_keys(|keys| keys.delete_range(range))?
    }

    /// A view with the writes so far, which no other reader gets. Read it at [`View::revision`]. While it is held, the
    /// pages that later writes replace stay in memory or in the file.
    pub fn view(&mut self) -> Result<View, Error> {
        if !self.has_written {
            self.check()?;
            return Ok(self.proposals.shared.reader.view());
        }
        self.write(Committer::exclusive_view)
    }

    /// Makes all writes durable and visible at one revision, and returns that. Without a change it returns the current
    /// revision. After [`Error::Io`] or [`Error::Corrupt`], the next opening finds all writes or none. After any other
    /// error, they are discarded.
    pub fn commit(mut self) -> Result<i64, Error> {
        if !self.has_written {
            return Ok(self.view()?.revision());
        }
        self.write(Committer::commit_exclusive)
    }

    /// Like [`Exclusive::commit`], and changes the feeds atomically with it.
    pub(crate) fn commit_with_feeds(mut self, changes: &[FeedChange]) -> Result<i64, Error> {
        if changes.is_empty() {
            return self.commit();
        }
        self.write(|committer| committer.with_feed_changes(changes.to_vec(), Committer::commit_exclusive))
    }

    /// Ends a transaction that has changed nothing with a request that has no conditions, before any that
    /// waits. Returns the revision.
    pub(crate) fn commit_logged(mut self, request: Request<'_>) -> Result<i64, Error> {
        self.check()?;
        if self.has_written {
            self.write(Committer::abort_unchanged_exclusive)?;
            self.has_written = false;
        }
        let pending = self.proposals.end_exclusive_with(request, self.expired.clone())?;
        self.has_ended = true;
        let response = pending.wait()?;
        Ok(response.expect("a request without conditions is never skipped").revision)
    }

    /// Ends a transaction that has written nothing with these puts of different keys, and returns their revision. Unlike
    /// [`Exclusive::write_keys`], it refuses them at once if the disk is too full. Each is a key, a value and a lease.
    pub fn commit_puts<'a>(
        mut self,
        puts: impl Iterator<Item = (&'a [u8], &'a [u8], i64)> + Clone + Sync,
    ) -> Result<i64, Error> {
        self.check()?;
        assert!(!self.has_written, "the transaction has written nothing");
        self.has_written = true;
        let write = Write {
            changes: puts.map(|(key, value, lease)| KeyChange::Put { key, value, lease }),
            single_keys: None,
            request_bytes: 0,
            effect: SpaceEffect::Needs,
            routes: Routes::OnlyExclusive,
        };
        let route = |committer: &mut Committer| {
            committer.revoke_expired(&self.expired)?;
            committer.route(&write)
        };
        match self.queue().with_committer(route)? {
            Route::Exclusive(written) => Ok(written.revision),
            Route::Refusal(error) => Err(error),
            Route::Log(_) => unreachable!("the write has no entry"),
        }
    }

    /// Discards the writes so far. The transaction continues.
    pub fn discard(&mut self) -> Result<(), Error> {
        self.check()?;
        self.abort().inspect_err(|error| self.error = Some(error.clone()))
    }

    fn abort(&mut self) -> Result<(), Error> {
        if !mem::take(&mut self.has_written) {
            return Ok(());
        }
        let aborted = self.queue().with_committer(Committer::abort_exclusive);
        // Callers that wait for a checkpoint learn from a step that it is written, if no write comes before that.
        if aborted.is_ok() && !thread::panicking() {
            self.queue().step();
        }
        self.proposals.shared.timer.set_now();
        aborted
    }

    fn check(&self) -> Result<(), Error> {
        let shared = &self.proposals.shared;
        shared.check_process()?;
        match &self.error {
            Some(error) => Err(error.clone()),
            None => shared.check(),
        }
    }

    /// Calls the committer, which has an exclusive write open.
    fn write<T: Send>(
        &mut self,
        mut call: impl FnMut(&mut Committer) -> Result<T, Error> + Send,
    ) -> Result<T, Error> {
        self.check()?;
        let is_first = !mem::replace(&mut self.has_written, true);
        let result = self.queue().with_committer(|committer| {
            if is_first {
                committer.revoke_expired(&self.expired)?;
                committer.begin_exclusive()?;
            }
            call(committer)
        });
        result.inspect_err(|error| self.error = Some(error.clone()))
    }

    fn queue(&self) -> &Queue {
        self.proposals.queue.as_ref().expect("a read-only member has no transactions")
    }
}

impl Drop for Exclusive {
    fn drop(&mut self) {
        if self.proposals.shared.check_process().is_err() {
            // As in the member's own destructor, nothing of the parent may be used or released.
            mem::forget(Arc::clone(&self.proposals));
            return;
        }
        if self.has_ended {
            return;
        }

        // This fails only if the member is poisoned, or if it is closing and aborts the write itself.
        let _ = self.abort();
        self.queue().end_exclusive();
    }
}
