//! RocksDB.
//!
//! It has a large cache, Bloom filters, dynamic level sizes, and a background job for each core. If the values
//! compress, it uses LZ4 below its first two levels. Writes go into atomic batches, which cost less than a
//! `TransactionDB`. Ascending keys are written to table files, which are ingested together.
//!
//! Tuned, it also has three large memtables, a first level to match, recycled logs, and at least four background jobs.
//! Large values then go to blob files, with garbage collection.

use std::path::Path;

use anyhow::{Context, Result};
use bench::Found;
use bench::measure::Result as JobResult;
use rocksdb::{
    BlockBasedOptions, Cache, DB, DBCompressionType, IngestExternalFileOptions, Options, SstFileWriter,
    WriteBatch, WriteOptions,
};

use super::{Kind, Settings, Store};
use crate::data::{Checksum, LARGE_VALUE_BYTES, Pairs};
use crate::ycsb::{failed, found};

/// An ingested file is about as large as those that RocksDB writes itself.
const FILE_BYTES: usize = 64 << 20;

pub struct Rocksdb {
    db: DB,
    options: Options,
    settings: Settings,
    has_blob_files: bool,
}

/// The version in the file name of the loaded library. The C interface has no call for it.
pub fn linked_version() -> Result<String> {
    let mappings = std::fs::read_to_string("/proc/self/maps")?;
    let version = mappings.lines().find_map(|line| Some(line.rsplit_once("/librocksdb.so.")?.1));
    Ok(version.context("RocksDB is not linked as a shared library: use bench/stores/run")?.to_owned())
}

impl Rocksdb {
    pub fn open(dir: &Path, settings: Settings, kind: Kind) -> Result<Rocksdb> {
        let cache = Cache::new_lru_cache(settings.cache_bytes() as usize);
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&cache);
        table.set_bloom_filter(10.0, false);
        let compression = if settings.compresses { DBCompressionType::Lz4 } else { DBCompressionType::None };
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_block_based_table_factory(&table);
        options.set_compression_per_level(&[DBCompressionType::None, DBCompressionType::None, compression]);
        options.set_level_compaction_dynamic_level_bytes(true);
        let cores = std::thread::available_parallelism()?.get() as i32;
        options.increase_parallelism(cores.max(2));
        if kind == Kind::Rocksdb {
            options.set_write_buffer_size(settings.memtable_bytes as usize);
            options.set_max_write_buffer_number(3);
            // Level 0 is compacted at four files.
            options.set_max_bytes_for_level_base(4 * settings.memtable_bytes);
            options.set_recycle_log_file_num(4);
            options.set_max_background_jobs(cores.max(4));
        }
        let has_blob_files = kind == Kind::Rocksdb && settings.has_large_values;
        if has_blob_files {
            options.set_enable_blob_files(true);
            options.set_min_blob_size(LARGE_VALUE_BYTES as u64);
            options.set_enable_blob_gc(true);
            options.set_blob_compression_type(compression);
            options.set_blob_cache(&cache);
        }
        Ok(Rocksdb { db: DB::open(&options, dir)?, options, settings, has_blob_files })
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
        // An ingested file would keep its values inline, until a later row's compactions move them.
        if self.has_blob_files {
            return self.put_all(pairs);
        }
        let mut paths = Vec::new();
        for (number, pairs) in pairs.chunks(FILE_BYTES / pairs.data.pair_bytes()).enumerate() {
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

    fn maintain(&mut self) -> Result<()> {
        self.db.flush()?;
        self.db.compact_range(None::<&[u8]>, None::<&[u8]>);
        Ok(())
    }

    fn flush(self: Box<Self>) -> Result<Option<Box<dyn Store>>> {
        self.db.flush()?;
        Ok(Some(self))
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.db.flush()?;
        self.wait_until_idle()
    }

    fn is_busy(&self) -> Result<bool> {
        for property in ["compaction-pending", "num-running-compactions", "num-running-flushes"] {
            if self.db.property_int_value(format!("rocksdb.{property}").as_str())? > Some(0) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl bench::Store for Rocksdb {
    fn write(&self, keys: &[Vec<u8>], values: &[Vec<u8>]) -> JobResult<i64> {
        let pairs = Vec::from_iter(keys.iter().zip(values).map(|(key, value)| (&key[..], &value[..])));
        Store::commit(self, &pairs).map(|()| 0).map_err(failed)
    }

    fn read(&self, keys: &[Vec<u8>], visit: &mut dyn FnMut(Option<Found<'_>>)) -> JobResult<()> {
        for key in keys {
            visit(self.db.get_pinned(key).map_err(failed)?.as_ref().map(|value| found(key, value)));
        }
        Ok(())
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        limit: u64,
        visit: &mut dyn FnMut(Found<'_>),
    ) -> JobResult<()> {
        let mut entries = self.db.raw_iterator();
        entries.seek(start);
        for count in 1..=limit {
            let Some((key, value)) = entries.item().filter(|(key, _)| end.is_none_or(|end| *key < end))
            else {
                break;
            };
            visit(found(key, value));
            if count < limit {
                entries.next();
            }
        }
        entries.status().map_err(failed)
    }

    fn close(self: Box<Self>) -> JobResult<()> {
        Store::close(self).map_err(failed)
    }
}
