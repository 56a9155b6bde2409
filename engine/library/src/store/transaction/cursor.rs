//! Steps through the view and the pending or spilled writes, over the keys that the transaction's buffer does not have.
//!
//! A key that the buffer deletes or overwrites does not become visible again before the next spill. So a cursor records
//! the ranges that it has skipped, and later cursors seek past them. Each key is then skipped once, however many
//! iterators begin before it, as when a transaction takes the keys of a queue one by one.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{End, KeyRange};

use super::range_set::{RangeSet, half_open};
use super::spill::Merge;
use super::{State, Transaction, count_step};
use crate::key_range::{bounds, successor};
use crate::owned_iter::{Copied, Side, beyond};
use crate::{LeaseId, OwnedIter, Result};

/// The skipped ranges may take this much memory, however small the buffer is.
const MIN_SKIPPED_BYTES: usize = 64 << 10;

pub(super) struct Cursor {
    side: Side,
    /// The part of the range that it has not passed, if any.
    rest: Option<KeyRange>,
    /// The view's entries in `rest`. It is created when it is needed.
    stored: Option<OwnedIter>,
    /// Likewise the spilled writes, if there are any. Boxed, because few transactions have them.
    spilled: Option<Box<Merge>>,
    pub(super) copied: Copied,
}

impl Cursor {
    /// The range must be half-open.
    pub(super) fn new(range: Option<KeyRange>, side: Side) -> Cursor {
        Cursor { side, rest: range, stored: None, spilled: None, copied: Copied::Entries }
    }

    /// Begins again with this part of the range.
    pub(super) fn restart(&mut self, rest: KeyRange) {
        *self = Cursor { copied: self.copied, ..Cursor::new(Some(rest), self.side) };
    }

    /// The next key that exists and that the buffer does not have.
    pub(super) fn peek(&mut self, txn: &Transaction, state: &mut State) -> Result<Option<Vec<u8>>> {
        let Some(from) = self.rest.clone() else { return Ok(None) };
        let mut has_skipped = false;
        let found = loop {
            count_step();
            if !self.seek_past_skipped(state) {
                let Some(key) = self.next_key(txn, state)? else { break None };
                let has_pending_deletion = matches!(txn.pending_value(&key), Some(None));
                let has_spilled_deletion = self.spilled_at(&key).is_some_and(|spilled| spilled.is_deletion());
                if !has_pending_deletion && !has_spilled_deletion && state.writes.get(&key).is_none() {
                    break Some(key);
                }
                self.pop(txn, &key)?;
            }
            has_skipped = true;
        };
        if has_skipped && let Some(skipped) = half_open(self.before(from, found.as_deref())) {
            // The set only saves time, so it may be forgotten.
            if state.skipped.memory_bytes() > txn.buffer_bytes().max(MIN_SKIPPED_BYTES) {
                state.skipped = RangeSet::default();
            }
            state.skipped.insert(skipped);
        }
        Ok(found)
    }

    /// Passes the next key. Returns its value unless it is deleted, and its lease if it is from the view.
    pub(super) fn pop(
        &mut self,
        txn: &Transaction,
        key: &[u8],
    ) -> Result<Option<(Vec<u8>, Option<LeaseId>)>> {
        let mut entry = None;
        if let Some(stored) = &mut self.stored
            && stored.peek(self.side)?.is_some_and(|entry| entry.key == key)
        {
            entry = stored.pop(self.side);
        }
        self.pass(key);
        let copied = self.copied;
        if let Some(spilled) = self.spilled_at(key) {
            let value = match copied {
                _ if spilled.is_deletion() => None,
                Copied::OnlyKeys => Some(Vec::new()),
                Copied::Entries => spilled.write()?.value.map(Vec::from),
            };
            spilled.advance()?;
            return Ok(value.map(|value| (value, None)));
        }
        Ok(match txn.pending_value(key) {
            Some(value) => value.map(|value| (self.copied.value(value), None)),
            None => entry.map(|entry| (entry.value, entry.lease)),
        })
    }

    /// The spilled writes, if their next one is that of `key`.
    fn spilled_at(&mut self, key: &[u8]) -> Option<&mut Merge> {
        self.spilled.as_deref_mut().filter(|spilled| spilled.key() == Some(key))
    }

    /// Returns whether it has moved.
    fn seek_past_skipped(&mut self, state: &State) -> bool {
        if !state.skipped.trim(&mut self.rest, self.side) {
            return false;
        }
        self.stored = None;
        self.spilled = None;
        // The skipped range ends at the key that a cursor has found. That may be written by now, and need not be read.
        let edge = self.rest.as_ref().and_then(|rest| match (self.side, &rest.end) {
            (Side::Front, _) => Some(rest.start.clone()),
            (Side::Back, End::Before(end)) => end.strip_suffix(b"\0").map(|key| end.slice(..key.len())),
            (Side::Back, _) => None,
        });
        if let Some(key) = edge
            && state.writes.get(&key).is_some()
        {
            self.pass(&key);
        }
        true
    }

    /// Removes all keys up to and including `key` from the rest of the range.
    fn pass(&mut self, key: &[u8]) {
        if let Some(rest) = self.rest.take() {
            self.rest = beyond(rest, key, self.side);
        }
    }

    /// The next key of the view, or of a pending or spilled write.
    fn next_key(&mut self, txn: &Transaction, state: &State) -> Result<Option<Vec<u8>>> {
        let Some(rest) = &self.rest else { return Ok(None) };
        let open = || txn.view().clone().into_range(crate::KeyRange(rest.clone())).copying(self.copied);
        let stored = self.stored.get_or_insert_with(open).peek(self.side)?;
        let stored_key = stored.map(|entry| &entry.key[..]);
        let pending = txn.pending.as_ref().and_then(|pending| first_in(pending, rest, self.side));
        let pending_key = pending.map(|(key, _)| &key[..]);
        if self.spilled.is_none() && !state.spilled.is_empty() {
            self.spilled = Some(Box::new(state.spilled.range(rest, self.side)?));
        }
        let spilled_key = self.spilled.as_ref().and_then(|spilled| spilled.key());

        let keys = [stored_key, pending_key, spilled_key].into_iter().flatten();
        let nearest = match self.side {
            Side::Front => keys.min(),
            Side::Back => keys.max(),
        };
        Ok(nearest.map(<[u8]>::to_vec))
    }

    /// The part of `range` that the cursor passes before it reaches `key`.
    fn before(&self, range: KeyRange, key: Option<&[u8]>) -> KeyRange {
        match (key, self.side) {
            (None, _) => range,
            (Some(key), Side::Front) => KeyRange { end: End::Before(Bytes::copy_from_slice(key)), ..range },
            (Some(key), Side::Back) => KeyRange { start: successor(key), ..range },
        }
    }
}

/// The first entry of a range, seen from one side.
pub(super) fn first_in<'m, V>(
    map: &'m BTreeMap<Bytes, V>,
    range: &KeyRange,
    side: Side,
) -> Option<(&'m Bytes, &'m V)> {
    let mut entries = map.range::<[u8], _>(bounds(range));
    if side == Side::Front { entries.next() } else { entries.next_back() }
}
