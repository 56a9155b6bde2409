//! LMDB, through heed.

use std::ops::Bound;
use std::path::Path;

use anyhow::{Context, Result};
use heed::types::Bytes;
use heed::{CommitOrAbort, CompactionOption, Database, Env, EnvFlags, EnvOpenOptions};

use super::Store;
use crate::data::{self, Checksum, Key};

const MAP_BYTES: usize = 64 << 30;

pub struct Lmdb {
    env: Env,
    table: Database<'static, Bytes, Bytes>,
}

impl Lmdb {
    pub fn open(dir: &Path) -> Result<Lmdb> {
        Lmdb::open_with(dir, EnvFlags::empty())
    }

    /// Loads a store in memory and copies its pages unchanged. On a disk, the load would write each page many times.
    pub fn create(dir: &Path, keys: u64) -> Result<()> {
        let memory = tempfile::tempdir_in("/dev/shm")?;
        let store = Lmdb::open_with(memory.path(), EnvFlags::WRITE_MAP)?;
        store.write((0..keys).map(data::pair))?;
        Ok(store.env.copy_to_path(dir.join("data.mdb"), CompactionOption::Disabled)?.sync_all()?)
    }

    fn open_with(dir: &Path, flags: EnvFlags) -> Result<Lmdb> {
        // SAFETY: nothing else opens or changes the directory, and no flag turns off locks or syncs.
        let env = unsafe { EnvOpenOptions::new().map_size(MAP_BYTES).flags(flags).open(dir)? };
        let opened = env.create_databases_and_commit(env.write_txn()?, |opener, txn| {
            opener.create_database::<Bytes, Bytes>(txn, None).map(CommitOrAbort::<_, ()>::Commit)
        });
        let table = opened?.unwrap_commit();
        Ok(Lmdb { env, table })
    }

    fn write(&self, pairs: impl Iterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>) -> Result<()> {
        let mut txn = self.env.write_txn()?;
        for (key, value) in pairs {
            self.table.put(&mut txn, key.as_ref(), value.as_ref())?;
        }
        Ok(txn.commit()?)
    }
}

impl Store for Lmdb {
    fn commit(&self, pairs: &[(&[u8], &[u8])]) -> Result<()> {
        self.write(pairs.iter().copied())
    }

    fn update(&self, key: &Key) -> Result<()> {
        let mut txn = self.env.write_txn()?;
        let value = self.table.get(&txn, key)?.context("a key is missing")?.to_vec();
        self.table.put(&mut txn, key, &value)?;
        Ok(txn.commit()?)
    }

    fn get(&self, keys: &[Key]) -> Result<Checksum> {
        let (txn, mut checksum) = (self.env.read_txn()?, Checksum::default());
        for key in keys {
            checksum.add(key, self.table.get(&txn, key)?.context("a key is missing")?);
        }
        Ok(checksum)
    }

    fn scan(&self, starts: &[Key], length: usize) -> Result<Checksum> {
        let (txn, mut checksum) = (self.env.read_txn()?, Checksum::default());
        for start in starts {
            for entry in
                self.table.range(&txn, &(Bound::Included(&start[..]), Bound::Unbounded))?.take(length)
            {
                let (key, value) = entry?;
                checksum.add(key, value);
            }
        }
        Ok(checksum)
    }

    /// LMDB has no maintenance in place. This replaces the file with a compacted copy, as `mdb_copy -c` makes.
    fn maintain(self: Box<Self>) -> Result<()> {
        let dir = self.env.path().to_owned();
        self.env.copy_to_path(dir.join("copy"), CompactionOption::Enabled)?.sync_all()?;
        drop(self);
        Ok(std::fs::rename(dir.join("copy"), dir.join("data.mdb"))?)
    }
}
