//! The compared stores behind one interface. Each keeps its default settings unless its file says otherwise.

#[cfg(feature = "fjall")]
mod fjall;
mod graven;
#[cfg(feature = "lmdb")]
mod lmdb;
#[cfg(feature = "redb")]
mod redb;
#[cfg(feature = "rocksdb")]
mod rocksdb;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use crate::data::{self, Checksum, Key};

/// The size of the cache of a store that does not read through a memory map. It holds ten million keys.
#[cfg(any(feature = "fjall", feature = "redb", feature = "rocksdb"))]
const CACHE_BYTES: usize = 8 << 30;
pub const LOAD_BATCH: usize = 10_000;

pub trait Store: Sync {
    /// Writes the pairs atomically. They are durable when this returns.
    fn commit(&self, pairs: &[(&[u8], &[u8])]) -> Result<()>;

    /// Reads a key and writes its value back, in one serializable transaction. That is durable when this returns.
    fn update(&self, key: &Key) -> Result<()>;

    /// Reads the value of each key, in one read transaction if the store has those.
    fn get(&self, keys: &[Key]) -> Result<Checksum>;

    /// Reads up to `length` keys with their values from each start on.
    fn scan(&self, starts: &[Key], length: usize) -> Result<Checksum>;

    /// Runs all maintenance that the store offers, and closes it.
    fn maintain(self: Box<Self>) -> Result<()>;

    /// Puts the keys `0..keys`. This is not measured, so a store may do it in its fastest way.
    fn load(&self, keys: u64) -> Result<()> {
        for first in (0..keys).step_by(LOAD_BATCH) {
            let pairs: Vec<_> = (first..keys).take(LOAD_BATCH).map(data::pair).collect();
            self.commit(&data::slices(&pairs))?;
        }
        Ok(())
    }

    /// Whether background work is pending or running.
    fn is_busy(&self) -> Result<bool> {
        Ok(false)
    }

    fn wait_until_idle(&self) -> Result<()> {
        while self.is_busy()? {
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Kind {
    Graven,
    #[cfg(feature = "lmdb")]
    Lmdb,
    #[cfg(feature = "redb")]
    Redb,
    #[cfg(feature = "fjall")]
    Fjall,
    #[cfg(feature = "rocksdb")]
    Rocksdb,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Graven => "Graven",
            #[cfg(feature = "lmdb")]
            Kind::Lmdb => "LMDB",
            #[cfg(feature = "redb")]
            Kind::Redb => "redb",
            #[cfg(feature = "fjall")]
            Kind::Fjall => "fjall",
            #[cfg(feature = "rocksdb")]
            Kind::Rocksdb => "RocksDB",
        }
    }

    pub fn open(self, dir: &Path) -> Result<Box<dyn Store>> {
        Ok(match self {
            Kind::Graven => Box::new(graven::Graven::open(dir)?),
            #[cfg(feature = "lmdb")]
            Kind::Lmdb => Box::new(lmdb::Lmdb::open(dir)?),
            #[cfg(feature = "redb")]
            Kind::Redb => Box::new(redb::Redb::open(dir)?),
            #[cfg(feature = "fjall")]
            Kind::Fjall => Box::new(fjall::Fjall::open(dir)?),
            #[cfg(feature = "rocksdb")]
            Kind::Rocksdb => Box::new(rocksdb::Rocksdb::open(dir)?),
        })
    }

    /// Creates a store with the keys `0..keys` in an empty directory.
    pub fn create(self, dir: &Path, keys: u64) -> Result<()> {
        #[cfg(feature = "lmdb")]
        if self == Kind::Lmdb {
            return lmdb::Lmdb::create(dir, keys);
        }
        let store = self.open(dir)?;
        store.load(keys)?;
        store.wait_until_idle()
    }
}
