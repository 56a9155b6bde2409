//! RocksDB, with a cache that holds all data, Bloom filters, and without compression.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;
use std::sync::Mutex;

use anyhow::{Context, Result};
use rocksdb::{BlockBasedOptions, Cache, DB, DBCompressionType, Options, WriteBatch, WriteOptions};

use super::{CACHE_BYTES, Store};
use crate::data::{Checksum, Key};

const KEY_LOCKS: usize = 4096;

pub struct Rocksdb(DB, Vec<Mutex<()>>);

impl Rocksdb {
    pub fn open(dir: &Path) -> Result<Rocksdb> {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&Cache::new_lru_cache(CACHE_BYTES)?);
        table.set_bloom_filter(10.0, false);
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_block_based_table_factory(&table);
        options.set_compression_type(DBCompressionType::None);
        options.set_level_compaction_dynamic_level_bytes(true);
        Ok(Rocksdb(DB::open(&options, dir)?, (0..KEY_LOCKS).map(|_| Mutex::new(())).collect()))
    }
}

impl Store for Rocksdb {
    fn commit(&self, pairs: &[(&[u8], &[u8])]) -> Result<()> {
        let (mut batch, mut options) = (WriteBatch::default(), WriteOptions::default());
        for (key, value) in pairs {
            batch.put(key, value);
        }
        options.set_sync(true);
        Ok(self.0.write_opt(batch, &options)?)
    }

    /// Holds a lock on the key until the write is durable, as a `TransactionDB` does. That type would change the other
    /// rows too.
    fn update(&self, key: &Key) -> Result<()> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        let _lock = self.1[hash as usize % KEY_LOCKS].lock().expect("a panic aborts");
        let value = self.0.get_pinned(key)?.context("a key is missing")?;
        self.commit(&[(key, &value)])
    }

    fn get(&self, keys: &[Key]) -> Result<Checksum> {
        let mut checksum = Checksum::default();
        for key in keys {
            checksum.add(key, &self.0.get_pinned(key)?.context("a key is missing")?);
        }
        Ok(checksum)
    }

    fn scan(&self, starts: &[Key], length: usize) -> Result<Checksum> {
        let (mut entries, mut checksum) = (self.0.raw_iterator(), Checksum::default());
        for start in starts {
            entries.seek(start);
            for _ in 0..length {
                let Some((key, value)) = entries.key().zip(entries.value()) else { break };
                checksum.add(key, value);
                entries.next();
            }
            entries.status()?;
        }
        Ok(checksum)
    }

    fn maintain(self: Box<Self>) -> Result<()> {
        self.0.flush()?;
        self.0.compact_range(None::<&[u8]>, None::<&[u8]>);
        Ok(())
    }

    fn is_busy(&self) -> Result<bool> {
        for property in ["compaction-pending", "num-running-compactions", "num-running-flushes"] {
            if self
                .0
                .property_int_value(format!("rocksdb.{property}").as_str())?
                .is_some_and(|count| count > 0)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
