//! Partitions, the values of the bucket `partitions`. Their key is the lowest key that they cover. If that is long, it
//! is cut and labeled as in the bucket `keys` (`layout/long_keys.rs`), but with labels of its own.
//!
//! ```text
//! swept       varint main, varint sub: the runs have what the records below this revision have left
//! arrived     varint: the bytes that count toward the next fold
//! start       varint length, and the lowest key
//! end         varint length, and the start of the next partition; empty in the last one
//! runs        the base run first and the newest delta last, each of 60 bytes, little endian:
//!             id u64, generation u64, data bytes u64, live bytes u64,
//!             stored bytes u32, entries u32, weight i32, unknown u32, leased u32, merges u32, kept u32
//! ```
//!
//! The partitions cover all keys. A partition without keys has no run. Before the first step the bucket is empty, which
//! stands for one such partition.

use std::borrow::Cow;

use super::Sweep;
use crate::btree::Weight;
use crate::error::Error;
use crate::mvcc::inconsistencies::{display_key, inconsistent};
use crate::mvcc::layout::long_keys::{LabelPosition, MAX_SHORT_KEY_BYTES, is_long, labeled};
use crate::mvcc::layout::{labels, varint};
use crate::mvcc::{Contents, KeyRange, Revision, Working};
use crate::schema;

const RUN_INFO_BYTES: usize = 60;
const WIDE_FIELDS_BYTES: usize = 32;
/// The partition of a base without a step so far.
const FIRST_PARTITION: &[u8] = &[0; 5];

/// What a partition knows about one of its runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RunInfo {
    pub(super) id: u64,
    /// For `Tree::delete_unread`.
    pub(super) generation: u64,
    /// The size of the entries before compression.
    pub(super) data_bytes: u64,
    /// The sum of [`Entry::live_bytes`](super::entry::Entry::live_bytes).
    pub(super) live_bytes: u64,
    pub(super) stored_bytes: u32,
    pub(super) entries: u32,
    /// The sum of the entries' weights.
    pub(super) weight: i32,
    /// The entries whose weight may be too high.
    pub(super) unknown: u32,
    /// The entries with a lease.
    pub(super) leased: u32,
    /// How often a delta has been merged with others.
    pub(super) merges: u32,
    /// The entries whose values stay in their extents.
    pub(super) kept: u32,
}

impl RunInfo {
    /// The part of `data_bytes` that compression saves.
    pub(super) fn saved_bytes(&self) -> u64 {
        self.data_bytes.saturating_sub(self.stored_bytes.into())
    }

    #[inline]
    fn decode(bytes: &[u8; RUN_INFO_BYTES]) -> RunInfo {
        let wide = |index: usize| u64::from_le_bytes(bytes.as_chunks().0[index]);
        let narrow = |index: usize| u32::from_le_bytes(bytes[WIDE_FIELDS_BYTES..].as_chunks().0[index]);
        RunInfo {
            id: wide(0),
            generation: wide(1),
            data_bytes: wide(2),
            live_bytes: wide(3),
            stored_bytes: narrow(0),
            entries: narrow(1),
            weight: narrow(2).cast_signed(),
            unknown: narrow(3),
            leased: narrow(4),
            merges: narrow(5),
            kept: narrow(6),
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let RunInfo { stored_bytes, entries, weight, unknown, leased, merges, kept, .. } = *self;
        let wide = [self.id, self.generation, self.data_bytes, self.live_bytes];
        out.extend(wide.into_iter().flat_map(u64::to_le_bytes));
        let narrow = [stored_bytes, entries, weight.cast_unsigned(), unknown, leased, merges, kept];
        out.extend(narrow.into_iter().flat_map(u32::to_le_bytes));
    }
}

/// A stored partition.
#[derive(Clone, Copy)]
pub(super) struct Partition<'v> {
    pub(super) bytes: &'v [u8],
    pub(super) swept: Revision,
    pub(super) arrived: u64,
    pub(super) start: &'v [u8],
    /// `None` in the last partition.
    pub(super) end: Option<&'v [u8]>,
    runs: &'v [[u8; RUN_INFO_BYTES]],
}

impl<'v> Partition<'v> {
    /// `None` if the bytes are malformed.
    #[inline]
    pub(super) fn decode(bytes: &'v [u8]) -> Option<Partition<'v>> {
        let mut rest = bytes;
        let swept = Revision::new(varint::take_i64(&mut rest)?, varint::take_i64(&mut rest)?);
        let arrived = varint::take(&mut rest)?;
        let mut take_key = || {
            let len = usize::try_from(varint::take(&mut rest)?).ok()?;
            rest.split_off(..len)
        };
        let start = take_key()?;
        let end = Some(take_key()?).filter(|end| !end.is_empty());
        let (runs, []) = rest.as_chunks() else { return None };
        Some(Partition { bytes, swept, arrived, start, end, runs })
    }

    /// The base run first, and the newest delta last.
    #[inline]
    pub(super) fn runs(&self) -> impl DoubleEndedIterator<Item = RunInfo> + ExactSizeIterator + use<'v> {
        self.runs.iter().map(RunInfo::decode)
    }

    pub(super) fn has_deltas(&self) -> bool {
        self.runs.len() > 1
    }

    pub(super) fn stored_bytes(&self) -> u64 {
        self.runs().map(|run| u64::from(run.stored_bytes)).sum()
    }

    /// Whether the bucket may have the partition under this key.
    pub(super) fn has_tree_key(&self, key: &[u8]) -> bool {
        if is_long(self.start) { label_of(key, self.start).is_some() } else { self.start == key }
    }

    #[inline]
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.start <= key && self.end.is_none_or(|end| key < end)
    }
}

/// The label of a tree key that has the prefix of the long `key`.
fn label_of(tree_key: &[u8], key: &[u8]) -> Option<u64> {
    tree_key.strip_prefix(&key[..MAX_SHORT_KEY_BYTES]).and_then(labels::decode)
}

/// A partition that the tree does not have yet.
#[derive(Default)]
pub(super) struct NewPartition {
    pub(super) swept: Revision,
    pub(super) arrived: u64,
    pub(super) start: Vec<u8>,
    pub(super) end: Option<Vec<u8>>,
    pub(super) runs: Vec<RunInfo>,
}

impl NewPartition {
    pub(super) fn bounds(&self) -> (&[u8], Option<&[u8]>) {
        (&self.start, self.end.as_deref())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for number in [self.swept.main as u64, self.swept.sub as u64, self.arrived] {
            varint::put(&mut out, number);
        }
        for key in [&self.start[..], self.end.as_deref().unwrap_or_default()] {
            varint::put(&mut out, key.len() as u64);
            out.extend_from_slice(key);
        }
        self.runs.iter().for_each(|run| run.encode(&mut out));
        out
    }
}

#[cold]
pub(super) fn malformed_partition(key: &[u8]) -> Error {
    inconsistent(format_args!("the partition of key \"{}\" is missing or malformed", display_key(key)))
}

impl Sweep {
    /// Adds a partition, or replaces the one with the same start. The caller has taken the tables, for
    /// [`Working::replace_tables`].
    pub(super) fn put_partition(
        &mut self,
        working: &mut Working,
        partition: &NewPartition,
    ) -> Result<(), Error> {
        assert!(working.tables.current.is_none(), "the tables would have the old partition");
        let encoded = partition.encode();
        let key = if is_long(&partition.start) {
            working.label_partition(&partition.start)?
        } else {
            partition.start.clone()
        };
        working.tree.put(schema::PARTITIONS, &key, &encoded, Weight::Live)?;
        self.note_partition(&Partition::decode(&encoded).expect("it was just encoded"));
        Ok(())
    }
}

impl Working {
    pub(super) fn delete_partition(&mut self, start: &[u8]) -> Result<(), Error> {
        let key = self.contents().partition_bound_of(start)?;
        self.tree.delete(schema::PARTITIONS, &key).map(drop)
    }

    /// The tree key for a partition with a long start.
    fn label_partition(&mut self, start: &[u8]) -> Result<Vec<u8>, Error> {
        let label_at = |at: &LabelPosition<'_>| {
            at.found.map(|(label, _)| label).or_else(|| labels::between(at.below, at.above))
        };
        let position = self.contents().find_partition_label(start)?;
        let (mut label, below) = (label_at(&position), position.below);
        if label.is_none() {
            self.relabel(schema::PARTITIONS, &start[..MAX_SHORT_KEY_BYTES], below)?;
            label = label_at(&self.contents().find_partition_label(start)?);
        }
        Ok(labeled(start, label.ok_or_else(|| malformed_partition(start))?))
    }
}

impl<'v> Contents<'v> {
    /// The only partition, while the bucket has none.
    fn unstored_partition(&self) -> Option<Partition<'v>> {
        let is_new = self.bucket(schema::PARTITIONS).root.count == 0 && self.base().next_run == 0;
        Partition::decode(FIRST_PARTITION).filter(|_| is_new)
    }

    /// The position of a long key among the starts of the partitions.
    #[cold]
    fn find_partition_label(&self, key: &[u8]) -> Result<LabelPosition<'v>, Error> {
        let bucket = self.bucket(schema::PARTITIONS);
        let mut at = LabelPosition { found: None, below: labels::NONE_BELOW, above: labels::NONE_ABOVE };
        let mut tree_key = Vec::new();
        bucket.bisect(&labeled(key, labels::NONE_BELOW), &labeled(key, labels::NONE_ABOVE), |entry| {
            entry.key(&mut tree_key);
            let Some(label) = label_of(&tree_key, key) else { return Ok(false) };
            let partition =
                Partition::decode(bucket.value(entry.value())?).ok_or_else(|| malformed_partition(key))?;
            if partition.start < key {
                at.below = label;
            } else {
                at.above = label;
                at.found = (partition.start == key).then_some((label, partition.bytes));
            }
            Ok(partition.start < key)
        })?;
        Ok(at)
    }

    /// The tree key that separates the partitions that start below `key` from the others.
    fn partition_bound_of<'k>(&self, key: &'k [u8]) -> Result<Cow<'k, [u8]>, Error> {
        Ok(if is_long(key) { labeled(key, self.find_partition_label(key)?.above).into() } else { key.into() })
    }

    /// The range of the bucket `keys` that has the heads from `start` to before `end`.
    pub(super) fn heads_between(&self, start: &[u8], end: Option<&[u8]>) -> Result<KeyRange, Error> {
        self.tree_range_of(&KeyRange::between(start, end))
    }

    /// The partition that covers `key`.
    #[inline]
    pub(super) fn partition_of(&self, key: &[u8]) -> Result<Partition<'v>, Error> {
        let bucket = self.bucket(schema::PARTITIONS);
        let found = if is_long(key) {
            let LabelPosition { found, below, .. } = self.find_partition_label(key)?;
            bucket.floor_key(&labeled(key, found.map_or(below, |(label, _)| label)))?
        } else {
            bucket.floor_key(key)?
        };
        let Some(found) = found else {
            return self.unstored_partition().ok_or_else(|| malformed_partition(key));
        };
        let partition = Partition::decode(bucket.value(found.value())?);
        partition.filter(|partition| partition.contains(key)).ok_or_else(|| malformed_partition(key))
    }

    /// The partition that covers the keys just below `end`, or the last one. `None` for the empty key.
    pub(super) fn partition_before(&self, end: Option<&[u8]>) -> Result<Option<Partition<'v>>, Error> {
        let mut cursor = self.cursor(schema::PARTITIONS);
        let found = match end {
            Some(end) => cursor.seek_before(&self.partition_bound_of(end)?)?,
            None => cursor.last()?,
        };
        if !found {
            return Ok(self.unstored_partition().filter(|_| end != Some(b"")));
        }
        let partition =
            Partition::decode(cursor.value()?).filter(|partition| partition.has_tree_key(cursor.key()));
        partition.map(Some).ok_or_else(|| malformed_partition(cursor.key()))
    }

    /// Calls `visit` for each partition that covers keys from `start` to before `end`.
    pub(super) fn visit_partitions(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        mut visit: impl FnMut(Partition<'v>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut partition = self.partition_of(start)?;
        let mut cursor = self.cursor(schema::PARTITIONS);
        let mut is_first = true;
        loop {
            visit(partition)?;
            let Some(next) = partition.end.filter(|next| end.is_none_or(|end| *next < end)) else {
                return Ok(());
            };
            let found = if std::mem::take(&mut is_first) {
                cursor.seek(&self.partition_bound_of(next)?)?
            } else {
                cursor.next()?
            };
            let decoded = if found { Partition::decode(cursor.value()?) } else { None };
            partition = decoded
                .filter(|partition| partition.start == next)
                .ok_or_else(|| malformed_partition(next))?;
        }
    }
}
