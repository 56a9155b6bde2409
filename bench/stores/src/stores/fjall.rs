//! fjall.
//!
//! It has a large cache, and Bloom filters by default. If the values compress, it uses LZ4 below its first two levels,
//! which is its default too. Writes go into atomic batches, which cost less than its transactions. Ascending keys
//! are ingested.
//!
//! Tuned, it also has a large memtable, journals to match, and separate files for large values.

use std::ops::Bound;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use fjall::config::CompressionPolicy;
use fjall::{
    CompressionType, Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions, OwnedWriteBatch,
    PersistMode,
};

use super::{Kind, Settings, Store};
use crate::data::{Checksum, Pairs};

const DEFAULT_JOURNAL_BYTES: u64 = 512 << 20;

pub struct Fjall {
    keyspace: Keyspace,
    database: Database,
    settings: Settings,
}

impl Fjall {
    pub fn open(dir: &Path, settings: Settings, kind: Kind) -> Result<Fjall> {
        let mut builder = Database::builder(dir).cache_size(settings.cache_bytes());
        let mut options = KeyspaceCreateOptions::default();
        if !settings.compresses {
            builder = builder.journal_compression(CompressionType::None);
            options = options.data_block_compression_policy(CompressionPolicy::all(CompressionType::None));
        }
        if kind == Kind::Fjall {
            // Full journals would force a flush before the memtable is full.
            builder = builder.max_journaling_size(DEFAULT_JOURNAL_BYTES.max(4 * settings.memtable_bytes));
            let compression = if settings.compresses { CompressionType::Lz4 } else { CompressionType::None };
            let separation = KvSeparationOptions::default().compression(compression);
            options = options.max_memtable_size(settings.memtable_bytes);
            options = options.with_kv_separation(settings.has_large_values.then_some(separation));
        }
        let database = builder.open()?;
        Ok(Fjall { keyspace: database.keyspace("keys", || options)?, database, settings })
    }

    fn write<T>(&self, body: impl FnOnce(&mut OwnedWriteBatch) -> Result<T>) -> Result<T> {
        let mut batch = self.database.batch().durability(Some(PersistMode::SyncData));
        let value = body(&mut batch)?;
        batch.commit()?;
        Ok(value)
    }
}

impl Store for Fjall {
    fn commit(&self, pairs: &[(&[u8], &[u8])]) -> Result<()> {
        self.write(|batch| {
            for &(key, value) in pairs {
                batch.insert(&self.keyspace, key, value);
            }
            Ok(())
        })
    }

    fn put_all(&self, pairs: &Pairs) -> Result<()> {
        for pairs in self.settings.batches(pairs) {
            self.write(|batch| {
                pairs.for_each(|key, value| {
                    batch.insert(&self.keyspace, key, value);
                    Ok(())
                })
            })?;
        }
        Ok(())
    }

    fn append_all(&self, pairs: &Pairs) -> Result<()> {
        let mut ingestion = self.keyspace.start_ingestion()?;
        pairs.for_each(|key, value| Ok(ingestion.write(key, value)?))?;
        Ok(ingestion.finish()?)
    }

    fn delete_all(&self, pairs: &Pairs) -> Result<()> {
        for pairs in self.settings.batches(pairs) {
            self.write(|batch| {
                pairs.for_each_key(|key| {
                    batch.remove(&self.keyspace, key);
                    Ok(())
                })
            })?;
        }
        Ok(())
    }

    fn delete_alternate(&self) -> Result<Checksum> {
        self.write(|batch| {
            let mut checksum = Checksum::default();
            for entry in self.keyspace.iter() {
                let (key, value) = entry.into_inner()?;
                checksum.add(&key, &value);
                if checksum.values.is_multiple_of(2) {
                    batch.remove(&self.keyspace, &key[..]);
                }
            }
            Ok(checksum)
        })
    }

    /// Each step seeks past the key that was taken last at its end. In a transaction, `first_key_value` would read all
    /// earlier tombstones again.
    fn pop(&self, count: u64) -> Result<Checksum> {
        self.write(|batch| {
            let (mut bounds, mut checksum) = ([Bound::Unbounded, Bound::Unbounded], Checksum::default());
            for end in (0..count as usize).map(|step| step % 2) {
                let mut entries =
                    self.keyspace.range::<fjall::Slice, _>((bounds[0].clone(), bounds[1].clone()));
                let entry = if end == 0 { entries.next() } else { entries.next_back() };
                let (key, value) = entry.context("the store is empty")?.into_inner()?;
                checksum.add(&key, &value);
                batch.remove(&self.keyspace, &key[..]);
                bounds[end] = Bound::Excluded(key);
            }
            Ok(checksum)
        })
    }

    fn get(&self, keys: &[Vec<u8>]) -> Result<Checksum> {
        let mut checksum = Checksum::default();
        for key in keys {
            checksum.add(key, &self.keyspace.get(key)?.context("a key is missing")?);
        }
        Ok(checksum)
    }

    fn scan(&self, starts: &[Vec<u8>], length: usize) -> Result<Checksum> {
        let mut checksum = Checksum::default();
        for start in starts {
            for entry in self.keyspace.range(&start[..]..).take(length) {
                let (key, value) = entry.into_inner()?;
                checksum.add(&key, &value);
            }
        }
        Ok(checksum)
    }

    fn maintain(&mut self) -> Result<()> {
        self.keyspace.rotate_memtable_and_wait()?;
        Ok(self.keyspace.major_compact()?)
    }

    fn flush(self: Box<Self>) -> Result<Option<Box<dyn Store>>> {
        self.keyspace.rotate_memtable()?;
        // `rotate_memtable_and_wait` does not wait for earlier memtables if the current one is empty.
        while self.keyspace.sealed_memtable_count() > 0 {
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(Some(self))
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.keyspace.rotate_memtable_and_wait()?;
        // A compaction does not count as busy while it is queued.
        std::thread::sleep(Duration::from_millis(20));
        self.wait_until_idle()
    }

    fn is_busy(&self) -> Result<bool> {
        Ok(self.keyspace.sealed_memtable_count() + self.database.active_compactions() > 0)
    }
}
