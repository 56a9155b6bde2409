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
mod settings;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use crate::data::{Checksum, Pairs};
pub use settings::Settings;

pub const LOAD_BATCH: usize = 10_000;

/// Each write is one transaction, and is durable when its method returns.
pub trait Store: Sync {
    /// Puts a few pairs.
    fn commit(&self, pairs: &[(&[u8], &[u8])]) -> Result<()>;

    /// Puts any number of pairs.
    fn put_all(&self, pairs: &Pairs) -> Result<()>;

    /// Puts pairs whose keys ascend, into an empty store.
    fn append_all(&self, pairs: &Pairs) -> Result<()> {
        self.put_all(pairs)
    }

    fn delete_all(&self, pairs: &Pairs) -> Result<()>;

    /// Reads all keys and values in order, and deletes the second key, the fourth, and so on.
    fn delete_alternate(&self) -> Result<Checksum>;

    /// Reads and deletes `count` keys: the first, the last, the first again, and so on.
    fn pop(&self, count: u64) -> Result<Checksum>;

    /// Reads a key and writes its value back. The transaction is serializable.
    fn update(&self, key: &[u8]) -> Result<()>;

    /// Reads the value of each key, in one read transaction if the store has those.
    fn get(&self, keys: &[Vec<u8>]) -> Result<Checksum>;

    /// Reads up to `length` keys with their values from each start on.
    fn scan(&self, starts: &[Vec<u8>], length: usize) -> Result<Checksum>;

    /// The same in a write transaction, which is then rolled back.
    fn scan_in_transaction(&self, starts: &[Vec<u8>], length: usize) -> Result<Checksum>;

    /// Reads all keys and values.
    fn contents(&self) -> Result<Checksum> {
        self.scan(&[vec![0]], usize::MAX)
    }

    /// Runs all maintenance that the store offers. Only `close` may follow.
    fn maintain(&mut self) -> Result<()>;

    /// Finishes the work that writes have deferred, and closes the store.
    fn close(self: Box<Self>) -> Result<()> {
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

    /// Whether commits leave work for later, so that their first seconds are faster than the steady rate.
    pub fn defers_work(self) -> bool {
        match self {
            Kind::Graven => true,
            #[cfg(feature = "lmdb")]
            Kind::Lmdb => false,
            #[cfg(feature = "redb")]
            Kind::Redb => false,
            #[cfg(feature = "fjall")]
            Kind::Fjall => true,
            #[cfg(feature = "rocksdb")]
            Kind::Rocksdb => true,
        }
    }

    pub fn open(self, dir: &Path, settings: Settings) -> Result<Box<dyn Store>> {
        Ok(match self {
            Kind::Graven => Box::new(graven::Graven::open(dir, settings)?),
            #[cfg(feature = "lmdb")]
            Kind::Lmdb => Box::new(lmdb::Lmdb::open(dir, settings)?),
            #[cfg(feature = "redb")]
            Kind::Redb => Box::new(redb::Redb::open(dir, settings)?),
            #[cfg(feature = "fjall")]
            Kind::Fjall => Box::new(fjall::Fjall::open(dir, settings)?),
            #[cfg(feature = "rocksdb")]
            Kind::Rocksdb => Box::new(rocksdb::Rocksdb::open(dir, settings)?),
        })
    }

    /// Creates a store in an empty directory. This is not measured, so a store may do it in its fastest way.
    pub fn create(self, dir: &Path, settings: Settings, pairs: &Pairs) -> Result<()> {
        #[cfg(feature = "lmdb")]
        if self == Kind::Lmdb {
            return lmdb::Lmdb::create(dir, settings, pairs);
        }
        let store = self.open(dir, settings)?;
        if self.defers_work() {
            pairs.chunks(LOAD_BATCH).try_for_each(|chunk| store.put_all(&chunk))?;
        } else {
            store.put_all(pairs)?;
        }
        store.close()
    }
}
