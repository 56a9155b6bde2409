//! Decompressed records, for the few reads of a request that need slices with the lifetime of their view. A view that
//! decompresses many values also gets a cache of its dictionaries' locations.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};

use base::threads::lock;
use base::thresholds::crossed;

use super::dictionary_cache::DictionarySpans;
use crate::error::Error;
use crate::mvcc::Revision;
use crate::thresholds::UNCACHED_DICTIONARY_LOOKUPS;

/// An append-only set of records. Each is kept once, however often it is read. An empty set allocates nothing.
#[derive(Default)]
pub(crate) struct Retained {
    records: OnceLock<Box<Records>>,
    dictionary_lookups: AtomicUsize,
    dictionary_spans: OnceLock<Box<DictionarySpans>>,
}

type RecordCell = OnceLock<Vec<u8>>;

#[derive(Default)]
struct Records {
    /// The number of each record's cell, from 1.
    numbers: Mutex<HashMap<Revision, usize, foldhash::fast::RandomState>>,
    /// Level `n` has the cells from `2^n` to before `2^(n + 1)`, so no cell ever moves.
    levels: [OnceLock<Box<[RecordCell]>>; 32],
}

impl Records {
    fn cell(&self, revision: Revision) -> &RecordCell {
        let mut numbers = lock(&self.numbers);
        let next = numbers.len() + 1;
        let number = *numbers.entry(revision).or_insert(next);
        let level = number.ilog2() as usize;
        let cells =
            self.levels[level].get_or_init(|| (0..1_usize << level).map(|_| RecordCell::new()).collect());
        &cells[number - (1 << level)]
    }
}

impl Retained {
    /// The record of `revision`. If it is not yet kept, `decompress` writes its `len` bytes.
    pub(in crate::mvcc) fn get_or_insert(
        &self,
        revision: Revision,
        len: usize,
        decompress: impl FnOnce(&mut [u8]) -> Result<(), Error>,
    ) -> Result<&[u8], Error> {
        let cell = self.records.get_or_init(Box::default).cell(revision);
        if let Some(record) = cell.get() {
            return Ok(record);
        }
        let mut record = vec![0; len];
        decompress(&mut record)?;
        #[cfg(feature = "testing")]
        super::testing::RETAINED_RECORDS.fetch_add(1, Relaxed);
        Ok(cell.get_or_init(|| record))
    }

    /// `None` for the first calls, so that a short-lived view does not allocate this cache.
    #[inline]
    pub(super) fn dictionary_spans(&self) -> Option<&DictionarySpans> {
        if self.dictionary_spans.get().is_none() {
            if self.dictionary_lookups.fetch_add(1, Relaxed) < UNCACHED_DICTIONARY_LOOKUPS.get() {
                return None;
            }
            crossed!(UNCACHED_DICTIONARY_LOOKUPS);
        }
        Some(self.dictionary_spans.get_or_init(Box::default))
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.records.take();
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.records.get().map_or(0, |records| records.numbers.lock().unwrap().len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::read::records::missing;

    fn insert(retained: &Retained, sub: usize, len: usize) -> &[u8] {
        let fill = |record: &mut [u8]| {
            record.fill(sub as u8);
            Ok(())
        };
        retained.get_or_insert(Revision::new(1, sub as i64), len, fill).unwrap()
    }

    #[test]
    fn records_keep_their_bytes_and_their_place() {
        let retained = Retained::default();
        let len = |sub: usize| [1, 500, 5000][sub % 3];
        let records = Vec::from_iter((0..400).map(|sub| insert(&retained, sub, len(sub))));
        for (sub, record) in records.into_iter().enumerate() {
            assert_eq!(record, vec![sub as u8; len(sub)]);
            assert_eq!(insert(&retained, sub, len(sub)).as_ptr(), record.as_ptr());
        }
    }

    #[test]
    fn a_record_that_fails_repeatedly_takes_space_once() {
        let retained = Retained::default();
        let corrupt = Revision::new(1, 50);
        for _ in 0..3 {
            assert!(retained.get_or_insert(corrupt, 100, |_| Err(missing(corrupt))).is_err());
        }
        assert_eq!(retained.len(), 1);
        assert_eq!(insert(&retained, 50, 100), [50; 100]);
    }
}
