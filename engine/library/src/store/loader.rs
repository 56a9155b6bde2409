//! Writes any number of keys in large batches.

use state::local;

use super::Store;
use crate::operation::Operation;
use crate::request::check_size;
use crate::{Batch, Error, MAX_BATCH_OPERATIONS, Result, Revision};

/// Large enough that the sync costs little, and small enough that other writes do not wait long.
const BATCH_BYTES: usize = 2 << 20;

/// A put may copy a leaf of the tree into memory, however short it is.
const LEAF_BYTES: usize = 4096;
/// The copies of a put: in the batch, the request, the log entry, the log's buffer, the history and the tree.
const COPIES: usize = 6;

// An operation has more than four bytes.
const _: () = assert!(BATCH_BYTES / 4 <= MAX_BATCH_OPERATIONS);

/// Puts any amount of data, in any order, with bounded memory and few syncs. Its batches fit into
/// [`Options::memory_bytes`](crate::Options::memory_bytes), so a low limit slows down a load, above all in random
/// order.
///
/// A load is not atomic: it is a series of batches, and readers and watchers see each. After a crash or an error, or if
/// the loader is dropped, the store has the puts up to some point. To load atomically, fill an unused
/// [`Keyspace`](crate::Keyspace), and then write its name to a key.
///
/// ```
/// # let store = graven::Store::temporary()?;
/// let mut loader = store.loader();
/// for number in 0..10_000_u32 {
///     loader.put(number.to_be_bytes(), [0; 100])?;
/// }
/// loader.finish()?;
/// # Ok::<(), graven::Error>(())
/// ```
#[derive(Debug)]
#[must_use = "the last puts are written only by `finish`"]
pub struct Loader {
    store: Store,
    batch: Batch,
}

/// Writes wait at half of the memory limit, but a batch that has begun is applied whole. It gets a further quarter.
pub(super) fn batch_memory_bytes(options: &local::Options) -> usize {
    let writes_wait_at = options.checkpoints.full().min(options.max_changed_bytes.unwrap_or(usize::MAX));
    writes_wait_at / 2
}

/// # Bulk loads
impl Store {
    /// Begins a load that may exceed [`MAX_WRITE_BYTES`](crate::MAX_WRITE_BYTES).
    pub fn loader(&self) -> Loader {
        Loader { store: self.clone(), batch: Batch::new() }
    }
}

impl Loader {
    /// Adds a put, and first writes the earlier ones if they fill a batch. After an error this put is not added and the
    /// earlier ones are kept, so the load can continue, such as after [`Error::NoSpace`].
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let put = Operation::Put { key: key.as_ref(), value: value.as_ref(), lease: 0 };
        if key.as_ref().is_empty() {
            return Err(Error::EmptyKey);
        }
        check_size(put.txn_len(), 1)?;

        let bytes = self.batch.size_bytes() + put.txn_len();
        let puts = self.batch.len() + 1;
        let memory_bytes = COPIES * bytes + LEAF_BYTES * puts;
        if bytes > BATCH_BYTES || memory_bytes > self.store.shared.load_bytes {
            self.flush()?;
        }
        self.batch.push(put);
        Ok(())
    }

    /// Writes the puts so far, and returns the revision after them. After an error it can be called again.
    pub fn flush(&mut self) -> Result<Revision> {
        let revision = self.store.write(&self.batch)?;
        self.batch.clear();
        Ok(revision)
    }

    /// Writes the last puts, and returns the revision after them.
    pub fn finish(mut self) -> Result<Revision> {
        self.flush()
    }
}
