//! Both layers as they are stored, for exports, sizes and checks. Ranges have their own, faster merge.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use super::cursor::{BaseCursor, Tombstones};
use super::entry::Entry;
use super::partition::{NewPartition, Partition, RunInfo, malformed_partition};
use super::run::{PAGE_NUMBER_BITS, Run, decode_part, index_key, malformed_run};
use crate::btree::Direction;
use crate::error::Error;
use crate::mvcc::inconsistencies::{display_key, inconsistent};
use crate::mvcc::{Contents, KeyRange};
use crate::schema;

/// A key that at least one layer has.
pub(in crate::mvcc) struct LayeredKey<'k, 'v> {
    pub(in crate::mvcc) key: &'k [u8],
    /// Encoded.
    pub(in crate::mvcc) head: Option<&'v [u8]>,
    /// The entries of all runs, joined.
    pub(in crate::mvcc) entry: Option<Entry<'v>>,
}

impl<'v> Contents<'v> {
    /// Calls `each` for every key of `range` that has a head or an entry, in order, until it breaks.
    pub(in crate::mvcc) fn visit_layers(
        &self,
        range: &KeyRange,
        mut each: impl FnMut(LayeredKey<'_, 'v>) -> Result<ControlFlow<()>, Error>,
    ) -> Result<ControlFlow<()>, Error> {
        let range = range.half_open();
        let tree_range = self.tree_range_of(&range)?;
        let mut entries = BaseCursor::new(range, Direction::Forward, Tombstones::Needed);
        let mut heads = self.cursor(schema::KEYS);
        let mut has_head = heads.seek(&tree_range.start)?;
        loop {
            let is_in_range = has_head && tree_range.ends_after(heads.key());
            let head = if is_in_range { Some(heads.value()?) } else { None };
            let young_key = head.map(|head| self.full_key(heads.key(), head)).transpose()?;
            let entry = entries.peek(self)?;
            let (key, order) = match (young_key, &entry) {
                (None, None) => return Ok(ControlFlow::Continue(())),
                (Some(key), None) => (key, Ordering::Less),
                (None, Some(entry)) => (entry.key, Ordering::Greater),
                (Some(key), Some(entry)) => (key.min(entry.key), key.cmp(entry.key)),
            };

            let (head, entry) = (head.filter(|_| order.is_le()), entry.filter(|_| order.is_ge()));
            if each(LayeredKey { key, head, entry })?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
            if head.is_some() {
                has_head = heads.next()?;
            }
            if entry.is_some() {
                entries.advance();
            }
        }
    }
}

/// Validates a value of the bucket `partitions`.
pub(in crate::mvcc) fn check_partition(key: &[u8], value: &[u8]) -> Result<(), Error> {
    decode_partition(key, value).map(drop)
}

/// A value of the bucket `partitions` for another file, whose generations are unrelated.
pub(in crate::mvcc) fn partition_for_copy(key: &[u8], value: &[u8]) -> Result<Vec<u8>, Error> {
    let partition = decode_partition(key, value)?;
    let Partition { swept, arrived, start, end, .. } = partition;
    let runs = partition.runs().map(|run| RunInfo { generation: 0, ..run }).collect();
    Ok(NewPartition { swept, arrived, start: start.to_vec(), end: end.map(<[u8]>::to_vec), runs }.encode())
}

fn decode_partition<'v>(key: &[u8], value: &'v [u8]) -> Result<Partition<'v>, Error> {
    let is_valid =
        |partition: &Partition<'_>| partition.has_tree_key(key) && partition.contains(partition.start);
    Partition::decode(value).filter(is_valid).ok_or_else(|| malformed_partition(key))
}

/// Validates a value of the bucket `runs`.
pub(in crate::mvcc) fn check_run_value(key: &[u8], value: &[u8]) -> Result<(), Error> {
    let (id, entries) = decode_run_value(key, value)?;
    let entries = entries.unwrap_or_default();
    if !entries.is_sorted_by(|one, next| one.key < next.key) {
        return Err(malformed_run(id));
    }
    entries.iter().try_for_each(|entry| entry.head().map(drop))
}

/// Whether a value of the bucket `runs` may have bytes of a key that `matches`. An index has parts of any keys.
pub(in crate::mvcc) fn run_value_may_have(
    key: &[u8],
    value: &[u8],
    matches: impl Fn(&[u8]) -> bool,
) -> Result<bool, Error> {
    let (_, entries) = decode_run_value(key, value)?;
    Ok(entries.is_none_or(|entries| entries.iter().any(|entry| matches(entry.key))))
}

/// The id of the run, and the entries if the value is a part.
fn decode_run_value<'v>(key: &[u8], value: &'v [u8]) -> Result<(u64, Option<Vec<Entry<'v>>>), Error> {
    let Ok(number) = key.try_into().map(u128::from_be_bytes) else {
        return Err(inconsistent(format_args!("\"{}\" is not the key of a run", display_key(key))));
    };
    let id = (number >> PAGE_NUMBER_BITS) as u64;
    if number == index_key(id) {
        return Run::parse(id, value).map(|_| (id, None)).ok_or_else(|| malformed_run(id));
    }
    let mut entries = Vec::new();
    decode_part(id, value, &mut entries)?;
    Ok((id, Some(entries)))
}
