//! Finds the next key of the view, the pending writes and the sorted files that the transaction's buffer does not have.
//!
//! The cursors belong to the transaction, and not to its iterators. An iterator that begins where an earlier one has
//! stopped continues with the same cursor, as when a transaction takes the keys of a queue one by one.
//!
//! A key that the buffer deletes or overwrites is *hidden*, and does not become visible again until the buffer is
//! emptied. So a cursor records the longer ranges of hidden keys that it has skipped, and later cursors seek past them.
//! The work is then linear, however many iterators begin before such a range. A deleted range needs no such record,
//! because a cursor seeks past it anyway.

use std::collections::BTreeMap;

use base::thresholds::crossed;
use bytes::Bytes;
use engine::{End, KeyRange};

use super::range_set::{RangeSet, reaches};
use super::sorted_files::{Kind, Merge, SortedFiles};
use super::writes::Writes;
use super::{Transaction, count_step};
use crate::key_range::{bounds, successor};
use crate::thresholds::{HIDDEN_KEYS_PER_RECORD, MAX_CURSORS, MIN_SKIPPED_BYTES};
use crate::view::owned_iter::{Copied, Side, beyond};
use crate::{LeaseId, OwnedIter, Result};

/// The cursors for each [`Side`], with the most recently used one last. They are valid until the view changes or the
/// buffer moves to a sorted file.
#[derive(Default)]
pub(super) struct Cursors([Vec<Cursor>; 2]);

/// What a cursor uses of its transaction.
pub(super) struct Context<'t> {
    pub(super) txn: &'t Transaction,
    pub(super) writes: &'t Writes,
    pub(super) sorted_files: &'t SortedFiles,
    pub(super) skipped: &'t mut RangeSet,
}

/// The last state of a key below the buffer.
pub(super) struct Found {
    pub(super) key: Vec<u8>,
    value: Value,
    /// Only for a key of the view.
    pub(super) lease: Option<LeaseId>,
}

enum Value {
    Copied(Vec<u8>),
    /// An iterator has returned the copy.
    Taken,
    Deleted,
}

struct Cursor {
    side: Side,
    copied: Copied,
    /// All its keys before `next` are hidden or deleted.
    range: KeyRange,
    /// `None` at the end of the range.
    next: Option<Found>,
    /// The keys after `next`.
    sources: Option<Sources>,
    /// The hidden keys before `next` that are not yet recorded.
    unrecorded_keys: usize,
}

/// The view and the writes above it, within one range.
struct Sources {
    stored: OwnedIter,
    /// The part of the range that may have further pending writes.
    pending: Option<KeyRange>,
    sorted_files: Option<Merge>,
}

impl Cursors {
    /// Whether [`Cursors::first`] needs no search.
    pub(super) fn can_continue_in(&self, range: &KeyRange, side: Side, copied: Copied) -> bool {
        self.0[side as usize].iter().any(|cursor| cursor.copied == copied && cursor.can_continue_in(range))
    }

    /// The first key of a half-open range that exists and that the buffer does not have.
    pub(super) fn first(
        &mut self,
        context: &mut Context<'_>,
        range: &KeyRange,
        side: Side,
        copied: Copied,
    ) -> Result<Option<&mut Found>> {
        let cursors = &mut self.0[side as usize];
        match cursors.iter().rposition(|cursor| cursor.copied == copied && cursor.can_continue_in(range)) {
            Some(index) => cursors[index..].rotate_left(1),
            None => {
                if cursors.len() == MAX_CURSORS.get() {
                    crossed!(MAX_CURSORS, return Ok(None));
                    cursors.remove(0);
                }
                cursors.push(Cursor::new(context, range, side, copied)?);
            }
        }

        let last = cursors.len() - 1;
        match cursors[last].move_to_first(context, range) {
            Ok(true) => Ok(cursors[last].next.as_mut()),
            Ok(false) => Ok(None),
            Err(error) => {
                cursors.pop();
                Err(error)
            }
        }
    }
}

impl Found {
    /// Call it at most once for each result of [`Cursors::first`].
    pub(super) fn take_value(&mut self) -> Vec<u8> {
        match std::mem::replace(&mut self.value, Value::Taken) {
            Value::Copied(value) => value,
            Value::Taken | Value::Deleted => unreachable!("a cursor stops only at a copied value"),
        }
    }
}

impl Cursor {
    fn new(context: &Context<'_>, range: &KeyRange, side: Side, copied: Copied) -> Result<Cursor> {
        let mut cursor =
            Cursor { side, copied, range: range.clone(), next: None, sources: None, unrecorded_keys: 0 };
        let unskipped = cursor.unskipped(context);
        cursor.seek(context, unskipped)?;
        Ok(cursor)
    }

    /// Whether `range` lies within the cursor's own, and begins no later than just after the next key.
    fn can_continue_in(&self, range: &KeyRange) -> bool {
        let is_near = self.next.as_ref().is_none_or(|Found { key, .. }| match (self.side, &range.end) {
            (Side::Front, _) => range.start[..] <= key[..] || range.start.strip_suffix(b"\0") == Some(key),
            (Side::Back, End::Before(end)) => end[..] >= key[..],
            (Side::Back, _) => true,
        });
        is_near && self.range.start <= range.start && reaches(&self.range.end, &range.end)
    }

    /// Moves to the first key of `range` that is neither hidden nor deleted. Returns false if there is none.
    fn move_to_first(&mut self, context: &mut Context<'_>, range: &KeyRange) -> Result<bool> {
        while let Some(Found { key, value, .. }) = &self.next {
            count_step();
            if is_before(key, range, self.side) {
                // The key may be visible, so the cursor's range must no longer include it.
                match self.side {
                    Side::Front => self.range.start = range.start.clone(),
                    Side::Back => self.range.end = range.end.clone(),
                }
                self.unrecorded_keys = 0;
                self.advance(context)?;
            } else if is_before(key, range, self.side.opposite()) {
                return Ok(false);
            } else if matches!(value, Value::Deleted) || context.writes.get(key).is_some() {
                self.skip_hidden(context)?;
            } else if matches!(value, Value::Taken) {
                let from_key = starting_at(self.range.clone(), key, self.side);
                self.seek(context, Some(from_key))?;
            } else {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Passes the next key, which is hidden or deleted. It may also pass later keys that are known to be so.
    fn skip_hidden(&mut self, context: &mut Context<'_>) -> Result<()> {
        self.unrecorded_keys += 1;
        let Some(Found { key, .. }) =
            self.next.as_ref().filter(|_| self.unrecorded_keys == HIDDEN_KEYS_PER_RECORD.get())
        else {
            return self.advance(context);
        };
        self.unrecorded_keys = 0;
        forget_skipped_if_large(context.skipped, context.txn);
        crossed!(HIDDEN_KEYS_PER_RECORD, context.skipped.insert(self.range.clone()));
        context.skipped.insert(up_to(self.range.clone(), key, self.side));

        let unskipped = self.unskipped(context);
        if unskipped == beyond(self.range.clone(), key, self.side) {
            return self.advance(context);
        }
        self.seek(context, unskipped)
    }

    /// The cursor's range without a skipped or deleted part at its beginning, unless nothing is left.
    fn unskipped(&self, context: &Context<'_>) -> Option<KeyRange> {
        let mut range = Some(self.range.clone());
        context.skipped.trim(&mut range, self.side);
        context.writes.deleted.trim(&mut range, self.side);
        range
    }

    /// Moves to the first key of `rest`.
    fn seek(&mut self, context: &Context<'_>, rest: Option<KeyRange>) -> Result<()> {
        self.sources = rest.map(|rest| Sources::new(context, rest, self.side, self.copied)).transpose()?;
        self.advance(context)
    }

    fn advance(&mut self, context: &Context<'_>) -> Result<()> {
        self.next = match &mut self.sources {
            Some(sources) => sources.next(context.txn, self.side, self.copied)?,
            None => None,
        };
        Ok(())
    }
}

impl Sources {
    fn new(context: &Context<'_>, range: KeyRange, side: Side, copied: Copied) -> Result<Sources> {
        #[cfg(test)]
        super::tests::SEEKS.set(super::tests::SEEKS.get() + 1);
        let Context { txn, sorted_files, .. } = context;
        let pending = txn.pending.as_ref().map(|_| range.clone());
        let sorted_files =
            if sorted_files.is_empty() { None } else { Some(sorted_files.range(&range, side)?) };
        Ok(Sources { stored: stored_in(txn, range, copied), pending, sorted_files })
    }

    /// Passes the next key in all sources.
    fn next(&mut self, txn: &Transaction, side: Side, copied: Copied) -> Result<Option<Found>> {
        if let Some(key) = self.pass_deleted_ranges(txn, side, copied)? {
            return Ok(Some(Found { key, value: Value::Deleted, lease: None }));
        }
        let stored_key = self.stored.peek(side)?;
        let comes_first = |key: &[u8]| stored_key.is_none_or(|stored_key| !precedes(stored_key, key, side));

        // A transaction with pending writes below it has no sorted files.
        let written = if let Some((values, rest)) = txn.pending.as_ref().zip(self.pending.as_ref())
            && let Some((key, write)) = first_in(values, rest, side)
            && comes_first(key)
        {
            self.pending = beyond(rest.clone(), key, side);
            Some((key.to_vec(), write.value.as_ref().map(|value| copied.value(value))))
        } else if let Some(sorted_files) = &mut self.sorted_files
            && let Some(key) = sorted_files.key()
            && comes_first(key)
            && !sorted_files.is_at_bound()
        {
            let key = key.to_vec();
            let value = match copied {
                _ if sorted_files.kind() == Some(Kind::Deletion) => None,
                Copied::OnlyKeys => Some(Vec::new()),
                Copied::Entries => sorted_files.write()?.value.map(Vec::from),
            };
            sorted_files.advance()?;
            Some((key, value))
        } else {
            None
        };

        let Some((key, value)) = written else {
            let Some(entry) = self.stored.pop(side) else { return Ok(None) };
            return Ok(Some(Found { key: entry.key, value: Value::Copied(entry.value), lease: entry.lease }));
        };
        if stored_key == Some(&key[..]) {
            self.stored.pop(side);
        }
        Ok(Some(Found { key, value: value.map_or(Value::Deleted, Value::Copied), lease: None }))
    }

    /// Passes the stored keys that the sorted files delete by a range, and the bounds before the next stored key.
    ///
    /// It stops after the start of a range, and returns that key as a deleted one. So a cursor records a long series of
    /// ranges as skipped, even if they have no keys.
    fn pass_deleted_ranges(
        &mut self,
        txn: &Transaction,
        side: Side,
        copied: Copied,
    ) -> Result<Option<Vec<u8>>> {
        let Some(files) = &mut self.sorted_files else { return Ok(None) };
        while files.is_in_deleted_range() || files.is_at_bound() {
            let is_stored_key_next = match (self.stored.peek(side)?, files.key()) {
                (None, _) => false,
                (Some(_), None) => true,
                // A bound is below its key.
                (Some(stored_key), Some(key)) if stored_key == key => {
                    side == Side::Back && files.is_at_bound()
                }
                (Some(stored_key), Some(key)) => precedes(stored_key, key, side),
            };
            if is_stored_key_next && !files.is_in_deleted_range() {
                break;
            }
            if is_stored_key_next {
                self.stored = match files.rest() {
                    Some(rest) => stored_in(txn, rest, copied),
                    None => stored_in(txn, KeyRange::all(), copied).finished(),
                };
            }

            match files.kind() {
                Some(Kind::RangeEnd) => files.advance()?,
                Some(Kind::RangeStart) => {
                    let start = files.key().map(<[u8]>::to_vec);
                    files.advance()?;
                    let is_written_next = files.key() == start.as_deref() && !files.is_at_bound();
                    if !is_written_next {
                        return Ok(start);
                    }
                }
                Some(Kind::Put | Kind::Deletion) | None => break,
            }
        }
        Ok(None)
    }
}

/// The set only saves time, so it may be forgotten.
pub(super) fn forget_skipped_if_large(skipped: &mut RangeSet, txn: &Transaction) {
    if skipped.memory_bytes() > txn.buffer_bytes().max(MIN_SKIPPED_BYTES.get()) {
        crossed!(MIN_SKIPPED_BYTES);
        *skipped = RangeSet::default();
    }
}

fn stored_in(txn: &Transaction, range: KeyRange, copied: Copied) -> OwnedIter {
    txn.view().clone().into_range(crate::KeyRange(range)).copying(copied)
}

/// Whether `key` comes before `other`, seen from one side.
pub(super) fn precedes(key: &[u8], other: &[u8], side: Side) -> bool {
    if side == Side::Front { key < other } else { key > other }
}

/// Whether `key` comes before a half-open range, seen from one side.
fn is_before(key: &[u8], range: &KeyRange, side: Side) -> bool {
    match side {
        Side::Front => key < &range.start[..],
        Side::Back => matches!(&range.end, End::Before(end) if key >= &end[..]),
    }
}

/// The part of a range from one side up to and including `key`.
pub(super) fn up_to(range: KeyRange, key: &[u8], side: Side) -> KeyRange {
    match side {
        Side::Front => KeyRange { end: End::Before(successor(key)), ..range },
        Side::Back => KeyRange { start: Bytes::copy_from_slice(key), ..range },
    }
}

/// The part of a half-open range from one side up to `key` and without it, unless that is nothing.
pub(super) fn before(range: KeyRange, key: &[u8], side: Side) -> Option<KeyRange> {
    beyond(range, key, side.opposite())
}

/// The part of a range from `key` on, seen from one side.
fn starting_at(range: KeyRange, key: &[u8], side: Side) -> KeyRange {
    up_to(range, key, side.opposite())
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
