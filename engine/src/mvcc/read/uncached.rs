//! What a reader needs for data that is not in the page cache. `btree::cache::page_cache` explains how it works.

use crate::btree::{BucketView, NotCached, OnMiss, WarmUp};
use crate::error::Error;
use crate::mvcc::write::lease_entry;
use crate::mvcc::{Contents, Head, View};
use crate::schema;

impl<'v> Contents<'v> {
    /// Runs `read` with contents that never wait for the device. A missing page ends a lookup with an error, and the
    /// result of `read` is then discarded. So `read` should return its errors, and must not return the contents.
    #[inline]
    pub fn if_cached<T>(mut self, read: impl FnOnce(Contents<'v>) -> T) -> Result<T, NotCached> {
        self.mode.on_miss = OnMiss::Fail;
        self.bucket(schema::KEYS).context.misses.check(|| read(self))
    }

    /// Loads the pages that `read` needs for each item, with many reads in flight. `read` must use the contents that it
    /// gets. It is repeated after an error, so it must have no effect. The caller's own read reports a lasting error.
    pub fn fetch_each<T>(
        &self,
        mut items: Vec<T>,
        mut read: impl FnMut(Contents<'v>, &T) -> Result<(), Error>,
    ) {
        self.in_parallel(|contents| items.retain(|item| read(contents, item).is_err()));
    }

    /// See [`Pager::in_parallel`](crate::btree::Pager::in_parallel).
    #[inline]
    pub(crate) fn in_parallel(mut self, mut lookups: impl FnMut(Contents<'v>)) {
        let BucketView { pager, context, .. } = self.bucket(schema::KEYS);
        pager.in_parallel(context, &mut |mode| {
            self.mode = mode;
            lookups(self);
        });
    }

    /// The same contents, for reads whose pages are unlikely to be needed again.
    #[inline]
    pub(crate) fn for_scan(mut self) -> Contents<'v> {
        self.mode.is_scan = true;
        self
    }

    /// Reads the pages that change when `key` is deleted, or put with `lease`.
    pub fn read_pages_to_change(&self, key: &[u8], lease: i64) -> Result<(), Error> {
        let old = self.get(key, 0)?.map_or(Head::default(), |item| item.head);
        if old.lease == lease {
            return Ok(());
        }
        // The key moves from its old lease to the new one.
        let mut scratch = Vec::new();
        for head in [old, Head { lease, ..old }] {
            if head.lease != 0 {
                let (bucket, entry) = lease_entry(&mut scratch, key, &head);
                self.lookup(bucket, entry)?;
            }
        }
        Ok(())
    }

    /// Whether the file is too large for the page cache.
    pub fn exceeds_memory(&self) -> bool {
        self.bucket(schema::KEYS).pager.exceeds_memory()
    }

    /// Whether a page was missing from the page cache in the last few seconds.
    pub fn is_cold(&self) -> bool {
        self.bucket(schema::KEYS).pager.is_cold()
    }
}

impl View {
    /// The number and the bytes of the reads that went to the device since the store was opened.
    pub fn device_reads(&self) -> (u64, u64) {
        self.txn().view.pager.device_reads()
    }

    /// Lists up to `max_bytes` of the indexes, beginning with that of the keys. This blocks on I/O.
    pub fn index_pages(&self, max_bytes: u64) -> WarmUp {
        self.txn().index_pages(max_bytes)
    }

    /// Lists up to `max_bytes` of the newest values whose index is cached.
    pub fn value_pages(&self, max_bytes: u64) -> WarmUp {
        self.txn().value_pages(max_bytes)
    }

    /// Loads a few of the pages, which may be from an older view. Returns false if none is left.
    pub fn warm_up(&self, pages: &mut WarmUp) -> bool {
        pages.step(&self.txn().view.pager)
    }
}
