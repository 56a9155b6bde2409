//! fjall, with a cache that holds all data and without compression. Bloom filters are its default.

use std::path::Path;

use anyhow::{Context, Result};
use fjall::{Keyspace, KeyspaceCreateOptions, OptimisticTxDatabase, PersistMode, Readable};

use super::{CACHE_BYTES, Store};
use crate::data::{Checksum, Key};

pub struct Fjall {
    keyspace: Keyspace,
    /// Only `update` uses its transactions.
    database: OptimisticTxDatabase,
}

impl Fjall {
    pub fn open(dir: &Path) -> Result<Fjall> {
        let database = OptimisticTxDatabase::builder(dir).cache_size(CACHE_BYTES as u64).open()?;
        Ok(Fjall { keyspace: database.inner().keyspace("keys", KeyspaceCreateOptions::default)?, database })
    }
}

impl Store for Fjall {
    fn commit(&self, pairs: &[(&[u8], &[u8])]) -> Result<()> {
        let mut batch = self.database.inner().batch().durability(Some(PersistMode::SyncData));
        for (key, value) in pairs {
            batch.insert(&self.keyspace, &key[..], &value[..]);
        }
        Ok(batch.commit()?)
    }

    fn update(&self, key: &Key) -> Result<()> {
        loop {
            let mut txn = self.database.write_tx()?.durability(Some(PersistMode::SyncData));
            let value = txn.get(&self.keyspace, key)?.context("a key is missing")?;
            txn.insert(&self.keyspace, &key[..], value);
            if txn.commit()?.is_ok() {
                return Ok(());
            }
        }
    }

    fn get(&self, keys: &[Key]) -> Result<Checksum> {
        let mut checksum = Checksum::default();
        for key in keys {
            checksum.add(key, &self.keyspace.get(key)?.context("a key is missing")?);
        }
        Ok(checksum)
    }

    fn scan(&self, starts: &[Key], length: usize) -> Result<Checksum> {
        let mut checksum = Checksum::default();
        for start in starts {
            for entry in self.keyspace.range(&start[..]..).take(length) {
                let (key, value) = entry.into_inner()?;
                checksum.add(&key, &value);
            }
        }
        Ok(checksum)
    }

    fn maintain(self: Box<Self>) -> Result<()> {
        self.keyspace.rotate_memtable_and_wait()?;
        Ok(self.keyspace.major_compact()?)
    }

    fn is_busy(&self) -> Result<bool> {
        let database = self.database.inner();
        Ok(database.outstanding_flushes() + database.active_compactions() > 0)
    }
}
