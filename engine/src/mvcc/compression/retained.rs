//! Decompressed records, for reads that return slices with the lifetime of their view.

use std::collections::HashMap;
use std::sync::{Mutex, OnceLock, PoisonError};

use crate::error::Error;
use crate::mvcc::Revision;

/// An append-only set of records. Each is kept once, however often it is read. An empty set allocates nothing.
#[derive(Default)]
pub(crate) struct Retained(OnceLock<Box<Records>>);

type RecordCell = OnceLock<Vec<u8>>;

#[derive(Default)]
struct Records {
    /// The number of each record's cell, from 1.
    numbers: Mutex<HashMap<Revision, usize>>,
    /// Level `n` has the cells from `2^n` to before `2^(n + 1)`, so no cell ever moves.
    levels: [OnceLock<Box<[RecordCell]>>; 32],
}

impl Retained {
    /// The record of `revision`. `decompress` makes it if it is not yet kept.
    pub(super) fn get_or_insert(
        &self,
        revision: Revision,
        decompress: impl FnOnce(&mut Vec<u8>) -> Result<(), Error>,
    ) -> Result<&[u8], Error> {
        let records = self.0.get_or_init(Box::default);
        let number = {
            let mut numbers = records.numbers.lock().unwrap_or_else(PoisonError::into_inner);
            let next = numbers.len() + 1;
            *numbers.entry(revision).or_insert(next)
        };
        let level = number.ilog2() as usize;
        let cells = records.levels[level].get_or_init(|| vec![RecordCell::new(); 1 << level].into());
        let cell = &cells[number - (1 << level)];
        if let Some(record) = cell.get() {
            return Ok(record);
        }
        let mut record = Vec::new();
        decompress(&mut record)?;
        #[cfg(feature = "testing")]
        super::testing::RETAINED_RECORDS.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        Ok(cell.get_or_init(|| record))
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.0.take();
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.get().map_or(0, |records| records.numbers.lock().unwrap().len())
    }
}
