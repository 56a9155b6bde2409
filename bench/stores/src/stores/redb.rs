//! redb.
//!
//! It has a large cache. Ascending keys are put through a cursor, and its compaction also packs the pages.

use std::ops::Bound;
use std::path::Path;

use anyhow::{Context, Result};
use redb::{CompactionMode, Database, ReadableDatabase, ReadableTable, Table, TableDefinition};

use super::{Settings, Store};
use crate::data::{Checksum, Pairs};

const TABLE: TableDefinition<&[u8], &[u8]> = TableDefinition::new("keys");

pub struct Redb(Database);

impl Redb {
    pub fn open(dir: &Path, settings: Settings) -> Result<Redb> {
        Ok(Redb(
            Database::builder().set_cache_size(settings.cache_bytes() as usize).create(dir.join("data"))?,
        ))
    }

    fn write<T>(
        &self,
        body: impl FnOnce(&mut Table<&'static [u8], &'static [u8]>) -> Result<T>,
    ) -> Result<T> {
        let txn = self.0.begin_write()?;
        let value = body(&mut txn.open_table(TABLE)?)?;
        txn.commit()?;
        Ok(value)
    }
}

impl Store for Redb {
    fn commit(&self, pairs: &[(&[u8], &[u8])]) -> Result<()> {
        self.write(|table| {
            pairs.iter().try_for_each(|&(key, value)| Ok(table.insert(key, value).map(drop)?))
        })
    }

    fn put_all(&self, pairs: &Pairs) -> Result<()> {
        self.write(|table| pairs.for_each(|key, value| Ok(table.insert(key, value).map(drop)?)))
    }

    fn append_all(&self, pairs: &Pairs) -> Result<()> {
        self.write(|table| {
            let mut cursor = table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
            pairs.for_each(|key, value| Ok(cursor.insert_before(key, value)?))?;
            Ok(cursor.close()?)
        })
    }

    fn delete_all(&self, pairs: &Pairs) -> Result<()> {
        self.write(|table| pairs.for_each_key(|key| Ok(table.remove(key).map(drop)?)))
    }

    fn replace_ranges(&self, ranges: &Pairs) -> Result<()> {
        self.write(|table| {
            ranges.for_each_range(|range| {
                table.retain_in(range.start..range.end, |_, _| false)?;
                for key in range.keys {
                    table.insert(key, range.value)?;
                }
                Ok(())
            })
        })
    }

    fn delete_alternate(&self) -> Result<Checksum> {
        self.write(|table| {
            let mut checksum = Checksum::default();
            table.retain(|key, value| {
                checksum.add(key, value);
                !checksum.values.is_multiple_of(2)
            })?;
            Ok(checksum)
        })
    }

    fn pop(&self, count: u64) -> Result<Checksum> {
        self.write(|table| {
            let mut checksum = Checksum::default();
            for step in 0..count {
                let entry = if step.is_multiple_of(2) { table.pop_first()? } else { table.pop_last()? };
                let (key, value) = entry.context("the store is empty")?;
                checksum.add(key.value(), value.value());
            }
            Ok(checksum)
        })
    }

    fn get(&self, keys: &[Vec<u8>]) -> Result<Checksum> {
        let (table, mut checksum) = (self.0.begin_read()?.open_table(TABLE)?, Checksum::default());
        for key in keys {
            checksum.add(key, table.get(&key[..])?.context("a key is missing")?.value());
        }
        Ok(checksum)
    }

    fn scan(&self, starts: &[Vec<u8>], length: usize) -> Result<Checksum> {
        let (table, mut checksum) = (self.0.begin_read()?.open_table(TABLE)?, Checksum::default());
        for start in starts {
            for entry in table.range(&start[..]..)?.take(length) {
                let (key, value) = entry?;
                checksum.add(key.value(), value.value());
            }
        }
        Ok(checksum)
    }

    fn maintain(&mut self) -> Result<()> {
        self.0.compact(CompactionMode::Maximum)?;
        Ok(())
    }

    /// Each commit has written its pages.
    fn flush(self: Box<Self>) -> Result<Option<Box<dyn Store>>> {
        Ok(Some(self))
    }
}
