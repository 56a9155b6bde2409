//! Writes any number of keys in large batches.

use super::Store;
use crate::operation::Operation;
use crate::request::check_size;
use crate::{Batch, Error, MAX_BATCH_OPERATIONS, Result, Revision};

/// Large enough that the sync costs little, and small enough that other writes do not wait long.
const BATCH_BYTES: usize = 2 << 20;

// An operation has more than four bytes.
const _: () = assert!(BATCH_BYTES / 4 <= MAX_BATCH_OPERATIONS);

/// Puts any amount of data, in any order, with bounded memory and few syncs.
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
        if self.batch.size_bytes() + put.txn_len() > BATCH_BYTES {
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
