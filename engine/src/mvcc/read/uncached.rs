//! What a server needs for data that is not in the page cache. `btree::cache::page_cache` explains how it works.

use crate::btree::WarmUp;
use crate::error::Error;
use crate::mvcc::write::lease_entry;
use crate::mvcc::{Contents, Head, View};
use crate::schema;

impl Contents<'_> {
    /// Loads the pages that `read` needs for each item, with many reads in flight. `read` is repeated after an error,
    /// so it must have no effect. The caller's own read reports a lasting error.
    #[doc(hidden)]
    pub fn fetch_each<T>(&self, mut items: Vec<T>, mut read: impl FnMut(&T) -> Result<(), Error>) {
        self.bucket(schema::KEYS).shared.in_parallel(&mut || items.retain(|item| read(item).is_err()));
    }

    /// Reads the pages that change when `key` is deleted, or put with `lease`.
    #[doc(hidden)]
    pub fn read_pages_to_change(&self, key: &[u8], lease: i64) -> Result<(), Error> {
        let old = self.get(key, 0)?.map_or(Head::default(), |item| item.head);
        let mut scratch = Vec::new();
        for head in [old, Head { lease, ..old }].iter().filter(|head| head.lease != 0 && old.lease != lease) {
            let (bucket, entry) = lease_entry(&mut scratch, key, head);
            self.lookup(bucket, entry)?;
        }
        Ok(())
    }

    /// Whether the file is too large for the page cache.
    #[doc(hidden)]
    pub fn exceeds_memory(&self) -> bool {
        self.bucket(schema::KEYS).shared.exceeds_memory()
    }

    /// Whether a page was missing from the page cache in the last few seconds.
    #[doc(hidden)]
    pub fn is_cold(&self) -> bool {
        self.bucket(schema::KEYS).shared.is_cold()
    }
}

impl View {
    /// The number and the bytes of the reads that went to the device since the store was opened.
    #[doc(hidden)]
    pub fn device_reads(&self) -> (u64, u64) {
        self.txn().view.shared.device_reads()
    }

    /// Lists up to `max_bytes` of the indexes, beginning with that of the keys. This blocks on I/O.
    #[doc(hidden)]
    pub fn index_pages(&self, max_bytes: u64) -> WarmUp {
        self.txn().index_pages(max_bytes)
    }

    /// Lists up to `max_bytes` of the newest values whose index is cached.
    #[doc(hidden)]
    pub fn value_pages(&self, max_bytes: u64) -> WarmUp {
        self.txn().value_pages(max_bytes)
    }

    /// Loads a few of the pages, which may be from an older view. Returns false if none is left.
    #[doc(hidden)]
    pub fn warm_up(&self, pages: &mut WarmUp) -> bool {
        pages.step(&self.txn().view.shared)
    }
}
