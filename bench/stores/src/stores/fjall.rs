//! fjall, with a cache that holds all data and without compression. Bloom filters are its default.

use std::path::Path;

use anyhow::{Context, Result};
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use super::{CACHE_BYTES, Store};
use crate::data::{Checksum, Key, Value};

pub struct Fjall {
    keyspace: Keyspace,
    database: Database,
}

impl Fjall {
    pub fn open(dir: &Path) -> Result<Fjall> {
        let database = Database::builder(dir).cache_size(CACHE_BYTES as u64).open()?;
        Ok(Fjall { keyspace: database.keyspace("keys", KeyspaceCreateOptions::default)?, database })
    }
}

impl Store for Fjall {
    fn commit(&self, pairs: &[(Key, Value)]) -> Result<()> {
        let mut batch = self.database.batch().durability(Some(PersistMode::SyncData));
        for (key, value) in pairs {
            batch.insert(&self.keyspace, &key[..], &value[..]);
        }
        Ok(batch.commit()?)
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
        Ok(self.database.outstanding_flushes() + self.database.active_compactions() > 0)
    }
}
