//! The second pass of a long range with large values, such as a page of pods. Its event loop builds each piece just
//! before it sends it, so the bytes stay in the cache of one core, and no thread is woken for a piece.
//!
//! A loop never waits. If a piece needs the device or memory, has a very large record, or fails, the loop returns the
//! range to its read thread, which sends the rest. That thread also watches the timeouts all the time.

#[cfg(test)]
mod tests;

use bytes::{Bytes, BytesMut};
use engine::{Contents, KeyRange, RecordReader, View};
use state::kv::Failure;
use state::kv::range::{KVS, RangeSummary};
use state::wire;

use super::long_range::Output;
use super::piece_sender::{PIECE_BYTES, PieceSender};

/// As many as a short read may visit on a loop.
const MAX_PIECE_KEYS: usize = 256;
/// With a smaller average, finding the records takes longer than copying them.
pub(super) const MIN_RECORD_BYTES: usize = 1 << 10;
/// The most [`engine::Range::extra_steps`] of the whole range, because one piece may take them all.
pub(super) const MAX_EXTRA_STEPS: usize = 4096;
/// The longest encoding of a [`RangeSummary`].
const MAX_SUMMARY_BYTES: usize = 13;

/// The unsent part of a `RangeResponse` that has whole records in key order, without filters.
pub(super) struct LoopRange {
    pub(super) view: View,
    pub(super) at: i64,
    /// The encoded header, until it is sent.
    pub(super) header: BytesMut,
    pub(super) range: KeyRange,
    pub(super) keys: usize,
    pub(super) summary: RangeSummary,
    pub(super) bytes: usize,
}

impl LoopRange {
    /// Call it on a read thread, with a sender that has written nothing.
    pub(super) async fn send(self, sender: &mut PieceSender) -> Result<(), Failure> {
        let rest = sender.delegate(self).await?;
        if rest.bytes == 0 { Ok(()) } else { Output::new(Some(sender)).write_rest(rest).await }
    }

    /// Call it on the loop. `None`, and no change, if the read thread must continue. That thread also reports errors.
    pub(super) fn next_piece(&mut self) -> Option<Bytes> {
        let mut piece = BytesMut::with_capacity(self.bytes.min(PIECE_BYTES));
        piece.extend_from_slice(&self.header);
        let appended = self.view.contents().if_cached(|view| self.append_records(view, &mut piece));
        let (keys, next_key) = appended.ok()?.ok().filter(|(keys, _)| (1..=self.keys).contains(keys))?;
        if keys == self.keys {
            self.summary.append(&mut piece);
        }
        self.bytes = self.bytes.checked_sub(piece.len())?;
        self.keys -= keys;
        self.range.start = next_key;
        self.header.clear();
        // The budget counts only the length.
        Some(if piece.len() < piece.capacity() / 2 { Bytes::copy_from_slice(&piece) } else { piece.freeze() })
    }

    /// Returns the number of records, and the key at which the range continues.
    fn append_records(
        &self,
        view: Contents<'_>,
        piece: &mut BytesMut,
    ) -> Result<(usize, Bytes), engine::Error> {
        let limit = self.keys.min(MAX_PIECE_KEYS);
        let mut items = view.range(&self.range, self.at).with_record_limit(limit);
        let (mut reader, mut keys) = (RecordReader::new(view), 0);
        while let Some(item) = items.try_next()? {
            let record = item.stored_record()?;
            let length = record.plain_len()?;
            if piece.len() + wire::bytes_len(length) + MAX_SUMMARY_BYTES > PIECE_BYTES {
                return Ok((keys, Bytes::copy_from_slice(item.key)));
            }
            wire::begin_bytes(piece, KVS, length);
            reader.append(record, piece)?;
            keys += 1;
            if keys == limit {
                return Ok((keys, [item.key, &[0]].concat().into()));
            }
        }
        Ok((0, Bytes::new()))
    }
}
