//! A list of puts and deletes that is written atomically.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::operation::{NO_END, Operation, Operations};
use crate::type_record::TypeRecords;
use crate::{Error, KeyRange, LeaseId, MAX_BATCH_OPERATIONS, MAX_WRITE_BYTES, Result, reserved};

/// Puts and deletes that [`Store::write`](crate::Store::write) applies atomically, at one revision.
///
/// A revision changes a key at most once. If a batch writes a key several times, the last write wins and the others
/// have no effect on that key. So a delete and then a put is just a put: it continues the key's version, and watchers
/// see one event.
///
/// The events of one revision have no promised order.
///
/// Invalid keys, ranges, sizes and TTLs are reported when the batch is written.
///
/// ```
/// use graven::{Batch, KeyRange};
/// # let dir = tempfile::tempdir()?;
/// # let store = graven::Store::open(&dir)?;
///
/// store.write(Batch::new().put("hosts/a", "10.0.0.1").put("hosts/b", "10.0.0.2"))?;
///
/// // Replace everything under the prefix.
/// let mut batch = Batch::new();
/// batch.delete_range(KeyRange::prefix("hosts/"));
/// for (name, address) in [("hosts/b", "10.0.0.5"), ("hosts/c", "10.0.0.6")] {
///     batch.put(name, address);
/// }
/// store.write(&batch)?;
/// assert_eq!(store.get("hosts/a")?, None);
/// assert_eq!(store.get("hosts/b")?.unwrap(), b"10.0.0.5");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Default)]
pub struct Batch {
    /// It stops growing at the limits, where the batch can only be rejected.
    pub(crate) list: Operations,
    bytes: usize,
    operations: usize,
    pub(crate) has_put: bool,
    /// The longest TTL that it was given, which may exceed the limit.
    pub(crate) longest_ttl: Duration,
    pub(crate) has_delete: bool,
    /// Whether a deleted range has no end.
    pub(crate) has_unbounded_delete: bool,
    /// Whether a bound of a deleted range has a NaN.
    pub(crate) has_nan: bool,
    /// The directory of each store whose keyspaces it uses, and the name of one of those.
    stores: Vec<(PathBuf, String)>,
    /// Whether the program has put or deleted a reserved key.
    pub(crate) has_reserved_key: bool,
    /// Of the tables that it writes.
    pub(crate) records: TypeRecords,
}

impl Batch {
    /// An empty batch.
    pub fn new() -> Batch {
        Batch::default()
    }

    /// Sets a key, and detaches it from its lease if it has one.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Batch {
        self.add(Operation::Put { key: key.as_ref(), value: value.as_ref(), lease: 0 })
    }

    /// Sets a key, and attaches it to a lease. The whole batch fails if the lease does not exist.
    pub fn put_with_lease(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> &mut Batch {
        self.add(Operation::Put { key: key.as_ref(), value: value.as_ref(), lease: lease.get() })
    }

    /// Sets a key that expires, as [`Store::put_with_ttl`](crate::Store::put_with_ttl) does. The TTL begins when the
    /// batch is written.
    pub fn put_with_ttl(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> &mut Batch {
        self.longest_ttl = self.longest_ttl.max(ttl);
        match LeaseId::provisional(ttl) {
            Ok(lease) => self.put_with_lease(key, value, lease),
            // The write will be rejected.
            Err(_) => self.put(key, value),
        }
    }

    /// Deletes a key, if it exists.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut Batch {
        self.add(Operation::Delete { key: key.as_ref(), range_end: b"" })
    }

    /// Deletes the keys of a range.
    pub fn delete_range(&mut self, range: impl Into<KeyRange>) -> &mut Batch {
        let range = range.into();
        self.has_nan |= range.has_nan();
        let Some([below, above]) = reserved::split_deletion(&range.0) else { return self.push_range(range) };
        self.push_range(below);
        // Both parts count as one operation.
        self.operations -= 1;
        self.push_range(above)
    }

    fn push_range(&mut self, range: KeyRange) -> &mut Batch {
        let (key, range_end) = range.into_etcd();
        self.add(Operation::Delete { key: &key, range_end: &range_end })
    }

    /// The number of operations.
    pub fn len(&self) -> usize {
        self.operations
    }

    /// Whether the batch has no operations.
    pub fn is_empty(&self) -> bool {
        self.operations == 0
    }

    /// The size that counts toward [`MAX_WRITE_BYTES`], before any deleted range is split around later puts.
    pub fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// Removes all operations, and keeps the memory for the next ones.
    pub fn clear(&mut self) {
        self.list.clear();
        *self = Batch { list: std::mem::take(&mut self.list), ..Batch::default() };
    }

    pub(crate) fn add_store(&mut self, dir: &Path, keyspace: &str) {
        if !self.stores.iter().any(|(path, _)| path == dir) {
            self.stores.push((dir.to_owned(), keyspace.to_owned()));
        }
    }

    /// Fails if the batch uses a keyspace of another store than that in `dir`.
    pub(crate) fn check_store(&self, dir: &Path) -> Result<()> {
        match self.stores.iter().find(|(path, _)| path != dir) {
            Some((path, keyspace)) => {
                Err(Error::WrongStore { keyspace: keyspace.clone(), path: path.clone() })
            }
            None => Ok(()),
        }
    }

    /// Like [`Batch::push`], for an operation of the program.
    pub(crate) fn add(&mut self, operation: Operation<'_>) -> &mut Batch {
        self.has_reserved_key |= !operation.is_range() && reserved::contains(operation.key());
        self.push(operation)
    }

    pub(crate) fn push(&mut self, operation: Operation<'_>) -> &mut Batch {
        match operation {
            Operation::Put { .. } => self.has_put = true,
            Operation::Delete { range_end, .. } => {
                self.has_delete = true;
                if range_end == NO_END {
                    self.has_unbounded_delete = true;
                }
            }
        }

        self.bytes = self.bytes.saturating_add(operation.txn_len());
        self.operations += 1;
        // Otherwise the write will be rejected by these counts, so the operation need not take memory.
        if self.bytes <= MAX_WRITE_BYTES && self.operations <= MAX_BATCH_OPERATIONS {
            self.list.push(operation);
        }
        self
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch").field("operations", &self.operations).field("bytes", &self.bytes).finish()
    }
}
