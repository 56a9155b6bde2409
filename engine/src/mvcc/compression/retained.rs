//! Decompressed records, for reads that return slices with the lifetime of their view. A view with many of them also
//! gets a cache of its dictionaries' locations.

use std::collections::hash_map::{Entry, HashMap};
use std::hash::{BuildHasherDefault, Hasher};
use std::mem;
use std::sync::{Mutex, OnceLock};

use base::threads::lock;
use base::thresholds::crossed;
use bytes::BytesMut;

use super::dictionary_cache::DictionarySpans;
use crate::error::Error;
use crate::mmap::{LINE_BYTES, prefetch_line};
use crate::mvcc::Revision;
use crate::thresholds::UNSHARED_RECORDS;

/// Records up to this length share their allocations, which are called blocks.
const MAX_SHARED_BYTES: usize = 4 << 10;
/// Each block is this many times as large as the previous one. Its unused part is never written.
const BLOCK_GROWTH: usize = 4;
const MIN_BLOCK_BYTES: usize = 32 << 10;
const MAX_BLOCK_BYTES: usize = 8 << 20;

/// An append-only set of records. Each is kept once, however often it is read. An empty set allocates nothing.
#[derive(Default)]
pub(crate) struct Retained(OnceLock<Box<Records>>);

type RecordCell = OnceLock<BytesMut>;

#[derive(Default)]
struct Records {
    allocator: Mutex<Allocator>,
    /// Level `n` has the cells from `2^n` to before `2^(n + 1)`, so no cell ever moves.
    levels: [OnceLock<Box<[RecordCell]>>; 32],
    dictionary_spans: OnceLock<Box<DictionarySpans>>,
}

impl Retained {
    /// The record of `revision`. If it is not yet kept, `decompress` writes its `len` bytes.
    pub(in crate::mvcc) fn get_or_insert(
        &self,
        revision: Revision,
        len: usize,
        decompress: impl FnOnce(&mut [u8]) -> Result<(), Error>,
    ) -> Result<&[u8], Error> {
        let records = self.0.get_or_init(Box::default);
        let (number, mut record) = lock(&records.allocator).allocate(revision, len);
        let level = number.ilog2() as usize;
        let cells =
            records.levels[level].get_or_init(|| (0..1_usize << level).map(|_| RecordCell::new()).collect());
        let cell = &cells[number - (1 << level)];
        if let Some(record) = cell.get() {
            return Ok(record);
        }
        if number > UNSHARED_RECORDS.get() {
            records.dictionary_spans.get_or_init(Box::default);
        }
        record.resize(len, 0);
        decompress(&mut record)?;
        #[cfg(feature = "testing")]
        super::testing::RETAINED_RECORDS.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        Ok(cell.get_or_init(|| record))
    }

    /// `None` while few records are kept, so that a short-lived view does not allocate this cache.
    #[inline]
    pub(super) fn dictionary_spans(&self) -> Option<&DictionarySpans> {
        Some(self.0.get()?.dictionary_spans.get()?)
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.0.take();
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.get().map_or(0, |records| records.allocator.lock().unwrap().numbers.len())
    }
}

/// Assigns cells and memory to records.
#[derive(Default)]
struct Allocator {
    /// The number of each record's cell, from 1.
    numbers: HashMap<Revision, usize, BuildHasherDefault<RevisionHasher>>,
    /// Its capacity is the rest of the newest block.
    unused: BytesMut,
    block_bytes: usize,
}

impl Allocator {
    /// The number of a record's cell, and an empty buffer. Only the first call for a revision takes space in a block.
    fn allocate(&mut self, revision: Revision, len: usize) -> (usize, BytesMut) {
        let number = self.numbers.len() + 1;
        match self.numbers.entry(revision) {
            Entry::Occupied(entry) => return (*entry.get(), BytesMut::new()),
            Entry::Vacant(entry) => entry.insert(number),
        };
        if number <= UNSHARED_RECORDS.get() || len > MAX_SHARED_BYTES {
            return (number, BytesMut::with_capacity(len));
        }

        crossed!(UNSHARED_RECORDS, let number = number - 1);
        if self.unused.capacity() < len {
            self.block_bytes = (self.block_bytes * BLOCK_GROWTH).clamp(MIN_BLOCK_BYTES, MAX_BLOCK_BYTES);
            self.unused = BytesMut::with_capacity(self.block_bytes);
        }
        let rest = self.unused.split_off(len);
        // The next record is written there, and probably has a similar length.
        for at in (0..len.min(rest.capacity())).step_by(LINE_BYTES) {
            prefetch_line(rest.as_ptr().wrapping_add(at));
        }
        (number, mem::replace(&mut self.unused, rest))
    }
}

/// The store assigns the revisions, so their hash needs no secret key.
#[derive(Default)]
struct RevisionHasher(u64);

impl Hasher for RevisionHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        let product = u128::from(self.0 ^ number) * 0x9e37_79b9_7f4a_7c15;
        self.0 = (product >> 64) as u64 ^ product as u64;
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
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
        let len = |sub: usize| [1, 500, MAX_SHARED_BYTES, MAX_SHARED_BYTES + 1][sub % 4];
        let records = Vec::from_iter((0..400).map(|sub| insert(&retained, sub, len(sub))));
        for (sub, record) in records.into_iter().enumerate() {
            assert_eq!(record, vec![sub as u8; len(sub)]);
            assert_eq!(insert(&retained, sub, len(sub)).as_ptr(), record.as_ptr());
        }
    }

    #[test]
    fn a_record_that_fails_repeatedly_takes_space_once() {
        let retained = Retained::default();
        let records = Vec::from_iter((0..=UNSHARED_RECORDS.get()).map(|sub| insert(&retained, sub, 100)));
        let corrupt = Revision::new(1, 50);
        for _ in 0..3 {
            assert!(retained.get_or_insert(corrupt, 100, |_| Err(missing(corrupt))).is_err());
        }
        assert_eq!(
            insert(&retained, 51, 100).as_ptr(),
            records[UNSHARED_RECORDS.get()].as_ptr().wrapping_add(200)
        );
        assert_eq!(insert(&retained, 50, 100), [50; 100]);
    }
}
