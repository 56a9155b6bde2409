//! The shapes of writes.

use std::collections::BTreeSet;
use std::ops::Range;

use graven::{Batch, LeaseId, Result, Store};
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand_chacha::ChaCha8Rng;

use super::contents::{Contents, NUMBERS, Put};

/// A larger write gets longer values instead of more keys, which would take too long.
const MAX_KEYS: usize = 16_000;
/// Below the limit of a put or a batch.
const MAX_REQUEST_BYTES: usize = 56 << 20;
/// About what a key takes in a request beyond its bytes, once that is decoded.
const OPERATION_BYTES: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Put,
    Batch,
    /// It has few puts, or none.
    BatchWithRanges,
    DeleteRange,
    /// Only puts.
    Transaction,
    /// The same, with values as short as possible.
    ManyKeys,
    /// It deletes a short range before each put.
    TransactionWithRanges,
    Loader,
    EndOfLease,
}

impl Shape {
    /// The shapes of batches have more variants, so they are drawn twice as often.
    pub(super) const ALL: [Shape; 10] = [
        Shape::Put,
        Shape::Batch,
        Shape::Batch,
        Shape::BatchWithRanges,
        Shape::BatchWithRanges,
        Shape::DeleteRange,
        Shape::Transaction,
        Shape::TransactionWithRanges,
        Shape::Loader,
        Shape::EndOfLease,
    ];
}

/// No key is both put and deleted, except that a put may follow the deletion of its range.
pub(super) struct Write {
    shape: Shape,
    pub(super) ranges: Vec<Range<u32>>,
    pub(super) deleted_keys: Vec<u32>,
    pub(super) puts: Vec<Put>,
    lease: LeaseId,
}

impl Write {
    /// A write of about `bytes`, or less if it deletes and the store is smaller. Some writes attach their keys to `lease`.
    pub(super) fn random(
        rng: &mut ChaCha8Rng,
        contents: &Contents,
        shape: Shape,
        bytes: usize,
        lease: LeaseId,
    ) -> Write {
        let mut write =
            Write { shape, ranges: Vec::new(), deleted_keys: Vec::new(), puts: Vec::new(), lease };
        let key_bytes = contents.key_bytes + OPERATION_BYTES;
        let value_bytes = *[0, 0, 0, 200, 3000, 100_000].choose(rng).unwrap();
        match shape {
            Shape::Put => write.add_puts(rng, 1, bytes.min(MAX_REQUEST_BYTES)),
            Shape::Batch => {
                write.add_puts_of(rng, bytes.min(MAX_REQUEST_BYTES), key_bytes, value_bytes);
                if rng.random_ratio(1, 3) {
                    write.delete_instead(rng, contents);
                }
            }
            Shape::BatchWithRanges => {
                let ranges = rng.random_range(1..4);
                (0..ranges).for_each(|_| write.add_range(rng, contents, bytes / key_bytes));
                let puts = rng.random_range(0..4);
                write.add_puts(rng, puts, 10);
            }
            Shape::DeleteRange => write.add_range(rng, contents, bytes / key_bytes),
            Shape::Transaction | Shape::Loader => write.add_puts_of(rng, bytes, key_bytes, value_bytes),
            Shape::ManyKeys => write.add_puts_of(rng, bytes, key_bytes, 0),
            Shape::TransactionWithRanges => {
                // A range has two keys.
                write.add_puts_of(rng, bytes, 3 * key_bytes, 0);
                write.puts.shuffle(rng);
                write.ranges = write.puts.iter().map(|put| put.number..put.number + 1).collect();
            }
            Shape::EndOfLease => {
                let leased = contents.puts.values().filter(|put| put.lease == Some(lease));
                write.deleted_keys = leased.map(|put| put.number).collect();
            }
        }
        if matches!(shape, Shape::Batch | Shape::Transaction | Shape::ManyKeys) && rng.random() {
            write.puts.iter_mut().for_each(|put| put.lease = Some(lease));
        }
        write
    }

    fn add_puts_of(&mut self, rng: &mut ChaCha8Rng, bytes: usize, key_bytes: usize, value_bytes: usize) {
        let value_bytes = value_bytes.max((bytes / MAX_KEYS).saturating_sub(key_bytes));
        self.add_puts(rng, (bytes / (key_bytes + value_bytes)).max(1), value_bytes);
    }

    /// The keys are neighbors in ascending order, or scattered in any order.
    fn add_puts(&mut self, rng: &mut ChaCha8Rng, count: usize, value_bytes: usize) {
        let numbers: Vec<_> = if rng.random_ratio(1, 3) {
            (rng.random_range(0..NUMBERS / 2)..).take(count).collect()
        } else {
            let distinct: BTreeSet<_> = (0..count).map(|_| rng.random_range(0..NUMBERS)).collect();
            let mut numbers = Vec::from_iter(distinct);
            numbers.shuffle(rng);
            numbers
        };
        for number in numbers {
            let value_offset = rng.random::<u32>() as usize;
            self.puts.push(Put { number, value_offset, value_bytes, lease: None });
        }
    }

    /// Replaces the puts by as many deletions of scattered keys.
    fn delete_instead(&mut self, rng: &mut ChaCha8Rng, contents: &Contents) {
        self.deleted_keys = contents.puts.keys().copied().collect();
        self.deleted_keys.shuffle(rng);
        self.deleted_keys.truncate(self.puts.len());
        self.puts.clear();
    }

    fn add_range(&mut self, rng: &mut ChaCha8Rng, contents: &Contents, keys: usize) {
        self.ranges.push(range_of(rng, contents, keys));
    }

    /// The memory that the request itself may take, which the limit does not count.
    pub(super) fn request_bytes(&self, contents: &Contents) -> usize {
        let operations = self.puts.len() + self.deleted_keys.len() + 2 * self.ranges.len();
        let value_bytes: usize = self.puts.iter().map(|put| put.value_bytes).sum();
        match self.shape {
            Shape::Put | Shape::Batch | Shape::BatchWithRanges | Shape::DeleteRange => {
                operations * (contents.key_bytes + OPERATION_BYTES) + value_bytes
            }
            _ => self.puts.iter().map(|put| put.value_bytes).max().unwrap_or(0),
        }
    }

    pub(super) fn run(&self, store: &Store, contents: &Contents) -> Result<()> {
        match self.shape {
            Shape::Put => {
                store.put(contents.key(self.puts[0].number), contents.value(&self.puts[0])).map(drop)
            }
            Shape::Batch | Shape::BatchWithRanges => store.write(&self.to_batch(contents)).map(drop),
            Shape::DeleteRange => store.delete_range(contents.range(&self.ranges[0])).map(drop),
            Shape::Transaction | Shape::ManyKeys | Shape::TransactionWithRanges => store.transaction(|txn| {
                for (index, put) in self.puts.iter().enumerate() {
                    if let Some(range) = self.ranges.get(index) {
                        txn.delete_range(contents.range(range))?;
                    }
                    match put.lease {
                        Some(lease) => {
                            txn.put_with_lease(contents.key(put.number), contents.value(put), lease)?
                        }
                        None => txn.put(contents.key(put.number), contents.value(put))?,
                    }
                }
                Ok(())
            }),
            Shape::Loader => {
                let mut loader = store.loader();
                self.puts
                    .iter()
                    .try_for_each(|put| loader.put(contents.key(put.number), contents.value(put)))?;
                loader.finish().map(drop)
            }
            Shape::EndOfLease => store.revoke_lease(self.lease).map(drop),
        }
    }

    fn to_batch(&self, contents: &Contents) -> Batch {
        let mut batch = Batch::new();
        for range in &self.ranges {
            batch.delete_range(contents.range(range));
        }
        for number in &self.deleted_keys {
            batch.delete(contents.key(*number));
        }
        for put in &self.puts {
            match put.lease {
                Some(lease) => batch.put_with_lease(contents.key(put.number), contents.value(put), lease),
                None => batch.put(contents.key(put.number), contents.value(put)),
            };
        }
        batch
    }

    pub(super) fn apply_to(&self, contents: &mut Contents) {
        for range in &self.ranges {
            contents.delete(range);
        }
        for number in &self.deleted_keys {
            contents.puts.remove(number);
        }
        contents.insert(&self.puts);
    }
}

/// A range with this many keys, or all.
pub(super) fn range_of(rng: &mut ChaCha8Rng, contents: &Contents, keys: usize) -> Range<u32> {
    let first = rng.random_range(0..=contents.puts.len().saturating_sub(keys));
    let number_at = |index| contents.puts.keys().nth(index).copied().unwrap_or(NUMBERS);
    number_at(first)..number_at(first + keys)
}
