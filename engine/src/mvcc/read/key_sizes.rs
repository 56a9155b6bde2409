//! The bytes that each key and its history take, counted as the lengths of keys and values.
//!
//! The history of a key is its changes after the compact revision and its value at that revision, except its current
//! value. So the sizes do not depend on how far a compaction has come.

use std::ops::ControlFlow;

use super::contents::Contents;
use super::records::first_of;
use crate::error::Error;
use crate::mmap::prefetch;
use crate::mvcc::base::Numbers;
use crate::mvcc::base::entry::Entry;
use crate::mvcc::base::layers::LayeredKey;
use crate::mvcc::inconsistencies::{invalid_link, malformed_head, malformed_record, misplaced_record};
use crate::mvcc::layout::extent::Extent;
use crate::mvcc::layout::head::{Newest, SKIP_WIDTH, level_of};
use crate::mvcc::layout::record::{FLAGS_BYTES, KeyValue, Record, TAG_BYTES};
use crate::mvcc::layout::varint;
use crate::mvcc::{Head, KeyRange, Revision, StoredRecord};
use crate::schema;

/// The heads whose records are read from the device together.
const FETCH_HEADS: usize = 32;
/// The changes whose previous records are looked up together.
const CHANGES_PER_BATCH: usize = 16;
/// The links, the key and the length of the value usually lie within these bytes of a record.
const RECORD_START_BYTES: usize = 128;
/// The most bytes before a value: a tag, and a 32-bit length as a varint.
const MAX_VALUE_PREFIX_BYTES: usize = TAG_BYTES + 5;

/// The sizes of one key, or how a change moves them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeySizes {
    /// 1 if the key exists.
    pub keys: i64,
    /// The key and its current value.
    pub live_bytes: i64,
    /// The key and the value of each earlier put, and the key of each deletion.
    pub history_bytes: i64,
}

impl<'v> Contents<'v> {
    /// Calls `each` for every key of `range` that exists or has history, in order, until it breaks. For a key that was
    /// written only once, this reads only its head, or its entry in the sorted base.
    pub fn key_sizes(
        &self,
        range: &KeyRange,
        each: impl FnMut(&[u8], KeySizes) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, Error> {
        self.measure_heads(range, Self::sizes_of, Self::bytes_of_entry, each)
    }

    /// Calls `each` with the sizes that `sizes_of` finds for a key and its head, unless they are all zero. `bytes_of`
    /// measures a key without a head.
    pub(super) fn measure_heads(
        &self,
        range: &KeyRange,
        sizes_of: impl Fn(&Self, &[u8], &[u8]) -> Result<KeySizes, Error>,
        bytes_of: impl Fn(&Self, Entry<'v>) -> Result<Option<i64>, Error>,
        mut each: impl FnMut(&[u8], KeySizes) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, Error> {
        let mut heads = 0_usize;
        self.for_scan().visit_layers(range, |LayeredKey { key, head, entry }| {
            let sizes = match head {
                Some(head) => {
                    if heads.is_multiple_of(FETCH_HEADS) && self.is_cold() {
                        self.fetch_for_heads(key, range, &sizes_of)?;
                    }
                    heads += 1;
                    sizes_of(self, key, head)?
                }
                None => {
                    let live_bytes = entry.map_or(Ok(None), |entry| bytes_of(self, entry))?;
                    KeySizes {
                        keys: i64::from(live_bytes.is_some()),
                        live_bytes: live_bytes.unwrap_or(0),
                        history_bytes: 0,
                    }
                }
            };
            Ok(if sizes == KeySizes::default() { ControlFlow::Continue(()) } else { each(key, sizes) })
        })
    }

    /// Reads together what `sizes_of` needs for the next heads of `range`, from that of `key` on.
    fn fetch_for_heads(
        &self,
        key: &[u8],
        range: &KeyRange,
        sizes_of: impl Fn(&Self, &[u8], &[u8]) -> Result<KeySizes, Error>,
    ) -> Result<(), Error> {
        let tree_range = self.tree_range_of(&range.half_open())?;
        let mut cursor = self.cursor(schema::KEYS);
        let mut heads = Vec::with_capacity(FETCH_HEADS);
        let mut found = cursor.seek(&self.tree_bound_of(key)?)?;
        while found && heads.len() < FETCH_HEADS && tree_range.ends_after(cursor.key()) {
            heads.push((cursor.key().to_vec(), cursor.value()?));
            found = cursor.next()?;
        }
        self.for_scan().fetch_each(heads, |contents, (tree_key, head)| {
            sizes_of(&contents, contents.full_key(tree_key, head)?, head).map(drop)
        });
        Ok(())
    }

    /// Calls `each` with the main revision, the key and the effect of every change from `from` on, until it breaks.
    /// `from` must be above the compact revision.
    pub fn size_changes(
        &self,
        from: i64,
        mut each: impl FnMut(i64, &[u8], KeySizes) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let mut records = self.records(Revision::new(from, 0));
        loop {
            let mut batch = [None; CHANGES_PER_BATCH];
            for record in &mut batch {
                *record = records.try_next()?;
            }
            let links = batch.each_ref().map(|record| record.as_ref()?.previous()?.ok());
            let previous_records = self.find_together(links);

            for (record, found) in batch.iter().zip(previous_records) {
                let Some(record) = record else { return Ok(()) };
                let previous = if found.is_some() { found } else { self.previous_of(record)? };
                let (key, effect) = self.effect_of(record, previous)?;
                if each(record.revision.main, key, effect).is_break() {
                    return Ok(());
                }
            }
        }
    }

    #[inline]
    pub(in crate::mvcc) fn sizes_of(&self, key: &[u8], head: &[u8]) -> Result<KeySizes, Error> {
        let (newest, mut rest) = Newest::decode(head).ok_or_else(|| malformed_head(key))?;
        let ordinal = varint::take(&mut rest).ok_or_else(|| malformed_head(key))?;
        if ordinal == 1 && !newest.deleted {
            let value = value_len(key, &newest, 0).ok_or_else(|| malformed_head(key))?;
            let may_replace_entry = (newest.link.is_in_base || newest.link.is_blind)
                && newest.head.modified > self.compact_revision();
            let history_bytes = if may_replace_entry { self.bytes_in_base(key)?.unwrap_or(0) } else { 0 };
            return Ok(KeySizes { keys: 1, live_bytes: (key.len() + value) as i64, history_bytes });
        }
        self.sizes_from_records(key, &newest)
    }

    fn sizes_from_records(&self, key: &[u8], newest: &Newest) -> Result<KeySizes, Error> {
        let Newest { head, deleted, location, .. } = newest;
        let revision = head.revision();

        // A key without a change after the compact revision has no history.
        if revision.main <= self.compact_revision() {
            if *deleted {
                return Ok(KeySizes::default());
            }
            let event = self.newest_event(head, *location)?.ok_or_else(|| misplaced_record(head))?;
            let live_bytes = measure(event.bytes, revision)?.bytes;
            return Ok(KeySizes { keys: 1, live_bytes, history_bytes: 0 });
        }

        let mut record = self.record(revision)?;
        let bytes = measure(record.event(), revision)?.bytes;
        let mut sizes = if *deleted {
            KeySizes { keys: 0, live_bytes: 0, history_bytes: bytes }
        } else {
            KeySizes { keys: 1, live_bytes: bytes, history_bytes: 0 }
        };
        // Links lead strictly backward, so this loop ends.
        while record.revision.main > self.compact_revision() {
            let Some(previous) = self.previous_of(&record)? else {
                sizes.history_bytes += self.bytes_in_base(key)?.unwrap_or(0);
                break;
            };
            if previous.is_tombstone() && previous.revision.main <= self.compact_revision() {
                break;
            }
            sizes.history_bytes += measure(previous.event(), previous.revision)?.bytes;
            record = previous;
        }
        Ok(sizes)
    }
}

impl<'v> Contents<'v> {
    /// Looks up all records step by step, so that their cache misses overlap. It leaves those in the open extent, and
    /// all errors, to a single lookup.
    fn find_together<const N: usize>(&self, revisions: [Option<Revision>; N]) -> [Option<Record<'v>>; N] {
        let bucket = self.bucket(schema::REVISIONS);
        let end = self.open_extent().map_or(Revision::END, |open| open.first);

        let values = revisions.map(|revision| {
            let revision = revision.filter(|revision| *revision < end)?;
            let found = bucket.floor(revision.to_number()).ok()??;
            Some((revision, first_of(found).ok()?, found.value()))
        });
        for (_, _, value) in values.iter().flatten() {
            bucket.pager.prefetch_value(*value);
        }

        let extents = values.map(|found| {
            let (revision, first, value) = found?;
            let bytes = bucket.value(value).ok()?;
            Some((revision, Extent::parse(first, bytes)?))
        });
        for (revision, extent) in extents.iter().flatten() {
            prefetch(extent.first_probe(*revision));
        }

        let records = extents.map(|found| {
            let (revision, extent) = found?;
            extent.record(extent.find(revision)?)
        });
        for (_, bytes) in records.iter().flatten() {
            prefetch(&bytes[..bytes.len().min(RECORD_START_BYTES)]);
        }

        records.map(|found| {
            let (revision, bytes) = found?;
            Record::parse(revision, bytes)
        })
    }

    /// The previous record of a change after the compact revision. If there is none, the sorted base may have it.
    fn previous_of(&self, record: &Record<'v>) -> Result<Option<Record<'v>>, Error> {
        let Some(link) = record.previous() else { return Ok(None) };
        let link = link.map_err(|_| invalid_link(record.revision))?;
        self.record_if_kept(link)
    }

    /// The length of a key and its value in the sorted base, if that has the key.
    fn bytes_in_base(&self, key: &[u8]) -> Result<Option<i64>, Error> {
        self.base_entry(key, Numbers::Unused)?.map_or(Ok(None), |entry| self.bytes_of_entry(entry))
    }

    fn bytes_of_entry(&self, entry: Entry<'v>) -> Result<Option<i64>, Error> {
        let value_len = entry.state()?.map(|state| state.item(entry.key, *self).value_len()).transpose()?;
        Ok(value_len.map(|value_len| (entry.key.len() + value_len) as i64))
    }

    /// A store that exceeds its memory does not read a value that is kept in its extent.
    fn live_bytes_of_entry(&self, entry: Entry<'v>) -> Result<Option<i64>, Error> {
        if entry.is_tombstone() || !self.exceeds_memory() {
            return self.bytes_of_entry(entry);
        }
        Ok(Some(entry.live_bytes()?.cast_signed()))
    }

    /// The key of a change, and how it moves the key's sizes.
    fn effect_of(
        &self,
        record: &Record<'v>,
        previous: Option<Record<'v>>,
    ) -> Result<(&'v [u8], KeySizes), Error> {
        let Measured { key, bytes } = measure(record.event(), record.revision)?;
        let old_bytes = match previous {
            Some(old) if old.is_tombstone() => 0,
            Some(old) => measure(old.event(), old.revision)?.bytes,
            None => self.bytes_in_base(key)?.unwrap_or(0),
        };
        let existed = old_bytes > 0;
        let effect = if record.is_tombstone() {
            let keys = if existed { -1 } else { 0 };
            KeySizes { keys, live_bytes: -old_bytes, history_bytes: old_bytes + bytes }
        } else {
            let keys = if existed { 0 } else { 1 };
            KeySizes { keys, live_bytes: bytes - old_bytes, history_bytes: old_bytes }
        };
        Ok((key, effect))
    }
}

/// The key and the size of an event.
pub(in crate::mvcc) struct Measured<'e> {
    key: &'e [u8],
    /// The length of the key and of the plain value.
    pub(in crate::mvcc) bytes: i64,
}

pub(in crate::mvcc) fn measure(event: &[u8], revision: Revision) -> Result<Measured<'_>, Error> {
    let kv = KeyValue::parse(event).ok_or_else(|| malformed_record(revision))?;
    let len_if_compressed =
        if kv.is_compressed { StoredRecord { revision, event }.compressed_value_len()? } else { None };
    let value_len = len_if_compressed.unwrap_or(kv.value.len());
    Ok(Measured { key: kv.key, bytes: (kv.key.len() + value_len) as i64 })
}

/// The length of the value in a key's newest record. The head knows all of its other bytes except the links, and a key's
/// first record has none.
#[inline]
pub(super) fn value_len(key: &[u8], newest: &Newest, link_bytes: usize) -> Option<usize> {
    let Newest { head, location, .. } = newest;
    let numbers = [head.create, head.modified, head.version, head.lease];
    let number_bytes: usize = numbers.into_iter().map(|number| field_bytes(number as u64)).sum();
    let key_bytes = field_bytes(key.len() as u64) + key.len();
    let other_bytes = FLAGS_BYTES + link_bytes + key_bytes + number_bytes;
    let value_field_bytes = (location.len as usize).checked_sub(other_bytes)?;

    // The field begins with the value's length, whose own size depends on the result. So each size is tried.
    for prefix_bytes in 0..=MAX_VALUE_PREFIX_BYTES {
        let len = value_field_bytes.checked_sub(prefix_bytes)?;
        if field_bytes(len as u64) == prefix_bytes {
            return Some(len);
        }
    }
    None
}

/// The size of a tag with this number or length. Zero is omitted.
#[inline]
fn field_bytes(number: u64) -> usize {
    if number == 0 { 0 } else { TAG_BYTES + varint::length(number) }
}

/// The sizes of the keys that exist, without their history. In a store that exceeds its memory they come from the index.
///
/// A head has the length of its record, which includes the links to earlier records of the key. Only the record tells
/// how long those are, and reading it loads its whole extent. So such a store estimates the links, and the size of a
/// key that was written more than once can be off by a few bytes.
impl Contents<'_> {
    /// The length of a key and its value; `None` if the key does not exist.
    pub fn live_bytes(&self, key: &[u8]) -> Result<Option<i64>, Error> {
        let Some(head) = self.head(key)? else { return self.bytes_in_base(key) };
        let sizes = self.live_sizes_of(key, head)?;
        Ok((sizes.keys > 0).then_some(sizes.live_bytes))
    }

    /// Calls `each` with every key of `range` that exists and its [`Contents::live_bytes`], in order, until it breaks.
    pub fn live_sizes(
        &self,
        range: &KeyRange,
        mut each: impl FnMut(&[u8], i64) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, Error> {
        self.measure_heads(range, Self::live_sizes_of, Self::live_bytes_of_entry, |key, sizes| {
            each(key, sizes.live_bytes)
        })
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
            let creates =
                record.creates() && !(record.is_blind() && self.base_state(key, Numbers::Unused)?.is_some());
            let keys = i64::from(creates) - i64::from(record.is_tombstone());
            let bytes = || {
                if creates {
                    return Ok(measure(record.event(), revision)?.bytes);
                }
                let (_, effect) = self.effect_of(&record, self.previous_of(&record)?)?;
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
            estimated_live_bytes(key, head)?
        } else {
            let Newest { head, location, .. } = newest;
            let event = self.newest_event(&head, location)?.ok_or_else(|| misplaced_record(&head))?;
            measure(event.bytes, head.revision())?.bytes
        };
        Ok(KeySizes { keys: 1, live_bytes, history_bytes: 0 })
    }
}

/// The length of a key and its value according to its head, or 0 if it is deleted.
pub(in crate::mvcc) fn estimated_live_bytes(key: &[u8], head: &[u8]) -> Result<i64, Error> {
    let (newest, mut rest) = Newest::decode(head).ok_or_else(|| malformed_head(key))?;
    let ordinal =
        varint::take(&mut rest).filter(|ordinal| *ordinal > 0).ok_or_else(|| malformed_head(key))?;
    if newest.deleted {
        return Ok(0);
    }
    // Some lengths of a record are impossible, because the value's own length is a varint. Shorter links are then tried.
    let mut link_bytes = (0..=estimated_link_bytes(&newest.head, ordinal)).rev();
    let value = link_bytes.find_map(|links| value_len(key, &newest, links));
    Ok((key.len() + value.unwrap_or(0)) as i64)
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
