//! redb, with a cache that holds all data.

use std::path::Path;

use anyhow::{Context, Result};
use redb::{CompactionMode, Database, ReadableDatabase, ReadableTable, TableDefinition};

use super::{CACHE_BYTES, Store};
use crate::data::{self, Checksum, Key};

const TABLE: TableDefinition<&[u8], &[u8]> = TableDefinition::new("keys");

pub struct Redb(Database);

impl Redb {
    pub fn open(dir: &Path) -> Result<Redb> {
        Ok(Redb(Database::builder().set_cache_size(CACHE_BYTES).create(dir.join("data"))?))
    }

    fn write(&self, pairs: impl Iterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>) -> Result<()> {
        let txn = self.0.begin_write()?;
        let mut table = txn.open_table(TABLE)?;
        for (key, value) in pairs {
            table.insert(key.as_ref(), value.as_ref())?;
        }
        drop(table);
        Ok(txn.commit()?)
    }
}

impl Store for Redb {
    fn commit(&self, pairs: &[(&[u8], &[u8])]) -> Result<()> {
        self.write(pairs.iter().copied())
    }

    fn load(&self, keys: u64) -> Result<()> {
        self.write((0..keys).map(data::pair))
    }

    fn update(&self, key: &Key) -> Result<()> {
        let txn = self.0.begin_write()?;
        let mut table = txn.open_table(TABLE)?;
        let value = table.get(&key[..])?.context("a key is missing")?.value().to_vec();
        table.insert(&key[..], &value[..])?;
        drop(table);
        Ok(txn.commit()?)
    }

    fn get(&self, keys: &[Key]) -> Result<Checksum> {
        let (table, mut checksum) = (self.0.begin_read()?.open_table(TABLE)?, Checksum::default());
        for key in keys {
            checksum.add(key, table.get(&key[..])?.context("a key is missing")?.value());
        }
        Ok(checksum)
    }

    fn scan(&self, starts: &[Key], length: usize) -> Result<Checksum> {
        let (table, mut checksum) = (self.0.begin_read()?.open_table(TABLE)?, Checksum::default());
        for start in starts {
            for entry in table.range(&start[..]..)?.take(length) {
                let (key, value) = entry?;
                checksum.add(key.value(), value.value());
            }
        }
        Ok(checksum)
    }

    fn maintain(mut self: Box<Self>) -> Result<()> {
        self.0.compact(CompactionMode::Maximum)?;
        Ok(())
    }
}
