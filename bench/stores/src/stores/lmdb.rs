//! LMDB, through heed.
//!
//! It has its default flags, except that it does not read ahead under a memory limit. Ascending keys are put with
//! `MDB_APPEND`.

use std::ops::Bound;
use std::path::Path;

use anyhow::{Context, Result};
use bench::Found;
use bench::measure::Result as JobResult;
use heed::types::Bytes;
use heed::{CommitOrAbort, CompactionOption, Database, Env, EnvFlags, EnvOpenOptions, PutFlags, RwTxn};

use super::{Settings, Store};
use crate::data::{Checksum, Pairs};
use crate::directory::free_bytes;
use crate::ycsb::{failed, found};

const MAP_BYTES: usize = 256 << 30;
const MAX_READERS: u32 = 2048;
const MEMORY_DIR: &str = "/dev/shm";

pub struct Lmdb {
    env: Env,
    table: Database<'static, Bytes, Bytes>,
}

impl Lmdb {
    pub fn open(dir: &Path, settings: Settings) -> Result<Lmdb> {
        let flags = if settings.memory_bytes.is_some() { EnvFlags::NO_READ_AHEAD } else { EnvFlags::empty() };
        Lmdb::open_with(dir, flags)
    }

    /// Loads a store in memory and copies its pages unchanged, if it fits there easily. On a disk, the load writes each
    /// page many times.
    pub fn create(dir: &Path, settings: Settings, pairs: &Pairs) -> Result<()> {
        if pairs.numbers.end * pairs.data.pair_bytes() as u64 > free_bytes(Path::new(MEMORY_DIR))? / 3 {
            return Lmdb::open(dir, settings)?.put_all(pairs);
        }
        let memory = tempfile::tempdir_in(MEMORY_DIR)?;
        let store = Lmdb::open_with(memory.path(), EnvFlags::WRITE_MAP)?;
        store.put_all(pairs)?;
        Ok(store.env.copy_to_path(dir.join("data.mdb"), CompactionOption::Disabled)?.sync_all()?)
    }

    fn open_with(dir: &Path, flags: EnvFlags) -> Result<Lmdb> {
        // SAFETY: nothing else opens or changes the directory, and no flag turns off locks or syncs.
        let env = unsafe {
            EnvOpenOptions::new().map_size(MAP_BYTES).max_readers(MAX_READERS).flags(flags).open(dir)?
        };
        let opened = env.create_databases_and_commit(env.write_txn()?, |opener, txn| {
            opener.create_database::<Bytes, Bytes>(txn, None).map(CommitOrAbort::<_, ()>::Commit)
        });
        let table = opened?.unwrap_commit();
        Ok(Lmdb { env, table })
    }

    fn write<T>(&self, body: impl FnOnce(&mut RwTxn) -> Result<T>) -> Result<T> {
        let mut txn = self.env.write_txn()?;
        let value = body(&mut txn)?;
        txn.commit()?;
        Ok(value)
    }
}

impl Store for Lmdb {
    fn commit(&self, pairs: &[(&[u8], &[u8])]) -> Result<()> {
        self.write(|txn| pairs.iter().try_for_each(|(key, value)| Ok(self.table.put(txn, key, value)?)))
    }

    fn put_all(&self, pairs: &Pairs) -> Result<()> {
        self.write(|txn| pairs.for_each(|key, value| Ok(self.table.put(txn, key, value)?)))
    }

    fn append_all(&self, pairs: &Pairs) -> Result<()> {
        self.write(|txn| {
            pairs.for_each(|key, value| Ok(self.table.put_with_flags(txn, PutFlags::APPEND, key, value)?))
        })
    }

    fn delete_all(&self, pairs: &Pairs) -> Result<()> {
        self.write(|txn| pairs.for_each_key(|key| Ok(self.table.delete(txn, key).map(drop)?)))
    }

    fn delete_alternate(&self) -> Result<Checksum> {
        self.write(|txn| {
            let (mut entries, mut checksum) = (self.table.iter_mut(txn)?, Checksum::default());
            while let Some((key, value)) = entries.next().transpose()? {
                checksum.add(key, value);
                if checksum.values.is_multiple_of(2) {
                    // SAFETY: no key or value that was read is used afterward.
                    unsafe { entries.del_current()? };
                }
            }
            Ok(checksum)
        })
    }

    fn pop(&self, count: u64) -> Result<Checksum> {
        self.write(|txn| {
            let mut checksum = Checksum::default();
            for step in 0..count {
                let entry =
                    if step.is_multiple_of(2) { self.table.first(txn)? } else { self.table.last(txn)? };
                let (key, value) = entry.context("the store is empty")?;
                checksum.add(key, value);
                let key = key.to_vec();
                self.table.delete(txn, &key)?;
            }
            Ok(checksum)
        })
    }

    fn get(&self, keys: &[Vec<u8>]) -> Result<Checksum> {
        let (txn, mut checksum) = (self.env.read_txn()?, Checksum::default());
        for key in keys {
            checksum.add(key, self.table.get(&txn, key)?.context("a key is missing")?);
        }
        Ok(checksum)
    }

    fn scan(&self, starts: &[Vec<u8>], length: usize) -> Result<Checksum> {
        let (txn, mut checksum) = (self.env.read_txn()?, Checksum::default());
        for start in starts {
            let range = (Bound::Included(&start[..]), Bound::Unbounded);
            for entry in self.table.range(&txn, &range)?.take(length) {
                let (key, value) = entry?;
                checksum.add(key, value);
            }
        }
        Ok(checksum)
    }

    /// LMDB has no maintenance in place. This replaces the file with a compacted copy, as `mdb_copy -c` makes.
    fn maintain(&mut self) -> Result<()> {
        let dir = self.env.path();
        self.env.copy_to_path(dir.join("copy"), CompactionOption::Enabled)?.sync_all()?;
        Ok(std::fs::rename(dir.join("copy"), dir.join("data.mdb"))?)
    }
}

impl bench::Store for Lmdb {
    fn write(&self, keys: &[Vec<u8>], values: &[Vec<u8>]) -> JobResult<i64> {
        let pairs = Vec::from_iter(keys.iter().zip(values).map(|(key, value)| (&key[..], &value[..])));
        self.commit(&pairs).map(|()| 0).map_err(failed)
    }

    fn read(&self, keys: &[Vec<u8>], visit: &mut dyn FnMut(Option<Found<'_>>)) -> JobResult<()> {
        let txn = self.env.read_txn().map_err(failed)?;
        for key in keys {
            visit(self.table.get(&txn, key).map_err(failed)?.map(|value| found(key, value)));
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
        let txn = self.env.read_txn().map_err(failed)?;
        let range = (Bound::Included(start), end.map_or(Bound::Unbounded, Bound::Excluded));
        let mut entries = self.table.range(&txn, &range).map_err(failed)?.take(limit as usize);
        entries.try_for_each(|entry| entry.map(|(key, value)| visit(found(key, value)))).map_err(failed)
    }

    fn close(self: Box<Self>) -> JobResult<()> {
        Ok(())
    }
}
