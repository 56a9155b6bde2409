//! Segments, the values of the bucket `segments`. Their key is the lowest key that they cover.
//!
//! ```text
//! swept       varint main, varint sub: the runs have what the records below this revision have left
//! arrived     varint: the bytes that count toward the next fold
//! start       varint length, and the segment's key again
//! end         varint length, and the key of the next segment; empty in the last one
//! runs        the base run first and the newest delta last, each of 48 bytes, little endian:
//!             id u64, generation u64, data bytes u64,
//!             stored bytes u32, entries u32, weight i32, unknown u32, leased u32, merges u32
//! ```
//!
//! The segments cover all keys. A segment without keys has no run.

use std::ops::Bound;

use crate::error::Error;
use crate::mvcc::inconsistencies::{display_key, inconsistent};
use crate::mvcc::layout::long_keys::MAX_SHORT_KEY_BYTES;
use crate::mvcc::layout::varint;
use crate::mvcc::{Contents, Revision};
use crate::schema;

const RUN_INFO_BYTES: usize = 48;
const WIDE_FIELDS_BYTES: usize = 24;

/// What a segment knows about one of its runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RunInfo {
    pub(super) id: u64,
    /// For `Tree::delete_unread`.
    pub(super) generation: u64,
    /// The size of the entries before compression.
    pub(super) data_bytes: u64,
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
}

impl RunInfo {
    #[inline]
    fn decode(bytes: &[u8; RUN_INFO_BYTES]) -> RunInfo {
        let wide = |index: usize| u64::from_le_bytes(bytes.as_chunks().0[index]);
        let narrow = |index: usize| u32::from_le_bytes(bytes[WIDE_FIELDS_BYTES..].as_chunks().0[index]);
        RunInfo {
            id: wide(0),
            generation: wide(1),
            data_bytes: wide(2),
            stored_bytes: narrow(0),
            entries: narrow(1),
            weight: narrow(2).cast_signed(),
            unknown: narrow(3),
            leased: narrow(4),
            merges: narrow(5),
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let RunInfo { id, generation, data_bytes, stored_bytes, entries, weight, unknown, leased, merges } =
            *self;
        out.extend([id, generation, data_bytes].into_iter().flat_map(u64::to_le_bytes));
        let narrow = [stored_bytes, entries, weight.cast_unsigned(), unknown, leased, merges];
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
            let len =
                usize::try_from(varint::take(&mut rest)?).ok().filter(|len| *len <= MAX_SHORT_KEY_BYTES)?;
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

    #[inline]
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.start <= key && self.end.is_none_or(|end| key < end)
    }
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

impl<'v> Contents<'v> {
    /// The segment that covers `key`. The store must have a base.
    #[inline]
    pub(super) fn segment_of(&self, key: &[u8]) -> Result<Segment<'v>, Error> {
        let bucket = self.bucket(schema::SEGMENTS);
        let found = bucket.floor_key(key)?.ok_or_else(|| malformed_segment(key))?;
        let segment = Segment::decode(bucket.value(found.value())?);
        segment.filter(|segment| segment.contains(key)).ok_or_else(|| malformed_segment(key))
    }

    /// The segment that covers the keys just below `end`, or the last one. `None` for the empty key.
    pub(super) fn segment_before(&self, end: Option<&[u8]>) -> Result<Option<Segment<'v>>, Error> {
        let mut cursor = self.cursor(schema::SEGMENTS);
        let found = match end {
            Some(end) => cursor.seek_before(end)?,
            None => cursor.last()?,
        };
        if !found {
            return Ok(None);
        }
        let segment = Segment::decode(cursor.value()?).filter(|segment| segment.start == cursor.key());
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
            let found = if std::mem::take(&mut is_first) { cursor.seek(next)? } else { cursor.next()? };
            let decoded = if found { Segment::decode(cursor.value()?) } else { None };
            segment =
                decoded.filter(|segment| segment.start == next).ok_or_else(|| malformed_segment(next))?;
        }
    }
}
