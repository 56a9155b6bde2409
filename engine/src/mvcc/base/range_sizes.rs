//! The sizes of a range of keys, without reading the range.
//!
//! Each run knows the live bytes of its entries. So the sum of a range lacks only the *corrections*: what its heads add,
//! and what heads and deltas hide in the layers below them. A correction needs a lookup. If a range has too many,
//! a sample of them stands for all.

use std::ops::{ControlFlow, Range};

use super::Numbers;
use super::entry::{Entry, Older};
use super::partition::Partition;
use super::run::{KeyHash, Run};
use crate::btree::{BucketView, Page};
use crate::error::Error;
use crate::mvcc::inconsistencies::malformed_head;
use crate::mvcc::layout::head::Newest;
use crate::mvcc::read::key_sizes::estimated_live_bytes;
use crate::mvcc::{Contents, KeyRange, KeySizes};
use crate::schema;

/// The samples that are read from the device together.
const FETCHED_SAMPLES: usize = 64;

/// The largest samples of one range.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    pub(super) pages: usize,
    pub(super) lookups: usize,
}

impl Budget {
    const CACHED: Budget = Budget { pages: 4 << 10, lookups: 32 << 10 };
    const COLD: Budget = Budget { pages: 1 << 10, lookups: 4 << 10 };
}

/// Items, each with the number of items for which it stands.
struct Sample<T>(Vec<(T, i64)>);

impl<T: Clone> Sample<T> {
    /// Keeps one item of each of `max` equal parts. It is a random one, because the items may have a period.
    fn thin(self, max: usize) -> Sample<T> {
        let len = self.0.len();
        if len <= max {
            return self;
        }
        let pick = |part: usize| {
            let Range { start, end } = part * len / max..(part + 1) * len / max;
            let (item, weight) = &self.0[start + KeyHash::of(&part.to_le_bytes()).0 as usize % (end - start)];
            (item.clone(), weight.saturating_mul((end - start) as i64))
        };
        Sample((0..max).map(pick).collect())
    }
}

impl KeySizes {
    fn add(&mut self, other: KeySizes, times: i64) {
        let add = |sum: i64, part: i64| sum.saturating_add(part.saturating_mul(times));
        self.keys = add(self.keys, other.keys);
        self.live_bytes = add(self.live_bytes, other.live_bytes);
        self.history_bytes = add(self.history_bytes, other.history_bytes);
    }

    /// The correction for a key of the layers below with this size, or of none for 0. A weight of `older` has counted it.
    fn hiding(bytes: u64, older: Older) -> KeySizes {
        let keys = -i64::from(bytes > 0 && older == Older::Unknown);
        KeySizes { keys, live_bytes: -bytes.cast_signed(), history_bytes: 0 }
    }
}

/// A run of a partition, by its index.
type Layer<'v> = (Partition<'v>, usize);

impl<'v> Contents<'v> {
    /// The sum of [`Contents::key_sizes`] over a range, in a time that hardly depends on its size.
    ///
    /// A key that was written more than once can be off by a few bytes. If more than some thousand keys have changed since
    /// their last fold, the bytes are estimated from a sample of those. After blind puts, the number of keys is too.
    pub fn range_sizes(&self, range: &KeyRange) -> Result<KeySizes, Error> {
        self.range_sizes_within(range, if self.is_cold() { Budget::COLD } else { Budget::CACHED })
    }

    pub(super) fn range_sizes_within(&self, range: &KeyRange, budget: Budget) -> Result<KeySizes, Error> {
        let range = range.half_open();
        let mut sum = KeySizes::default();
        if range.is_empty() {
            return Ok(sum);
        }
        let contents = self.for_scan();
        contents.add_heads(&self.tree_range_of(&range)?, budget, &mut sum)?;
        let deltas = contents.add_runs(&range, &mut sum)?;
        contents.correct_deltas(&range, deltas, budget, &mut sum)?;
        let live_bytes = if sum.keys > 0 { sum.live_bytes.max(0) } else { 0 };
        Ok(KeySizes { keys: sum.keys.max(0), live_bytes, history_bytes: sum.history_bytes })
    }

    /// The lowest key from `from` on that either layer has. It may be deleted.
    pub fn first_stored_key(&self, from: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let mut first = None;
        let range = KeyRange::between(from, None);
        _ = self.visit_layers(&range, |layered| {
            first = Some(layered.key.to_vec());
            Ok(ControlFlow::Break(()))
        })?;
        Ok(first)
    }

    /// Calls `take` with the result of `read` for each item, and with its weight.
    fn read_sample<T, R>(
        &self,
        sample: &Sample<T>,
        read: impl Fn(&Contents<'v>, &T) -> Result<R, Error>,
        mut take: impl FnMut(R, i64),
    ) -> Result<(), Error> {
        for items in sample.0.chunks(FETCHED_SAMPLES) {
            if self.is_cold() {
                self.fetch_each(items.iter().collect(), |contents, (item, _)| {
                    read(&contents, item).map(drop)
                });
            }
            for (item, weight) in items {
                take(read(self, item)?, *weight);
            }
        }
        Ok(())
    }

    /// The leaves that have the heads of a range of tree keys.
    fn sample_leaves(&self, heads: &KeyRange, budget: Budget) -> Result<Sample<Page<'v>>, Error> {
        let Some(root) = self.bucket(schema::KEYS).root_page()? else { return Ok(Sample(Vec::new())) };
        let mut pages = Sample(vec![(root, 1)]);
        for _ in 0..root.level() {
            let mut children = Vec::new();
            for (branch, weight) in pages.0.drain(..) {
                let last =
                    heads.end_key().map_or(branch.len().saturating_sub(1), |end| branch.child_for(end));
                children
                    .extend((branch.child_for(&heads.start)..=last).map(|index| ((branch, index), weight)));
            }
            self.read_sample(
                &Sample(children).thin(budget.pages),
                |contents, (branch, index)| contents.bucket(schema::KEYS).child(*branch, *index),
                |page, weight| pages.0.push((page, weight)),
            )?;
        }
        Ok(pages)
    }

    fn add_heads(&self, heads: &KeyRange, budget: Budget, sum: &mut KeySizes) -> Result<(), Error> {
        sum.keys += self.young_weight(heads)?;
        let mut to_correct = Vec::new();
        let mut tree_key = Vec::new();
        for (leaf, weight) in self.sample_leaves(heads, budget)?.0 {
            let end = heads.end_key().map_or(leaf.len(), |end| leaf.lower_bound(end));
            for index in leaf.lower_bound(&heads.start)..end {
                leaf.key(index, &mut tree_key);
                let head = self.value(leaf.value(index))?;
                let key = self.full_key(&tree_key, head)?;
                let (newest, rest) = Newest::decode(head).ok_or_else(|| malformed_head(key))?;
                let live_bytes = estimated_live_bytes(key, head)?;
                sum.add(KeySizes { live_bytes, ..KeySizes::default() }, weight);
                let has_history = newest.head.modified > self.compact_revision()
                    && (newest.deleted || !Newest::is_only_record(rest));
                if has_history || newest.link.is_in_base || newest.link.is_blind {
                    to_correct.push(((leaf, index), weight));
                }
            }
        }
        self.read_sample(
            &Sample(to_correct).thin(budget.lookups),
            |contents, (leaf, index)| contents.correct_head(*leaf, *index),
            |correction, weight| sum.add(correction, weight),
        )
    }

    fn correct_head(&self, leaf: Page<'v>, index: usize) -> Result<KeySizes, Error> {
        let mut tree_key = Vec::new();
        leaf.key(index, &mut tree_key);
        let head = self.value(leaf.value(index))?;
        let key = self.full_key(&tree_key, head)?;
        let (newest, _) = Newest::decode(head).ok_or_else(|| malformed_head(key))?;

        let hidden = self.base_entry(key, Numbers::Unused)?.map_or(Ok(0), |entry| entry.live_bytes())?;
        let older = if newest.link.is_in_base { Older::Live } else { Older::Unknown };
        let mut correction = KeySizes::hiding(hidden, older);
        if newest.head.modified > self.compact_revision() {
            let exact = self.sizes_of(key, head)?;
            correction.live_bytes += exact.live_bytes - estimated_live_bytes(key, head)?;
            correction.history_bytes = exact.history_bytes;
        }
        Ok(correction)
    }

    /// Adds the entries of all runs. Returns the deltas that may hide some of them.
    fn add_runs(&self, range: &KeyRange, sum: &mut KeySizes) -> Result<Sample<Layer<'v>>, Error> {
        sum.keys += self.count_base(range)?.weight;
        let bucket = self.bucket(schema::RUNS);
        let mut deltas = Vec::new();
        self.visit_partitions(&range.start, range.end_key(), |partition| {
            let start = Some(&range.start[..]).filter(|start| *start > partition.start);
            let end = range.end_key().filter(|end| partition.contains(end));
            for (index, info) in partition.runs().enumerate() {
                let bytes_below = |key| self.run(info.id)?.live_bytes_below(&bucket, key);
                let bytes = end.map_or(Ok(info.live_bytes), bytes_below)?;
                let live_bytes = bytes.saturating_sub(start.map_or(Ok(0), bytes_below)?).cast_signed();
                sum.add(KeySizes { live_bytes, ..KeySizes::default() }, 1);
                let has_only_new_keys =
                    info.unknown == 0 && i64::from(info.weight) == i64::from(info.entries);
                if index > 0 && !has_only_new_keys {
                    deltas.push(((partition, index), 1));
                }
            }
            Ok(())
        })?;
        Ok(Sample(deltas))
    }

    fn correct_deltas(
        &self,
        range: &KeyRange,
        deltas: Sample<Layer<'v>>,
        budget: Budget,
        sum: &mut KeySizes,
    ) -> Result<(), Error> {
        let run_of = |contents: &Contents<'v>, (partition, index): &Layer<'v>| {
            contents.run(partition.runs().nth(*index).expect("the partition has this run").id)
        };
        let mut rows = Vec::new();
        self.read_sample(
            &deltas.thin(budget.pages),
            |contents, layer| Ok((*layer, run_of(contents, layer)?)),
            |(layer, run), weight| {
                let last = range.end_key().map_or(run.rows() - 1, |end| run.row_of(end));
                rows.extend((run.row_of(&range.start)..=last).map(|row| ((layer, row), weight)));
            },
        )?;

        let mut to_correct = Vec::new();
        self.read_sample(
            &Sample(rows).thin(budget.pages),
            |contents, (layer, row)| {
                Ok((*layer, run_of(contents, layer)?.entries_of_row(&contents.bucket(schema::RUNS), *row)?))
            },
            |(layer, entries), weight| {
                let may_hide =
                    |entry: &&Entry<'_>| entry.older() != Older::Absent && range.contains(entry.key);
                let entries = entries.iter().filter(may_hide);
                to_correct.extend(entries.map(|entry| ((layer, entry.key, entry.older()), weight)));
            },
        )?;

        self.read_sample(
            &Sample(to_correct).thin(budget.lookups),
            |contents, (layer, key, older)| {
                Ok(KeySizes::hiding(contents.live_bytes_under(*layer, key)?, *older))
            },
            |correction, weight| sum.add(correction, weight),
        )
    }

    /// The size of a key in the runs below a delta, or 0.
    fn live_bytes_under(&self, (partition, index): Layer<'v>, key: &[u8]) -> Result<u64, Error> {
        for info in partition.runs().take(index).rev() {
            if let Some(entry) = self.entry_in_run(info.id, key, KeyHash::of(key))? {
                return entry.live_bytes();
            }
        }
        Ok(0)
    }
}

impl<'v> Run<'v> {
    fn entries_of_row(&mut self, bucket: &BucketView<'v>, row: usize) -> Result<Vec<Entry<'v>>, Error> {
        let mut entries = Vec::new();
        let mut place = self.start_of(row);
        let mut rest = self.bytes_of_row(bucket, row)?;
        while let Some((entry, len)) = self.entry(bucket, place, rest)? {
            entries.push(entry);
            place.position += len;
            rest = rest.get(len..).unwrap_or_default();
        }
        Ok(entries)
    }

    /// The live bytes of the entries below `key`.
    fn live_bytes_below(&mut self, bucket: &BucketView<'v>, key: &[u8]) -> Result<u64, Error> {
        let row = self.row_of(key);
        let entries = self.entries_of_row(bucket, row)?;
        let in_row: Result<u64, Error> =
            entries.iter().take_while(|entry| entry.key < key).map(Entry::live_bytes).sum();
        Ok(self.live_bytes_before(row).saturating_add(in_row?))
    }
}
