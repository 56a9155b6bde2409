//! Writes any number of keys, in parts that are each atomic.
//!
//! A part is usually a batch, which must fit into memory with all leaves that it changes. So if small puts are scattered
//! over a large index, checkpoints write a leaf for nearly every put. The loader then collects many more puts, sorts them,
//! and writes them as one exclusive transaction, which spills its leaves and writes each once.
//!
//! Sorted puts cannot be split into several batches: a crash between two would keep later puts and lose earlier ones.

use std::fmt;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use base::threads::lock;
use base::thresholds::crossed;
use bytes::Buf as _;
use state::space::write_cost::{WriteCost, index_bytes_between};

use super::{Phase, Store};
use crate::member::check_size;
use crate::operation::Operation;
use crate::thresholds::{LARGE_PUT_BYTES, LOAD_BATCH_BYTES, MAX_SORTED_BYTES, SCATTERED_DIVISOR};
use crate::type_record::{TypeRecord, TypeRecords};
use crate::{Batch, Error, LeaseId, MAX_BATCH_OPERATIONS, Result, Revision, reserved};

/// The cost of a write does not count these copies of its request: the buffer, the batch, the entry and the log's buffer.
const REQUEST_COPIES: usize = 4;

/// Puts any amount of data, in any order, with bounded memory and few syncs. The last put of a key wins.
///
/// A load is not atomic: it is a series of batches, and readers and watchers see each. After a crash or an error, the
/// store has the puts up to some point. To load atomically, use [`Store::begin_exclusive`].
///
/// [`Loader::finish`] writes the last puts, and so do dropping the loader and [`Store::close`]. If that fails in a drop,
/// the next [`Store::sync`] or [`Store::close`] returns the error.
///
/// If small puts are scattered over many existing keys, the loader collects up to a quarter of
/// [`Options::memory_bytes`](crate::Options::memory_bytes), and writes that in key order as one batch. Other writes wait
/// meanwhile. Each such batch may rewrite the whole index, so a low limit slows down a load in random order. An
/// exclusive transaction sorts all its puts, and is faster for a load of many times the limit.
///
/// ```
/// # let store = graven::Store::temporary()?;
/// store.load(|loader| (0..10_000_u32).try_for_each(|number| loader.put(number.to_be_bytes(), [0; 100])))?;
/// # Ok::<(), graven::Error>(())
/// ```
#[derive(Debug)]
pub struct Loader {
    pub(super) store: Store,
    load: Arc<Mutex<Load>>,
}

/// The unwritten puts of a loader.
#[derive(Debug, Default)]
struct Load {
    buffer: Buffer,
    /// Of the tables that have puts in the buffer.
    records: TypeRecords,
    /// The buffer has outgrown a batch, and will be written in key order.
    is_sorting: bool,
    /// The program has seen a write fail since its last successful put.
    has_failed: bool,
    /// Closing has taken the puts.
    is_closed: bool,
}

/// The loaders of a store.
#[derive(Default)]
pub(super) struct Loads(Mutex<LoadsState>);

#[derive(Default)]
struct LoadsState {
    open: Vec<Weak<Mutex<Load>>>,
    is_closed: bool,
    /// The first error of a dropped loader that no call has returned yet.
    failure: Option<Error>,
}

impl Loads {
    pub(super) fn take_failure(&self) -> Result<()> {
        lock(&self.0).failure.take().map_or(Ok(()), Err)
    }
}

/// # Bulk loads
impl Store {
    /// Calls `fill` with a [`Loader`], finishes that, and returns the revision after its puts. They are also written if
    /// `fill` fails.
    pub fn load<E: From<Error>>(
        &self,
        fill: impl FnOnce(&mut Loader) -> Result<(), E>,
    ) -> Result<Revision, E> {
        let mut loader = self.loader();
        let filled = fill(&mut loader);
        let finished = loader.finish();
        filled.and(finished.map_err(E::from))
    }

    /// Begins a load that may exceed [`MAX_WRITE_BYTES`](crate::MAX_WRITE_BYTES).
    pub fn loader(&self) -> Loader {
        let load = Arc::<Mutex<Load>>::default();
        // In the child of a `fork`, the locks may be held forever.
        if self.member.shared.check_process().is_ok() {
            let mut loads = lock(&self.sequencer.loads.0);
            lock(&load).is_closed = loads.is_closed;
            if loads.open.len() == loads.open.capacity() {
                loads.open.retain(|load| load.strong_count() > 0);
            }
            loads.open.push(Arc::downgrade(&load));
        }
        Loader { store: self.clone(), load }
    }

    /// Writes the puts of all loaders, which accept none afterward.
    pub(super) fn close_loads(&self) -> Result<()> {
        let mut loads = lock(&self.sequencer.loads.0);
        loads.is_closed = true;
        let open = std::mem::take(&mut loads.open);
        drop(loads);

        let mut result = Ok(());
        for load in open.iter().filter_map(Weak::upgrade) {
            // The write may wait for an exclusive transaction, whose thread may use the loader.
            let mut taken = std::mem::replace(&mut *lock(&load), Load { is_closed: true, ..Load::default() });
            if taken.buffer.len() > 0 {
                result = result.and(taken.flush(self).map(drop));
            }
        }
        result.and(self.sequencer.loads.take_failure())
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        if self.store.member.shared.check_process().is_err() {
            return;
        }
        let mut load = lock(&self.load);
        let was_reported = load.has_failed;
        if load.buffer.len() > 0
            && let Err(error) = load.flush(&self.store)
            && !was_reported
        {
            tracing::error!(%error, puts = load.buffer.len(), "a dropped loader could not write its last puts");
            lock(&self.store.sequencer.loads.0).failure.get_or_insert(error);
        }
    }
}

impl Loader {
    /// Adds a put, and first writes the earlier ones if they fill a batch. After an error this put is not added and the
    /// earlier ones are kept, so the load can continue, such as after [`Error::NoSpace`].
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.add((key.as_ref(), value.as_ref(), 0), None)
    }

    /// Like [`Loader::put`], for a key that expires as with [`Store::put_with_ttl`]. The TTL begins when the put's
    /// batch is written.
    pub fn put_with_ttl(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<()> {
        self.add((key.as_ref(), value.as_ref(), LeaseId::provisional(ttl)?.get()), None)
    }

    /// For a key of a table, `table` is its record.
    pub(super) fn add(&mut self, put: Fields<'_>, table: Option<&Arc<TypeRecord>>) -> Result<()> {
        self.with_load(|load, store| load.add(store, put, table))
    }

    /// Writes the puts so far, and returns the revision after them. After an error it can be called again.
    pub fn flush(&mut self) -> Result<Revision> {
        self.with_load(Load::flush)
    }

    /// Writes the last puts, and returns the revision after them. After an error they are discarded.
    pub fn finish(self) -> Result<Revision> {
        self.with_load(|load, store| std::mem::take(load).flush(store))
    }

    fn with_load<T>(&self, call: impl FnOnce(&mut Load, &Store) -> Result<T>) -> Result<T> {
        self.store.member.check_writable()?;
        let mut load = lock(&self.load);
        if load.is_closed { Err(Error::Closed) } else { call(&mut load, &self.store) }
    }
}

impl Load {
    fn add(
        &mut self,
        store: &Store,
        put @ (key, value, _): Fields<'_>,
        table: Option<&Arc<TypeRecord>>,
    ) -> Result<()> {
        if key.is_empty() {
            return Err(Error::EmptyKey);
        }
        reserved::reject(key)?;
        let bytes = operation(put).txn_len();
        check_size(bytes, 1)?;

        if !fits_into_batch(store, self.buffer.batch_bytes + bytes, self.buffer.len() + 1) {
            if !self.has_room_to_sort(store, key, value) {
                crossed!(MAX_SORTED_BYTES, self.buffer.puts.pop());
                self.flush(store)?;
            } else if self.is_sorting || self.is_scattered(store)? {
                self.is_sorting = true;
            } else {
                crossed!(LOAD_BATCH_BYTES, self.buffer.puts.pop());
                self.flush(store)?;
            }
        }
        // A put with other types must fail now, or it would keep all others from being written.
        if let Some(record) = table.filter(|record| !self.records.contains(record)) {
            let view = store.view()?;
            if !record.check(&view)? {
                record.check_entries(&view)?;
            }
            self.records.check_agrees(record)?;
            self.records.add(record);
        }
        self.buffer.push(put);
        self.has_failed = false;
        Ok(())
    }

    fn flush(&mut self, store: &Store) -> Result<Revision> {
        self.has_failed = true;
        let revision = if self.is_sorting {
            match self.write_sorted(store) {
                // A load is not atomic, so a refused part can be split. Batches need no space for all leaves at once.
                Err(Error::NoSpace { .. }) => self.write_batches(store)?,
                written => written?,
            }
        } else {
            self.write_batches(store)?
        };
        self.has_failed = false;
        self.is_sorting = false;
        self.records = TypeRecords::default();
        Ok(revision)
    }

    /// A watcher holds a whole revision in memory, so a sorted one has no more puts than a batch may have.
    fn has_room_to_sort(&self, store: &Store, key: &[u8], value: &[u8]) -> bool {
        let max_bytes = store.member.load_bytes.min(MAX_SORTED_BYTES.get());
        self.buffer.memory_bytes_with(key, value) <= max_bytes && self.buffer.len() < MAX_BATCH_OPERATIONS
    }

    /// Whether the puts are small, and the leaves between their lowest and highest key would fill the memory. That is
    /// false in a small store, and for a load in ascending or descending order that adds or replaces a range.
    fn is_scattered(&self, store: &Store) -> Result<bool> {
        let Some(lowest) = self.buffer.keys().min() else { return Ok(false) };
        let highest = self.buffer.keys().max().unwrap_or(lowest);
        if self.buffer.batch_bytes / self.buffer.len() >= LARGE_PUT_BYTES.get() {
            crossed!(LARGE_PUT_BYTES);
            return Ok(false);
        }

        let index_bytes = index_bytes_between(store.newest()?.contents(), lowest, highest);
        let index_bytes = index_bytes.map_err(|error| store.member.read_failed(error))?;
        Ok(index_bytes > store.member.load_bytes as u64 / SCATTERED_DIVISOR.get())
    }

    /// Writes the whole buffer, or nothing.
    fn write_sorted(&mut self, store: &Store) -> Result<Revision> {
        crossed!(SCATTERED_DIVISOR, self.buffer.puts.pop());
        // Other writes need not wait for the sorting.
        let puts = self.buffer.in_key_order();

        let in_flight = store.begin_write(Phase::Direct)?;
        let writer = store.member.begin_exclusive()?;
        if !self.records.is_empty() && !store.missing_records(&self.records)?.is_empty() {
            // Only a batch adds the record of a table's types.
            drop((puts, writer, in_flight));
            return self.write_batches(store);
        }
        let revision = writer.commit_puts(puts)?;
        drop(in_flight);

        store.member.compactor.after_write(revision, self.buffer.batch_bytes);
        self.buffer.clear();
        Ok(revision)
    }

    /// Writes the buffer from its oldest put on. After an error it has the puts that are not written.
    fn write_batches(&mut self, store: &Store) -> Result<Revision> {
        let mut written = 0;
        let result = write_in_order(store, &self.records, self.buffer.in_put_order(), &mut written);
        self.buffer.remove_oldest(written);
        result
    }
}

/// Adds the puts of each successful batch to `written`.
fn write_in_order<'a>(
    store: &Store,
    records: &TypeRecords,
    puts: impl Iterator<Item = Fields<'a>>,
    written: &mut usize,
) -> Result<Revision> {
    let mut batch = Batch::new();
    batch.records = records.clone();
    for put in puts.map(operation) {
        if !fits_into_batch(store, batch.size_bytes() + put.txn_len(), batch.len() + 1) {
            store.write(&batch)?;
            *written += batch.len();
            batch.clear();
            batch.records = records.clone();
        }
        batch.push(put);
    }
    let revision = store.write(&batch)?;
    *written += batch.len();
    Ok(revision)
}

fn fits_into_batch(store: &Store, bytes: usize, puts: usize) -> bool {
    let cost = WriteCost::of_single_keys(puts as u64, bytes as u64);
    let memory_bytes = cost.memory_bytes as usize + REQUEST_COPIES * bytes;
    bytes <= LOAD_BATCH_BYTES.get() && memory_bytes <= store.member.load_bytes
}

/// A bit of [`Put::value_len`], so that a put without a lease takes no memory for it.
const HAS_LEASE: u32 = 1 << 31;

/// A key, a value, and a lease or 0.
pub(super) type Fields<'a> = (&'a [u8], &'a [u8], i64);

/// The puts of a loader that are not written yet, in little more memory than their bytes. The caller keeps it below 4 GiB.
#[derive(Default)]
struct Buffer {
    /// Each key, its value, and its lease if it has one, in the order of the puts.
    bytes: Vec<u8>,
    /// In the order of the last iteration, and then the later puts.
    puts: Vec<Put>,
    /// The size of the puts in a batch.
    batch_bytes: usize,
}

/// Keys are not empty, so a later put has a higher `start`.
#[derive(Clone, Copy)]
struct Put {
    start: u32,
    key_len: u32,
    /// With [`HAS_LEASE`].
    value_len: u32,
}

impl Buffer {
    fn len(&self) -> usize {
        self.puts.len()
    }

    /// The memory that the buffer would take with a further put.
    fn memory_bytes_with(&self, key: &[u8], value: &[u8]) -> usize {
        self.bytes.len() + key.len() + value.len() + (self.len() + 1) * size_of::<Put>()
    }

    fn push(&mut self, put @ (key, value, lease): Fields<'_>) {
        let narrow = |bytes: usize| u32::try_from(bytes).expect("the loader limits its buffer");
        let start = narrow(self.bytes.len());
        let mut value_len = narrow(value.len());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        if lease != 0 {
            value_len |= HAS_LEASE;
            self.bytes.extend_from_slice(&lease.to_le_bytes());
        }
        self.puts.push(Put { start, key_len: narrow(key.len()), value_len });
        self.batch_bytes += operation(put).txn_len();
    }

    /// The keys, in no order.
    fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.puts.iter().map(|put| put.key(&self.bytes))
    }

    /// All puts, from the oldest on.
    fn in_put_order(&mut self) -> impl Iterator<Item = Fields<'_>> {
        self.puts.sort_unstable_by_key(|put| put.start);
        self.puts.iter().map(|put| put.fields(&self.bytes))
    }

    /// The last put of each key. They are sorted when this returns.
    fn in_key_order(&mut self) -> impl Iterator<Item = Fields<'_>> + Clone {
        let bytes = &self.bytes[..];
        self.puts.sort_unstable_by_key(|put| (put.key(bytes), put.start));
        let by_key = self.puts.chunk_by(|one, other| one.key(bytes) == other.key(bytes));
        by_key.map(|puts| puts[puts.len() - 1].fields(bytes))
    }

    /// Removes the first puts of [`Buffer::in_put_order`], which must be the last iteration.
    fn remove_oldest(&mut self, count: usize) {
        let Some(&Put { start: removed_bytes, .. }) = self.puts.get(count) else { return self.clear() };
        for put in self.puts.drain(..count) {
            self.batch_bytes -= operation(put.fields(&self.bytes)).txn_len();
        }
        self.bytes.drain(..removed_bytes as usize);
        for put in &mut self.puts {
            put.start -= removed_bytes;
        }
    }

    /// Keeps the memory for the next puts.
    fn clear(&mut self) {
        self.bytes.clear();
        self.puts.clear();
        self.batch_bytes = 0;
    }
}

impl Put {
    fn key(self, bytes: &[u8]) -> &[u8] {
        let start = self.start as usize;
        &bytes[start..start + self.key_len as usize]
    }

    fn fields(self, bytes: &[u8]) -> Fields<'_> {
        let (key, rest) = bytes[self.start as usize..].split_at(self.key_len as usize);
        let (value, mut rest) = rest.split_at((self.value_len & !HAS_LEASE) as usize);
        let lease = if self.value_len & HAS_LEASE == 0 { 0 } else { rest.get_i64_le() };
        (key, value, lease)
    }
}

fn operation((key, value, lease): Fields<'_>) -> Operation<'_> {
    Operation::Put { key, value, lease }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Buffer").field("puts", &self.len()).field("bytes", &self.batch_bytes).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text<'a>(puts: impl Iterator<Item = Fields<'a>>) -> String {
        puts.map(|(key, value, _)| format!("{}={} ", key.escape_ascii(), value.escape_ascii())).collect()
    }

    #[test]
    fn both_orders_survive_the_removal_of_the_oldest_puts() {
        let mut buffer = Buffer::default();
        for (key, value) in [("c", "1"), ("ab", ""), ("c", "3"), ("a", "b"), ("ab", "5")] {
            buffer.push((key.as_bytes(), value.as_bytes(), 0));
        }
        assert_eq!(text(buffer.in_key_order()), "a=b ab=5 c=3 ");
        assert_eq!(text(buffer.in_put_order()), "c=1 ab= c=3 a=b ab=5 ");

        buffer.remove_oldest(3);
        buffer.push((b"a", b"6", 0));
        assert_eq!(text(buffer.in_key_order()), "a=6 ab=5 ");
        assert_eq!(text(buffer.in_put_order()), "a=b ab=5 a=6 ");
        let batch_bytes = crate::Batch::new().put("a", "b").put("ab", "5").put("a", "6").size_bytes();
        assert_eq!(buffer.batch_bytes, batch_bytes);
    }
}
