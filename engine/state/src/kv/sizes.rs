//! The sizes of the store, which the state machine publishes for the quota, `Status` and the metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// The sizes of the store as the state machine last published them. They include dirty data in memory, so they follow
/// the writes and not the checkpoints.
#[derive(Debug, Default)]
pub struct StoreSizes {
    data: CachePadded,
    file: AtomicU64,
    in_use: AtomicU64,
    /// The bytes that compression saves.
    saved: AtomicU64,
}

/// Every put reads this value, so it must not share a cache line with values that change more often.
#[derive(Debug, Default)]
#[repr(align(128))]
struct CachePadded(AtomicU64);

impl StoreSizes {
    /// Publishes the store's current sizes.
    pub fn set(&self, store: &engine::Store) {
        let sizes = store.sizes();
        let backlog = store.checkpoint_backlog();
        let in_use = sizes.in_use_bytes + backlog.dirty_bytes as u64;
        // A checkpoint writes new pages beside the ones it replaces, so the file may have to grow.
        let file = sizes.file_bytes.max(in_use + backlog.replaced_bytes);
        self.file.store(file, Ordering::Relaxed);
        self.in_use.store(in_use, Ordering::Relaxed);
        self.saved.store(store.saved_bytes(), Ordering::Relaxed);

        // Storing the same value again would also take the cache line from the threads that read it.
        let data = store.data_bytes();
        if self.data_bytes() != data {
            self.data.0.store(data, Ordering::Relaxed);
        }
    }

    /// The bytes that count against the quota: see [`engine::Store::data_bytes`].
    pub fn data_bytes(&self) -> u64 {
        self.data.0.load(Ordering::Relaxed)
    }

    /// What the data of [`StoreSizes::data_bytes`] takes after compression.
    pub fn compressed_bytes(&self) -> u64 {
        self.data_bytes().saturating_sub(self.saved.load(Ordering::Relaxed))
    }

    /// The file's length and its bytes in use, as they would be without compression. etcd's API and metrics report
    /// these, because alerts and scripts compare them with the quota.
    pub fn uncompressed_file_and_in_use_bytes(&self) -> (u64, u64) {
        let saved = self.saved.load(Ordering::Relaxed);
        (self.file_bytes().saturating_add(saved), self.in_use_bytes().saturating_add(saved))
    }

    /// The file's length in bytes after the next checkpoint.
    pub fn file_bytes(&self) -> u64 {
        self.file.load(Ordering::Relaxed)
    }

    /// The bytes of the file that are in use.
    pub fn in_use_bytes(&self) -> u64 {
        self.in_use.load(Ordering::Relaxed)
    }
}
