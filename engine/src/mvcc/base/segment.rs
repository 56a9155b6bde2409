//! Segments, the values of the bucket `segments`. Their key is the lowest key that they cover. If that is long, it
//! is cut and labeled as in the bucket `keys` (`layout/long_keys.rs`), but with labels of its own.
//!
//! ```text
//! swept       varint main, varint sub: the runs have what the records below this revision have left
//! arrived     varint: the bytes that count toward the next fold
//! start       varint length, and the lowest key
//! end         varint length, and the start of the next segment; empty in the last one
//! runs        the base run first and the newest delta last, each of 60 bytes, little endian:
//!             id u64, generation u64, data bytes u64, live bytes u64,
//!             stored bytes u32, entries u32, weight i32, unknown u32, leased u32, merges u32, kept u32
//! ```
//!
//! The segments cover all keys. A segment without keys has no run. Before the first step the bucket is empty, which
//! stands for one such segment.

use std::borrow::Cow;
use std::ops::Bound;

use crate::btree::Weight;
use crate::error::Error;
use crate::mvcc::inconsistencies::{display_key, inconsistent};
use crate::mvcc::layout::long_keys::{LabelPosition, MAX_SHORT_KEY_BYTES, is_long, labeled};
use crate::mvcc::layout::{labels, varint};
use crate::mvcc::{Contents, KeyRange, Revision, Store};
use crate::schema;

const RUN_INFO_BYTES: usize = 60;
const WIDE_FIELDS_BYTES: usize = 32;
/// The segment of a base without a step so far.
const FIRST_SEGMENT: &[u8] = &[0; 5];

/// What a segment knows about one of its runs.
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

/// A stored segment.
#[derive(Clone, Copy)]
pub(super) struct Segment<'v> {
    pub(super) bytes: &'v [u8],
    pub(super) swept: Revision,
    pub(super) arrived: u64,
    pub(super) start: &'v [u8],
    /// `None` in the last segment.
    pub(super) end: Option<&'v [u8]>,
    runs: &'v [[u8; RUN_INFO_BYTES]],
}

impl<'v> Segment<'v> {
    /// `None` if the bytes are malformed.
    #[inline]
    pub(super) fn decode(bytes: &'v [u8]) -> Option<Segment<'v>> {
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
        Some(Segment { bytes, swept, arrived, start, end, runs })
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

    /// Whether the bucket may have the segment under this key.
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

/// The bounds of the keys from `start` to before `end`.
pub(super) fn bounds<'k>(start: &'k [u8], end: Option<&'k [u8]>) -> (Bound<&'k [u8]>, Bound<&'k [u8]>) {
    (Bound::Included(start), end.map_or(Bound::Unbounded, Bound::Excluded))
}

/// A segment that the tree does not have yet.
#[derive(Default)]
pub(super) struct NewSegment {
    pub(super) swept: Revision,
    pub(super) arrived: u64,
    pub(super) start: Vec<u8>,
    pub(super) end: Option<Vec<u8>>,
    pub(super) runs: Vec<RunInfo>,
}

impl NewSegment {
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
pub(super) fn malformed_segment(key: &[u8]) -> Error {
    inconsistent(format_args!("the segment of key \"{}\" is missing or malformed", display_key(key)))
}

impl Store {
    /// Adds a segment, or replaces the one with the same start.
    pub(super) fn put_segment(&mut self, segment: &NewSegment) -> Result<(), Error> {
        let encoded = segment.encode();
        let key =
            if is_long(&segment.start) { self.label_segment(&segment.start)? } else { segment.start.clone() };
        self.tree.put(schema::SEGMENTS, &key, &encoded, Weight::Live)?;
        self.sweep.note_segment(&Segment::decode(&encoded).expect("it was just encoded"));
        Ok(())
    }

    pub(super) fn delete_segment(&mut self, start: &[u8]) -> Result<(), Error> {
        let key = self.contents().segment_bound_of(start)?;
        self.tree.delete(schema::SEGMENTS, &key).map(drop)
    }

    /// The tree key for a segment with a long start.
    fn label_segment(&mut self, start: &[u8]) -> Result<Vec<u8>, Error> {
        let label_at = |at: &LabelPosition<'_>| {
            at.found.map(|(label, _)| label).or_else(|| labels::between(at.below, at.above))
        };
        let position = self.contents().find_segment_label(start)?;
        let (mut label, below) = (label_at(&position), position.below);
        if label.is_none() {
            self.relabel(schema::SEGMENTS, &start[..MAX_SHORT_KEY_BYTES], below)?;
            label = label_at(&self.contents().find_segment_label(start)?);
        }
        Ok(labeled(start, label.ok_or_else(|| malformed_segment(start))?))
    }
}

impl<'v> Contents<'v> {
    /// The only segment, while the bucket has none.
    fn unstored_segment(&self) -> Option<Segment<'v>> {
        let is_new = self.bucket(schema::SEGMENTS).root.count == 0 && self.base()?.next_run == 0;
        Segment::decode(FIRST_SEGMENT).filter(|_| is_new)
    }

    /// The position of a long key among the starts of the segments.
    #[cold]
    fn find_segment_label(&self, key: &[u8]) -> Result<LabelPosition<'v>, Error> {
        let bucket = self.bucket(schema::SEGMENTS);
        let mut at = LabelPosition { found: None, below: labels::NONE_BELOW, above: labels::NONE_ABOVE };
        let mut tree_key = Vec::new();
        bucket.bisect(&labeled(key, labels::NONE_BELOW), &labeled(key, labels::NONE_ABOVE), |entry| {
            entry.key(&mut tree_key);
            let Some(label) = label_of(&tree_key, key) else { return Ok(false) };
            let segment =
                Segment::decode(bucket.value(entry.value())?).ok_or_else(|| malformed_segment(key))?;
            if segment.start < key {
                at.below = label;
            } else {
                at.above = label;
                at.found = (segment.start == key).then_some((label, segment.bytes));
            }
            Ok(segment.start < key)
        })?;
        Ok(at)
    }

    /// The tree key that separates the segments that start below `key` from the others.
    fn segment_bound_of<'k>(&self, key: &'k [u8]) -> Result<Cow<'k, [u8]>, Error> {
        Ok(if is_long(key) { labeled(key, self.find_segment_label(key)?.above).into() } else { key.into() })
    }

    /// The range of the bucket `keys` that has the heads from `start` to before `end`.
    pub(super) fn heads_between(&self, start: &[u8], end: Option<&[u8]>) -> Result<KeyRange, Error> {
        self.tree_range_of(&KeyRange::between(start, end))
    }

    /// The segment that covers `key`. The store must have a base.
    #[inline]
    pub(super) fn segment_of(&self, key: &[u8]) -> Result<Segment<'v>, Error> {
        let bucket = self.bucket(schema::SEGMENTS);
        let found = if is_long(key) {
            let LabelPosition { found, below, .. } = self.find_segment_label(key)?;
            bucket.floor_key(&labeled(key, found.map_or(below, |(label, _)| label)))?
        } else {
            bucket.floor_key(key)?
        };
        let Some(found) = found else { return self.unstored_segment().ok_or_else(|| malformed_segment(key)) };
        let segment = Segment::decode(bucket.value(found.value())?);
        segment.filter(|segment| segment.contains(key)).ok_or_else(|| malformed_segment(key))
    }

    /// The segment that covers the keys just below `end`, or the last one. `None` for the empty key.
    pub(super) fn segment_before(&self, end: Option<&[u8]>) -> Result<Option<Segment<'v>>, Error> {
        let mut cursor = self.cursor(schema::SEGMENTS);
        let found = match end {
            Some(end) => cursor.seek_before(&self.segment_bound_of(end)?)?,
            None => cursor.last()?,
        };
        if !found {
            return Ok(self.unstored_segment().filter(|_| end != Some(b"")));
        }
        let segment = Segment::decode(cursor.value()?).filter(|segment| segment.has_tree_key(cursor.key()));
        segment.map(Some).ok_or_else(|| malformed_segment(cursor.key()))
    }

    /// Calls `visit` for each segment that covers keys from `start` to before `end`.
    pub(super) fn visit_segments(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        mut visit: impl FnMut(Segment<'v>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut segment = self.segment_of(start)?;
        let mut cursor = self.cursor(schema::SEGMENTS);
        let mut is_first = true;
        loop {
            visit(segment)?;
            let Some(next) = segment.end.filter(|next| end.is_none_or(|end| *next < end)) else {
                return Ok(());
            };
            let found = if std::mem::take(&mut is_first) {
                cursor.seek(&self.segment_bound_of(next)?)?
            } else {
                cursor.next()?
            };
            let decoded = if found { Segment::decode(cursor.value()?) } else { None };
            segment =
                decoded.filter(|segment| segment.start == next).ok_or_else(|| malformed_segment(next))?;
        }
    }
}
