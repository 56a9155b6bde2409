//! The bytes that each key and its history take, counted as the lengths of keys and values.
//!
//! The history of a key is its changes after the compact revision and its value at that revision, except its current
//! value. So the sizes do not depend on how far a compaction has come.

use std::ops::ControlFlow;

use super::contents::{Contents, inconsistent, malformed_head, misplaced_record};
use super::records::first_of;
use crate::btree::{Direction, Skip};
use crate::error::Error;
use crate::mmap::prefetch;
use crate::mvcc::layout::extent::Extent;
use crate::mvcc::layout::head::Newest;
use crate::mvcc::layout::record::{KeyValue, Record};
use crate::mvcc::layout::varint;
use crate::mvcc::{End, KeyRange, Revision, StoredRecord};
use crate::schema;

/// The keys whose records are read from the device together.
const FETCH_KEYS: usize = 32;
/// The changes whose previous records are looked up together.
const CHANGES_PER_BATCH: usize = 16;
/// The links, the key and the length of the value usually lie within these bytes of a record.
const RECORD_HEAD_BYTES: usize = 128;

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

impl Contents<'_> {
    /// Calls `each` for every key of `range` that exists or has history, in order, until it breaks. For a key that was
    /// written only once, this reads only its head.
    pub fn key_sizes(
        &self,
        range: &KeyRange,
        each: impl FnMut(&[u8], KeySizes) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, Error> {
        self.measure_heads(range, Self::sizes_of, each)
    }

    /// Calls `each` with the sizes that `sizes_of` finds for a key and its head, unless they are all zero.
    pub(super) fn measure_heads(
        &self,
        range: &KeyRange,
        sizes_of: impl Fn(&Self, &[u8], &[u8]) -> Result<KeySizes, Error>,
        mut each: impl FnMut(&[u8], KeySizes) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, Error> {
        let range = if range.is_long() { self.tree_range_of(range)? } else { range.clone() };
        let mut cursor = self.cursor(schema::KEYS);
        let mut entry = Vec::new();
        let mut found = !range.is_empty() && cursor.seek(&range.start)?;
        while let Some((leaf, first)) = cursor.leaf().filter(|_| found) {
            let end = match &range.end {
                End::Single => leaf.search(&range.start).map_or(first, |found| found + 1),
                End::Before(end) => leaf.search(end).unwrap_or_else(|before| before),
                End::Unbounded => leaf.len(),
            };
            cursor.prefetch_next_leaf(Direction::Forward);
            for index in first..end {
                if (index - first).is_multiple_of(FETCH_KEYS) && self.is_cold() {
                    self.for_scan().fetch_each((index..end).take(FETCH_KEYS).collect(), |contents, index| {
                        let head = contents.value(leaf.value(*index))?;
                        leaf.key(*index, &mut entry);
                        sizes_of(&contents, contents.full_key(&entry, head)?, head).map(drop)
                    });
                }
                let head = self.value(leaf.value(index))?;
                leaf.key(index, &mut entry);
                let key = self.full_key(&entry, head)?;
                let sizes = sizes_of(self, key, head)?;
                if sizes != KeySizes::default() && each(key, sizes).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            found = end == leaf.len() && cursor.next_leaf(Direction::Forward, Skip::Nothing)?;
        }
        Ok(ControlFlow::Continue(()))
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
            for (record, previous) in batch.iter().zip(self.find_together(links)) {
                let Some(record) = record else { return Ok(()) };
                let previous = if previous.is_some() { previous } else { self.previous_of(record)? };
                let (key, effect) = effect_of(record, previous)?;
                if each(record.revision.main, key, effect).is_break() {
                    return Ok(());
                }
            }
        }
    }

    #[inline]
    fn sizes_of(&self, key: &[u8], head: &[u8]) -> Result<KeySizes, Error> {
        let (newest, mut rest) = Newest::decode(head).ok_or_else(|| malformed_head(key))?;
        let ordinal = varint::take(&mut rest).ok_or_else(|| malformed_head(key))?;
        if ordinal == 1 && !newest.deleted {
            let value = value_len(key, &newest, 0).ok_or_else(|| malformed_head(key))?;
            return Ok(KeySizes { keys: 1, live_bytes: (key.len() + value) as i64, history_bytes: 0 });
        }
        self.sizes_from_records(&newest)
    }

    fn sizes_from_records(&self, Newest { head, deleted, location }: &Newest) -> Result<KeySizes, Error> {
        let revision = Revision::new(head.modified, head.sub);
        let mut sizes = KeySizes::default();
        if revision.main <= self.compact_revision() {
            if !deleted {
                let event = self.newest_event(head, *location)?.ok_or_else(|| misplaced_record(head))?;
                (sizes.keys, sizes.live_bytes) = (1, measure(event.bytes, revision)?.1);
            }
            return Ok(sizes);
        }
        let mut record = self.record(revision)?;
        match measure(record.event(), revision)?.1 {
            bytes if *deleted => sizes.history_bytes = bytes,
            bytes => (sizes.keys, sizes.live_bytes) = (1, bytes),
        }
        // Links lead strictly backwards.
        while record.revision.main > self.compact_revision() {
            let Some(previous) = self.previous_of(&record)? else { break };
            sizes.history_bytes += measure(previous.event(), previous.revision)?.1;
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
        values.iter().flatten().for_each(|(.., value)| prefetch(bucket.shared.first_bytes(*value)));
        let extents = values.map(|found| {
            let (revision, first, value) = found?;
            Some((revision, Extent::parse(first, bucket.value(value).ok()?)?))
        });
        extents.iter().flatten().for_each(|(revision, extent)| prefetch(extent.first_probe(*revision)));
        let records =
            extents.map(|found| found.and_then(|(revision, extent)| extent.record(extent.find(revision)?)));
        records
            .iter()
            .flatten()
            .for_each(|(_, bytes)| prefetch(&bytes[..bytes.len().min(RECORD_HEAD_BYTES)]));
        records.map(|found| found.and_then(|(revision, bytes)| Record::parse(revision, bytes)))
    }

    /// The previous record of a change after the compact revision, unless it is a compacted deletion.
    pub(super) fn previous_of(&self, record: &Record<'v>) -> Result<Option<Record<'v>>, Error> {
        let Some(link) = record.previous() else { return Ok(None) };
        let revision = record.revision;
        let link =
            link.map_err(|_| inconsistent(format_args!("revision {revision:?} has an invalid link")))?;
        if link.main > self.compact_revision() {
            return self.record(link).map(Some);
        }
        Ok(self.find_record(link)?.filter(|previous| !previous.is_tombstone()))
    }
}

/// The key of a change, and how it moves the key's sizes.
pub(super) fn effect_of<'v>(
    record: &Record<'v>,
    previous: Option<Record<'v>>,
) -> Result<(&'v [u8], KeySizes), Error> {
    let (key, bytes) = measure(record.event(), record.revision)?;
    let replaced = previous.filter(|previous| !previous.is_tombstone());
    let old = replaced.map_or(Ok((key, 0)), |old| measure(old.event(), old.revision))?.1;
    let effect = match record.is_tombstone() {
        true => KeySizes { keys: -i64::from(old > 0), live_bytes: -old, history_bytes: old + bytes },
        false => KeySizes { keys: i64::from(old == 0), live_bytes: bytes - old, history_bytes: old },
    };
    Ok((key, effect))
}

/// The key of an event, and the length of its key and value.
pub(super) fn measure(event: &[u8], revision: Revision) -> Result<(&[u8], i64), Error> {
    let kv = KeyValue::parse(event)
        .ok_or_else(|| inconsistent(format_args!("the record of revision {revision:?} is malformed")))?;
    let compressed =
        if kv.is_compressed { StoredRecord { revision, event }.compressed_value_len()? } else { None };
    Ok((kv.key, (kv.key.len() + compressed.unwrap_or(kv.value.len())) as i64))
}

/// The length of the value in a key's newest record. The head knows all of its other bytes except the links, and a key's
/// first record has none.
#[inline]
pub(super) fn value_len(
    key: &[u8],
    Newest { head, location, .. }: &Newest,
    link_bytes: usize,
) -> Option<usize> {
    // A tag and a varint, or nothing for zero.
    let field = |number: u64| if number == 0 { 0 } else { 2 + number.ilog2() as usize / 7 };
    let numbers = [head.create, head.modified, head.version, head.lease].map(|number| field(number as u64));
    let others = 1 + link_bytes + field(key.len() as u64) + key.len() + numbers.iter().sum::<usize>();
    let rest = (location.len as usize).checked_sub(others)?;
    (0..=6).filter_map(|prefix| rest.checked_sub(prefix)).find(|&len| field(len as u64) + len == rest)
}
