//! Releases the directory's lock after closing, as soon as nothing can read the mapped database. Another store may
//! overwrite or shorten that file from then on.
//!
//! | what reads | how it keeps the lock |
//! |---|---|
//! | a view, a snapshot, a watcher during its call | it has a [`Hold`] |
//! | a watcher whose remaining events need the history | the hub reports it |
//! | any other call | it checks that the store is open *after* it has its engine view, and the release waits for that view |

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::Error;
use super::member_state::MemberState;
use crate::reserved;
use crate::type_record::StoredRecord;

/// Bits above the number of holds.
const CLOSED: usize = 1 << (usize::BITS - 2);
const UNLOCKED: usize = 1 << (usize::BITS - 1);

/// After this time the lock stays until the store's last handle is dropped.
const MAX_WAIT_FOR_READS: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_micros(100);

#[derive(Default)]
pub(super) struct Holds {
    state: AtomicUsize,
    /// The records of the tables' types by key, for the watchers that outlive the lock.
    last_records: OnceLock<HashMap<Vec<u8>, StoredRecord>>,
}

/// A member whose directory stays locked, unless [`Hold::check_locked`] fails. Drop it after the views that it protects.
pub(crate) struct Hold(Arc<MemberState>);

impl Hold {
    #[inline]
    pub(crate) fn new(member: Arc<MemberState>) -> Hold {
        member.holds.state.fetch_add(1, Ordering::SeqCst);
        Hold(member)
    }

    pub(crate) fn check_locked(&self) -> Result<(), Error> {
        if self.holds.state.load(Ordering::SeqCst) & UNLOCKED == 0 { Ok(()) } else { Err(Error::Closed) }
    }

    /// The record that a table had at the closing. Call it only if the directory is unlocked.
    pub(crate) fn last_record(&self, key: &[u8]) -> Option<&StoredRecord> {
        self.holds.last_records.get()?.get(key)
    }
}

impl Clone for Hold {
    #[inline]
    fn clone(&self) -> Hold {
        Hold::new(Arc::clone(&self.0))
    }
}

impl Deref for Hold {
    type Target = Arc<MemberState>;

    #[inline]
    fn deref(&self) -> &Arc<MemberState> {
        &self.0
    }
}

impl Drop for Hold {
    #[inline]
    fn drop(&mut self) {
        if self.holds.state.fetch_sub(1, Ordering::SeqCst) == CLOSED + 1 {
            self.unlock_if_unused();
        }
    }
}

impl MemberState {
    /// Call it once the member has closed its files.
    pub(super) fn unlock_after_closing(&self) {
        let is_first_call = self.holds.state.load(Ordering::SeqCst) < CLOSED;
        if is_first_call && self.failure().is_none() && self.hub.has_watchers() {
            match self.read_records() {
                Ok(records) => drop(self.holds.last_records.set(records)),
                Err(error) => drop(self.read_failed(error)),
            }
        }
        self.holds.state.fetch_or(CLOSED, Ordering::SeqCst);
        self.unlock_if_unused();
    }

    #[cold]
    fn unlock_if_unused(&self) {
        // The child of a `fork` would release the lock of its parent.
        if self.check_process().is_err() {
            return;
        }
        let state = &self.holds.state;
        let deadline = Instant::now() + MAX_WAIT_FOR_READS;
        // A watcher has its hold before it takes its changes from the hub, so the hub comes first.
        while !self.hub.needs_history() && state.load(Ordering::SeqCst) == CLOSED && Instant::now() < deadline
        {
            if self.reader.has_views() {
                std::thread::sleep(POLL_INTERVAL);
            } else if state
                .compare_exchange(CLOSED, CLOSED | UNLOCKED, Ordering::SeqCst, Ordering::SeqCst)
                .is_ok()
            {
                self.data_dir.unlock();
            }
        }
    }

    fn read_records(&self) -> Result<HashMap<Vec<u8>, StoredRecord>, engine::Error> {
        let view = self.reader.view();
        let mut found = view.range(&reserved::all(), 0);
        let mut records = HashMap::new();
        while let Some(item) = found.try_next()? {
            records.insert(item.key.to_vec(), StoredRecord::of(&item)?);
        }
        Ok(records)
    }
}
