//! RocksDB.
//!
//! It has a large cache, Bloom filters, dynamic level sizes, and a background job for each core. If the values
//! compress, it uses LZ4 below its first two levels. Writes go into atomic batches, which cost less than a
//! `TransactionDB`. Ascending keys are written to table files, which are ingested together.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;
use std::sync::Mutex;

use anyhow::{Context, Result};
use rocksdb::{
    BlockBasedOptions, Cache, DB, DBCompressionType, IngestExternalFileOptions, Options, SstFileWriter,
    WriteBatch, WriteOptions,
};

use super::{Settings, Store};
use crate::data::{Checksum, Pairs};

const KEY_LOCKS: usize = 4096;
/// With the default sizes, an ingested file is about as large as those that RocksDB writes itself.
const KEYS_PER_FILE: usize = 400_000;

pub struct Rocksdb {
    db: DB,
    options: Options,
    key_locks: Vec<Mutex<()>>,
    settings: Settings,
}

impl Rocksdb {
    pub fn open(dir: &Path, settings: Settings) -> Result<Rocksdb> {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&Cache::new_lru_cache(settings.cache_bytes() as usize)?);
        table.set_bloom_filter(10.0, false);
        let compression = if settings.compresses { DBCompressionType::Lz4 } else { DBCompressionType::None };
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_block_based_table_factory(&table);
        options.set_compression_per_level(&[DBCompressionType::None, DBCompressionType::None, compression]);
        options.set_level_compaction_dynamic_level_bytes(true);
        options.increase_parallelism(std::thread::available_parallelism()?.get().max(2) as i32);
        let key_locks = (0..KEY_LOCKS).map(|_| Mutex::new(())).collect();
        Ok(Rocksdb { db: DB::open(&options, dir)?, options, key_locks, settings })
    }

    fn write<T>(&self, body: impl FnOnce(&mut WriteBatch) -> Result<T>) -> Result<T> {
        let (mut batch, mut options) = (WriteBatch::default(), WriteOptions::default());
        let value = body(&mut batch)?;
        options.set_sync(true);
        self.db.write_opt(batch, &options)?;
        Ok(value)
    }
}

impl Store for Rocksdb {
    fn commit(&self, pairs: &[(&[u8], &[u8])]) -> Result<()> {
        self.write(|batch| {
            for (key, value) in pairs {
                batch.put(key, value);
            }
            Ok(())
        })
    }

    fn put_all(&self, pairs: &Pairs) -> Result<()> {
        for pairs in self.settings.batches(pairs) {
            self.write(|batch| {
                pairs.for_each(|key, value| {
                    batch.put(key, value);
                    Ok(())
                })
            })?;
        }
        Ok(())
    }

    fn append_all(&self, pairs: &Pairs) -> Result<()> {
        let mut paths = Vec::new();
        for (number, pairs) in pairs.chunks(KEYS_PER_FILE).enumerate() {
            let path = self.db.path().join(format!("load-{number}"));
            let mut writer = SstFileWriter::create(&self.options);
            writer.open(&path)?;
            pairs.for_each(|key, value| Ok(writer.put(key, value)?))?;
            writer.finish()?;
            paths.push(path);
        }
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        Ok(self.db.ingest_external_file_opts(&options, paths)?)
    }

    fn delete_all(&self, pairs: &Pairs) -> Result<()> {
        for pairs in self.settings.batches(pairs) {
            self.write(|batch| {
                pairs.for_each_key(|key| {
                    batch.delete(key);
                    Ok(())
                })
            })?;
        }
        Ok(())
    }

    fn delete_alternate(&self) -> Result<Checksum> {
        self.write(|batch| {
            let (mut entries, mut checksum) = (self.db.raw_iterator(), Checksum::default());
            entries.seek_to_first();
            while let Some((key, value)) = entries.item() {
                checksum.add(key, value);
                if checksum.values.is_multiple_of(2) {
                    batch.delete(key);
                }
                entries.next();
            }
            entries.status()?;
            Ok(checksum)
        })
    }

    /// Each step seeks past the key that was taken last at its end. In a transaction, a seek to the first key would
    /// read all earlier tombstones again.
    fn pop(&self, count: u64) -> Result<Checksum> {
        self.write(|batch| {
            let (mut entries, mut checksum) = (self.db.raw_iterator(), Checksum::default());
            let mut taken: [Option<Vec<u8>>; 2] = [None, None];
            for end in (0..count as usize).map(|step| step % 2) {
                match (end, &taken[end]) {
                    (0, None) => entries.seek_to_first(),
                    (_, None) => entries.seek_to_last(),
                    (0, Some(key)) => {
                        entries.seek(key);
                        entries.next();
                    }
                    (_, Some(key)) => {
                        entries.seek_for_prev(key);
                        entries.prev();
                    }
                }
                entries.status()?;
                let (key, value) = entries.item().context("the store is empty")?;
                checksum.add(key, value);
                batch.delete(key);
                taken[end] = Some(key.to_vec());
            }
            Ok(checksum)
        })
    }

    /// Holds a lock on the key until the write is durable, as a `TransactionDB` does. That type would change the other
    /// rows too.
    fn update(&self, key: &[u8]) -> Result<()> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        let _lock = self.key_locks[hash as usize % KEY_LOCKS].lock().expect("a panic aborts");
        let value = self.db.get_pinned(key)?.context("a key is missing")?;
        self.commit(&[(key, &value)])
    }

    fn get(&self, keys: &[Vec<u8>]) -> Result<Checksum> {
        let mut checksum = Checksum::default();
        for key in keys {
            checksum.add(key, &self.db.get_pinned(key)?.context("a key is missing")?);
        }
        Ok(checksum)
    }

    fn scan(&self, starts: &[Vec<u8>], length: usize) -> Result<Checksum> {
        let (mut entries, mut checksum) = (self.db.raw_iterator(), Checksum::default());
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

    /// A batch has no reads, so this equals `scan`.
    fn scan_in_transaction(&self, starts: &[Vec<u8>], length: usize) -> Result<Checksum> {
        self.scan(starts, length)
    }

    fn maintain(&mut self) -> Result<()> {
        self.db.flush()?;
        self.db.compact_range(None::<&[u8]>, None::<&[u8]>);
        Ok(())
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.db.flush()?;
        self.wait_until_idle()
    }

    fn is_busy(&self) -> Result<bool> {
        for property in ["compaction-pending", "num-running-compactions", "num-running-flushes"] {
            if self
                .db
                .property_int_value(format!("rocksdb.{property}").as_str())?
                .is_some_and(|count| count > 0)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
