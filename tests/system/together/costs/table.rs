//! The table of `COSTS.md`, and the pages that its terms stand for.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use api::mvccpb::KeyValue;
use engine::PageCounts;

use crate::together::model::{INDEXED_KEY_BYTES, KEPT_RECORD_BYTES};

const MANUAL: &str = include_str!("../../../../docs/reference/COSTS.md");

pub(super) const PAGE_BYTES: usize = 4096;
/// The most pages of an extent with several records.
const EXTENT_PAGES: usize = 16;
/// The roots of the buckets, and the paths to both ends of a range.
const FIXED_INDEX_PAGES: usize = 12;
/// The leaves of one key: of its head, its extent and its lease.
const LEAVES_PER_KEY: usize = 3;
/// The bytes of a head or a record, besides its key and value.
const OVERHEAD_BYTES: usize = 48;
/// The indexes of a partition's runs, and their entries at both ends of a range.
const FIXED_BASE_PAGES: usize = 48;

/// What a term allows in each column.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pages {
    pub(super) index: usize,
    pub(super) values: usize,
    /// The part of the index that has values too.
    pub(super) base: usize,
}

impl Pages {
    /// For keys that may be anywhere in the index.
    pub(super) fn of_paths(keys: usize) -> Pages {
        Pages { index: keys * LEAVES_PER_KEY, ..Pages::default() }
    }

    /// For consecutive keys, in leaves that are half full.
    pub(super) fn of_leaves<'k>(keys: impl IntoIterator<Item = &'k [u8]>) -> Pages {
        let bytes: usize =
            keys.into_iter().map(|key| key.len().min(INDEXED_KEY_BYTES) + OVERHEAD_BYTES).sum();
        Pages { index: bytes.div_ceil(PAGE_BYTES / 2), ..Pages::default() }
    }

    /// For the entries that these consecutive versions have in the base.
    pub(super) fn of_entries<'k>(versions: impl IntoIterator<Item = &'k KeyValue>) -> Pages {
        let is_kept = |kv: &KeyValue| kv.key.len() + kv.value.len() >= KEPT_RECORD_BYTES;
        let bytes = |kv| record_bytes(kv) - if is_kept(kv) { kv.value.len() } else { 0 };
        let bytes: usize = versions.into_iter().map(bytes).sum();
        Pages { base: FIXED_BASE_PAGES + bytes * 9 / 8 / PAGE_BYTES, ..Pages::default() }
    }

    /// For the partitions of so many keys in a file of this size.
    pub(super) fn of_partitions(keys: usize, file_bytes: usize) -> Pages {
        let pages = keys * (file_bytes / 20).clamp(192 << 10, 12 << 20) / PAGE_BYTES;
        Pages::of_values(pages)
    }

    pub(super) fn of_values(values: usize) -> Pages {
        Pages { values, ..Pages::default() }
    }

    /// For records that may be anywhere in the history.
    pub(super) fn of_scattered<'k>(versions: impl IntoIterator<Item = &'k KeyValue>) -> Pages {
        let pages = |kv| EXTENT_PAGES.max(record_bytes(kv).div_ceil(PAGE_BYTES));
        Pages::of_values(versions.into_iter().map(pages).sum())
    }

    /// For consecutive records, and the leaves of their keys. Both ends may be within an extent.
    pub(super) fn of_consecutive(versions: &[&KeyValue]) -> Pages {
        let bytes: usize = versions.iter().copied().map(record_bytes).sum();
        Pages { values: bytes * 5 / 4 / PAGE_BYTES + 2 * EXTENT_PAGES, ..Pages::of_paths(versions.len()) }
    }

    pub(super) fn and(self, other: Pages) -> Pages {
        Pages {
            index: self.index + other.index,
            values: self.values + other.values,
            base: self.base + other.base,
        }
    }
}

fn record_bytes(kv: &KeyValue) -> usize {
    kv.key.len() + kv.value.len() + OVERHEAD_BYTES
}

/// A row of the table, with the amounts of an operation. Only the terms that the row names count.
#[derive(Debug)]
pub(super) struct Charge {
    pub(super) row: &'static str,
    pub(super) terms: Vec<(&'static str, Pages)>,
}

pub(super) struct Table {
    /// The cells `index` and `values` of each operation.
    rows: BTreeMap<&'static str, [&'static str; 2]>,
    used: BTreeSet<&'static str>,
}

impl Table {
    pub(super) fn of_manual() -> Table {
        let lines = MANUAL.lines().skip_while(|line| !line.starts_with("| operation |")).skip(2);
        let rows = lines.take_while(|line| !line.is_empty()).map(|line| {
            let cells: Vec<_> = line.split('|').map(str::trim).collect();
            (cells[1], [cells[2], cells[3]])
        });
        Table { rows: rows.collect(), used: BTreeSet::new() }
    }

    /// Fails if more pages were read than the rows and `extra` allow together. The pages of a `dictionary` are allowed
    /// wherever values are.
    pub(super) fn check(
        &mut self,
        read: PageCounts,
        charges: &[Charge],
        extra: Pages,
        dictionary: usize,
    ) -> Result<()> {
        let mut max = Pages { index: FIXED_INDEX_PAGES, ..Pages::default() }.and(extra);
        for charge in charges {
            let [index, values] =
                self.rows.get(charge.row).with_context(|| format!("no row {}", charge.row))?;
            let (index, values) = (sum(index, charge)?, sum(values, charge)?);
            max = max.and(Pages {
                index: index.index,
                values: values.values,
                base: index.base.max(values.base),
            });
            self.used.insert(charge.row);
        }
        // The leaves that lead to the extents.
        max.index += max.values / EXTENT_PAGES;
        max.values += if max.values > 0 { dictionary } else { 0 };
        let is_within = read.index <= max.index as u64
            && read.values <= max.values as u64
            && read.base <= max.base as u64;
        ensure!(is_within, "it reads {read:?}, but COSTS.md allows {max:?} for {charges:?}");
        Ok(())
    }

    /// The rows that no check has used.
    pub(super) fn unused(&self) -> Vec<&'static str> {
        self.rows.keys().copied().filter(|row| !self.used.contains(row)).collect()
    }
}

fn sum(cell: &str, charge: &Charge) -> Result<Pages> {
    cell.split(", ").try_fold(Pages::default(), |sum, term| {
        let of_bytes =
            |bytes: usize| Pages { index: 0, values: bytes / PAGE_BYTES, base: bytes / PAGE_BYTES };
        Ok(sum.and(match term.split_once(' ') {
            Some((number, "KiB")) => of_bytes(number.parse::<usize>()? << 10),
            Some((number, "MiB")) => of_bytes(number.parse::<usize>()? << 20),
            _ if term == "none" => Pages::default(),
            _ => {
                let found = charge.terms.iter().find(|(name, _)| *name == term);
                found.with_context(|| format!("the test has no amount `{term}` for {}", charge.row))?.1
            }
        }))
    })
}
