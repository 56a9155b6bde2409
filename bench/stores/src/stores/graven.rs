//! Graven, through its library and with its default options, except for `--write-memory-mib` and a wait for the lock.
//! It finds a cgroup's memory limit by itself.

use std::time::Duration;

use anyhow::{Context, Result};
use graven::{Batch, Options, Transaction};

use super::{Settings, Store};
use crate::data::{Checksum, Pairs};

/// A larger commit may exceed the limit of a batch, so it is a transaction.
const MAX_BATCH_BYTES: usize = 60 << 20;
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Graven(pub graven::Store);

pub fn options(settings: Settings) -> Options {
    let options = Options::new().lock_timeout(LOCK_TIMEOUT);
    match settings.write_memory_bytes {
        Some(bytes) => options.memory_bytes(bytes as usize),
        None => options,
    }
}

impl Graven {
    fn write<T>(&self, body: impl FnOnce(&mut Transaction) -> Result<T>) -> Result<T> {
        let mut txn = self.0.begin_exclusive()?;
        let value = body(&mut txn)?;
        txn.commit()?;
        Ok(value)
    }
}

impl Store for Graven {
    fn commit(&self, pairs: &[(&[u8], &[u8])]) -> Result<()> {
        if let [(key, value)] = pairs {
            self.0.put(key, value)?;
            return Ok(());
        }
        if pairs.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() > MAX_BATCH_BYTES {
            return self.write(|txn| pairs.iter().try_for_each(|(key, value)| Ok(txn.put(key, value)?)));
        }
        let mut batch = Batch::new();
        for (key, value) in pairs {
            batch.put(key, value);
        }
        self.0.write(&batch)?;
        Ok(())
    }

    fn put_all(&self, pairs: &Pairs) -> Result<()> {
        self.write(|txn| pairs.for_each(|key, value| Ok(txn.put(key, value)?)))
    }

    fn delete_all(&self, pairs: &Pairs) -> Result<()> {
        self.write(|txn| pairs.for_each_key(|key| Ok(txn.delete(key)?)))
    }

    fn replace_ranges(&self, ranges: &Pairs) -> Result<()> {
        self.write(|txn| {
            ranges.for_each_range(|range| {
                txn.delete_range(range.start..range.end)?;
                for key in range.keys {
                    txn.put(key, range.value)?;
                }
                Ok(())
            })
        })
    }

    /// An iterator borrows its transaction, so the deletions follow the walk.
    fn delete_alternate(&self) -> Result<Checksum> {
        self.write(|txn| {
            let (mut keys, mut checksum) = (Vec::new(), Checksum::default());
            for entry in txn.range(..) {
                let (key, value) = entry?;
                checksum.add(&key, &value);
                if checksum.values.is_multiple_of(2) {
                    keys.push(key);
                }
            }
            keys.into_iter().try_for_each(|key| txn.delete(key))?;
            Ok(checksum)
        })
    }

    fn pop(&self, count: u64) -> Result<Checksum> {
        self.write(|txn| {
            let mut checksum = Checksum::default();
            for step in 0..count {
                let entry =
                    if step.is_multiple_of(2) { txn.range(..).next() } else { txn.range(..).next_back() };
                let (key, value) = entry.context("the store is empty")??;
                checksum.add(&key, &value);
                txn.delete(key)?;
            }
            Ok(checksum)
        })
    }

    fn get(&self, keys: &[Vec<u8>]) -> Result<Checksum> {
        let (view, mut checksum) = (self.0.view()?, Checksum::default());
        for key in keys {
            checksum.add(key, &view.get(key)?.context("a key is missing")?);
        }
        Ok(checksum)
    }

    fn scan(&self, starts: &[Vec<u8>], length: usize) -> Result<Checksum> {
        let (view, mut checksum) = (self.0.view()?, Checksum::default());
        for start in starts {
            for entry in view.range(&start[..]..).take(length) {
                let entry = entry?;
                checksum.add(entry.key, &entry.value);
            }
        }
        Ok(checksum)
    }

    /// A view would keep all the values that it has decompressed.
    fn contents(&self) -> Result<Checksum> {
        let mut checksum = Checksum::default();
        for entry in self.0.range(..)? {
            let entry = entry?;
            checksum.add(&entry.key, &entry.value);
        }
        Ok(checksum)
    }

    fn maintain(&mut self) -> Result<()> {
        self.0.compact(self.0.revision()?)?;
        Ok(self.0.defragment()?)
    }

    /// Closing writes a checkpoint. The next opening resumes compaction and compression.
    fn flush(self: Box<Self>) -> Result<Option<Box<dyn Store>>> {
        self.0.close()?;
        Ok(None)
    }

    /// Closing would leave compaction and compression unfinished, and their cost uncounted.
    fn close(self: Box<Self>) -> Result<()> {
        self.0.member().wait_for_compaction()?;
        // This also brings the status up to date.
        self.0.member().checkpoint()?;
        self.wait_until_idle()?;
        Ok(self.0.close()?)
    }

    fn is_busy(&self) -> Result<bool> {
        let member = self.0.member();
        // The status of a store that has failed never changes.
        member.check()?;
        Ok(member.maintenance().is_compressing)
    }
}
