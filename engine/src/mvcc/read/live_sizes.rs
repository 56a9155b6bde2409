//! The sizes of the keys that exist, without their history. In a store that exceeds its memory they come from the index.
//!
//! A head has the length of its record, which includes the links to earlier records of the key. Only the record tells
//! how long those are, and reading it loads its whole extent. So such a store estimates the links, and the size of a
//! key that was written more than once can be off by a few bytes.

use std::ops::ControlFlow;

use super::contents::Contents;
use super::key_sizes::{KeySizes, effect_of, measure, value_len};
use crate::error::Error;
use crate::mvcc::inconsistencies::{malformed_head, malformed_record, misplaced_record};
use crate::mvcc::layout::head::{Newest, SKIP_WIDTH, level_of};
use crate::mvcc::layout::varint;
use crate::mvcc::{Head, KeyRange, Revision};

impl Contents<'_> {
    /// The length of a key and its value; `None` if the key does not exist.
    pub fn live_bytes(&self, key: &[u8]) -> Result<Option<i64>, Error> {
        let Some(head) = self.head(key)? else { return Ok(None) };
        let sizes = self.live_sizes_of(key, head)?;
        Ok((sizes.keys > 0).then_some(sizes.live_bytes))
    }

    /// Calls `each` with every key of `range` that exists and its [`Contents::live_bytes`], in order, until it breaks.
    pub fn live_sizes(
        &self,
        range: &KeyRange,
        mut each: impl FnMut(&[u8], i64) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, Error> {
        self.measure_heads(range, Self::live_sizes_of, |key, sizes| each(key, sizes.live_bytes))
    }

    /// Calls `each` for every change from `from` on, until it breaks. `from` must be above the compact revision.
    ///
    /// The arguments are the revision, the key, the growth of the number of keys, and a function that returns the growth
    /// of the live bytes. Only that function reads the previous record of the key.
    pub fn live_changes(
        &self,
        from: Revision,
        mut each: impl FnMut(
            Revision,
            &[u8],
            i64,
            &dyn Fn() -> Result<i64, Error>,
        ) -> Result<ControlFlow<()>, Error>,
    ) -> Result<(), Error> {
        let mut records = self.records(from);
        while let Some(record) = records.try_next()? {
            let revision = record.revision;
            let key = record.key().ok_or_else(|| malformed_record(revision))?;
            let keys = i64::from(record.creates()) - i64::from(record.is_tombstone());
            let bytes = || {
                let previous = if record.creates() { None } else { self.previous_of(&record)? };
                let (_, effect) = effect_of(&record, previous)?;
                Ok(effect.live_bytes)
            };
            if each(revision, key, keys, &bytes)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    fn live_sizes_of(&self, key: &[u8], head: &[u8]) -> Result<KeySizes, Error> {
        let (newest, mut rest) = Newest::decode(head).ok_or_else(|| malformed_head(key))?;
        let ordinal =
            varint::take(&mut rest).filter(|ordinal| *ordinal > 0).ok_or_else(|| malformed_head(key))?;
        if newest.deleted {
            return Ok(KeySizes::default());
        }

        let live_bytes = if ordinal == 1 {
            // A key's first record has no links.
            let value = value_len(key, &newest, 0).ok_or_else(|| malformed_head(key))?;
            (key.len() + value) as i64
        } else if self.exceeds_memory() {
            // Some lengths of a record are impossible, because the value's own length is a varint. Shorter links are
            // then tried.
            let mut link_bytes = (0..=estimated_link_bytes(&newest.head, ordinal)).rev();
            let value = link_bytes.find_map(|links| value_len(key, &newest, links));
            (key.len() + value.unwrap_or(0)) as i64
        } else {
            let Newest { head, location, .. } = newest;
            let event = self.newest_event(&head, location)?.ok_or_else(|| misplaced_record(&head))?;
            measure(event.bytes, head.revision())?.bytes
        };
        Ok(KeySizes { keys: 1, live_bytes, history_bytes: 0 })
    }
}

/// Assumes that the key is written at even intervals, and at the same sub revision.
fn estimated_link_bytes(head: &Head, ordinal: u64) -> usize {
    let age = head.modified.abs_diff(head.create);
    let earlier_puts = head.version.abs_diff(1).max(1);
    let interval = (age / earlier_puts).max(1);

    let mut bytes = 0;
    for level in 0..=level_of(ordinal) as u32 {
        // The link of a level points this many records back, if the key has had so many.
        let width = SKIP_WIDTH.pow(level);
        if width < ordinal {
            bytes += varint::length(interval.saturating_mul(width)) + varint::length(head.sub as u64);
        }
    }
    bytes
}
