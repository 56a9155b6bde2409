//! Scans a part of a range that has no own or pending writes, directly in the view.
//!
//! A step takes no lock and keeps no copy. It only compares the transaction's number of writes, and counts its key for
//! the commit's check (`reads.rs`). Where writes lie between the stored keys, a cursor merges them (`cursor.rs`).

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base::mutants::fault;
use base::thresholds::crossed;
use engine::KeyRange;

use super::cursor::{before, first_in};
use super::reads::WHOLE_RANGE;
use super::{State, Transaction};
use crate::thresholds::SCANNED_KEYS_PER_LOCK;
use crate::view::owned_iter::{Copied, Side, beyond};
use crate::{LeaseId, Result, View, reserved};

/// It has no destructor that needs the transaction, so an iterator's borrow ends with its last use.
pub(super) struct DirectScan<'t> {
    txn: &'t Transaction,
    view: &'t View,
    keys: engine::Range<'t>,
    pub(super) range: KeyRange,
    pub(super) side: Side,
    copied: Copied,
    /// Empty before the first, which no key is.
    last_key: Vec<u8>,
    last_lease: i64,
    visited_keys: u64,
    /// The same number for the transaction's reads, if those are recorded.
    recorded_keys: Option<Arc<AtomicU64>>,
    /// Those of the transaction when the rest of the range was last seen to have no writes.
    write_count: u64,
    reset_count: u64,
    /// For a compressed value.
    buffer: Vec<u8>,
}

/// The result of a step.
pub(super) enum Step<T> {
    Key(T),
    /// The scan's range has no further key.
    End,
    /// The transaction has written in the rest of the range, or has moved its writes.
    Outdated,
}

impl<'t> DirectScan<'t> {
    /// Begins at one side of a half-open range. Returns `None` if a write lies there.
    pub(super) fn begin(
        txn: &'t Transaction,
        state: &mut State,
        range: &KeyRange,
        side: Side,
        copied: Copied,
    ) -> Result<Option<Box<DirectScan<'t>>>> {
        let Some(range) = before_all_writes(txn, state, range.clone(), side)? else { return Ok(None) };
        let view = txn.view();
        view.member().expire_verifications();
        let keys = view.stored().range(&range, view.revision());
        let keys = if copied == Copied::OnlyKeys { keys.heads_only() } else { keys };
        Ok(Some(Box::new(DirectScan {
            txn,
            view,
            keys: if side == Side::Back { keys.descending() } else { keys },
            recorded_keys: state.reads.add_scan(&range, side, view)?,
            range,
            side,
            copied,
            last_key: Vec::new(),
            last_lease: 0,
            visited_keys: 0,
            write_count: txn.write_count.load(Ordering::Relaxed),
            reset_count: state.reset_count,
            buffer: Vec::new(),
        })))
    }

    /// Passes the next key and its value to `take`.
    #[inline]
    pub(super) fn step<T>(
        &mut self,
        take: &mut impl FnMut(Cow<'_, [u8]>, Cow<'_, [u8]>) -> T,
    ) -> Result<Step<T>> {
        let DirectScan { txn, view, .. } = *self;
        let failed = |error| view.read_failed(error);
        loop {
            txn.store.member.check()?;
            let mut needs_lock = txn.write_count.load(Ordering::Relaxed) != self.write_count;
            if (self.visited_keys + 1).is_multiple_of(SCANNED_KEYS_PER_LOCK.get()) {
                crossed!(SCANNED_KEYS_PER_LOCK, return Ok(Step::End));
                needs_lock = true;
            }
            if needs_lock && !self.is_current()? {
                return Ok(Step::Outdated);
            }

            let Some(item) = self.keys.try_next().map_err(failed)? else {
                fault!(TransactionFault::ForgetsEndOfRange, return Ok(Step::End));
                record(self.recorded_keys.as_deref(), WHOLE_RANGE);
                return Ok(Step::End);
            };
            self.visited_keys += 1;
            record(self.recorded_keys.as_deref(), self.visited_keys);
            self.last_key.clear();
            self.last_key.extend_from_slice(item.key);

            let lease = item.head.lease;
            if reserved::contains(item.key) || view.hides(lease).map_err(failed)? {
                continue;
            }
            if lease != 0 && lease != self.last_lease && self.recorded_keys.is_some() {
                self.last_lease = lease;
                txn.state().reads.add_lease(item.key, LeaseId::new(lease));
            }
            let value = match self.copied {
                Copied::Entries => item.read_key_value(&mut self.buffer).map_err(failed)?.value,
                Copied::OnlyKeys => Cow::default(),
            };
            return Ok(Step::Key(take(Cow::Borrowed(item.key), value)));
        }
    }

    /// The part of `range` that the scan has not reached, unless that is nothing.
    pub(super) fn rest_of(&self, range: KeyRange) -> Option<KeyRange> {
        if self.last_key.is_empty() { Some(range) } else { beyond(range, &self.last_key, self.side) }
    }

    fn is_current(&mut self) -> Result<bool> {
        let state = self.txn.state_for_read()?;
        self.write_count = self.txn.write_count.load(Ordering::Relaxed);
        let has_no_write = |rest: KeyRange| state.writes.before_first(rest.clone(), self.side) == Some(rest);
        Ok(state.reset_count == self.reset_count && self.rest_of(self.range.clone()).is_none_or(has_no_write))
    }
}

#[inline]
fn record(recorded_keys: Option<&AtomicU64>, keys: u64) {
    if let Some(recorded_keys) = recorded_keys {
        recorded_keys.store(keys, Ordering::Relaxed);
    }
}

/// The part of a range before its first write in the buffer, the pending writes or the sorted files.
fn before_all_writes(
    txn: &Transaction,
    state: &State,
    range: KeyRange,
    side: Side,
) -> Result<Option<KeyRange>> {
    let Some(mut range) = state.writes.before_first(range, side) else { return Ok(None) };
    if let Some((key, _)) = txn.pending.as_ref().and_then(|pending| first_in(pending, &range, side)) {
        let Some(part) = before(range, key, side) else { return Ok(None) };
        range = part;
    }
    if state.sorted_files.is_empty() {
        return Ok(Some(range));
    }
    let files = state.sorted_files.range(&range, side)?;
    Ok(match files.key() {
        _ if files.is_in_deleted_range() => None,
        Some(key) => before(range, key, side),
        None => Some(range),
    })
}
