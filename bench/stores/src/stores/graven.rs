//! Graven, through its library.

use std::path::Path;

use anyhow::{Context, Result};
use graven::Batch;

use super::Store;
use crate::data::{Checksum, Key};

pub struct Graven(graven::Store);

impl Graven {
    pub fn open(dir: &Path) -> Result<Graven> {
        Ok(Graven(graven::Store::open(dir)?))
    }
}

impl Store for Graven {
    fn commit(&self, pairs: &[(&[u8], &[u8])]) -> Result<()> {
        if let [(key, value)] = pairs {
            self.0.put(key, value)?;
            return Ok(());
        }
        let mut batch = Batch::new();
        for (key, value) in pairs {
            batch.put(key, value);
        }
        self.0.write(&batch)?;
        Ok(())
    }

    fn update(&self, key: &Key) -> Result<()> {
        self.0.transaction(|txn| Ok(txn.put(key, txn.get(key)?.context("a key is missing")?)?))
    }

    fn get(&self, keys: &[Key]) -> Result<Checksum> {
        let (view, mut checksum) = (self.0.view()?, Checksum::default());
        for key in keys {
            checksum.add(key, view.get(key)?.context("a key is missing")?);
        }
        Ok(checksum)
    }

    fn scan(&self, starts: &[Key], length: usize) -> Result<Checksum> {
        let (view, mut checksum) = (self.0.view()?, Checksum::default());
        for start in starts {
            for entry in view.range(&start[..]..).take(length) {
                let entry = entry?;
                checksum.add(entry.key, entry.value);
            }
        }
        Ok(checksum)
    }

    fn maintain(self: Box<Self>) -> Result<()> {
        self.0.compact(self.0.revision()?)?;
        self.0.defragment()?;
        Ok(self.0.close()?)
    }
}
