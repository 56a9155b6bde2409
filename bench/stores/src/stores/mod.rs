//! The compared stores behind one interface. Each keeps its default settings unless its file says otherwise.
#![cfg_attr(not(feature = "others"), allow(dead_code, reason = "only other stores use it"))]

#[cfg(feature = "others")]
mod fjall;
mod graven;
#[cfg(feature = "others")]
mod lmdb;
#[cfg(feature = "others")]
mod redb;
#[cfg(feature = "others")]
mod rocksdb;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use crate::data::{Checksum, Pairs};

const LOAD_BATCH: usize = 10_000;
/// About what a batch of an LSM tree needs for a pair, beyond its key and value.
const PAIR_OVERHEAD_BYTES: usize = 32;
const MAX_MEMTABLE_BYTES: u64 = 512 << 20;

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

    /// Deletes each range of `Pairs::for_each_range`, and then puts its keys. Only Graven and redb do.
    fn replace_ranges(&self, _ranges: &Pairs) -> Result<()> {
        bail!("this store does not run the row")
    }

    /// Reads all keys and values in order, and deletes the second key, the fourth, and so on.
    fn delete_alternate(&self) -> Result<Checksum>;

    /// Reads and deletes `count` keys: the first, the last, the first again, and so on.
    fn pop(&self, count: u64) -> Result<Checksum>;

    /// Reads the value of each key, in one read transaction if the store has those.
    fn get(&self, keys: &[Vec<u8>]) -> Result<Checksum>;

    /// Reads up to `length` keys with their values from each start on.
    fn scan(&self, starts: &[Vec<u8>], length: usize) -> Result<Checksum>;

    /// Reads all keys and values.
    fn contents(&self) -> Result<Checksum> {
        self.scan(&[vec![0]], usize::MAX)
    }

    /// Runs all maintenance that the store offers. Only `close` may follow.
    fn maintain(&mut self) -> Result<()>;

    /// Writes all changes that only the log and the memory have to the store's main files, and waits for no compaction.
    ///
    /// A store closes for that, unless closing would also wait for a compaction or free a large read cache. Then it
    /// returns itself, and `close` does the rest.
    fn flush(self: Box<Self>) -> Result<Option<Box<dyn Store>>> {
        Ok(None)
    }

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

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, Serialize, Deserialize)]
pub enum Kind {
    Graven,
    Lmdb,
    Redb,
    /// With a large memtable, and separate files for large values
    Fjall,
    /// With its default memtable
    FjallDefault,
    /// With large memtables, recycled logs, and separate files for large values
    Rocksdb,
    /// With its default memtables
    RocksdbDefault,
    /// Graven with `Options::read_back(false)`
    GravenNoReadBack,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Graven => "Graven",
            Kind::Lmdb => "LMDB",
            Kind::Redb => "redb",
            Kind::Fjall => "fjall",
            Kind::FjallDefault => "fjall-default",
            Kind::Rocksdb => "RocksDB",
            Kind::RocksdbDefault => "RocksDB-default",
            Kind::GravenNoReadBack => "Graven-no-read-back",
        }
    }

    pub fn is_graven(self) -> bool {
        matches!(self, Kind::Graven | Kind::GravenNoReadBack)
    }

    /// The column of the tables, which both settings of a store share.
    pub fn column(self) -> Kind {
        match self {
            Kind::FjallDefault => Kind::Fjall,
            Kind::RocksdbDefault => Kind::Rocksdb,
            _ => self,
        }
    }

    /// The end of a directory's name, so that no run reuses files that another memory size has shaped.
    pub fn layout_suffix(self, settings: Settings) -> String {
        let bytes = match self {
            // It arranges and compresses its file by whether that fits in memory.
            Kind::Graven | Kind::GravenNoReadBack => settings.memory_bytes,
            // It keeps the memtable size that it was created with.
            Kind::Fjall => Some(settings.memtable_bytes),
            _ => None,
        };
        bytes.map(|bytes| format!("-{}mib", bytes >> 20)).unwrap_or_default()
    }

    /// Whether commits leave work for later, so that their first seconds are faster than the steady rate.
    pub fn defers_work(self) -> bool {
        !matches!(self, Kind::Lmdb | Kind::Redb)
    }

    pub fn open(self, dir: &Path, settings: Settings) -> Result<Box<dyn Store>> {
        Ok(match self {
            Kind::Graven => Box::new(graven::Graven(graven::options(settings).open(dir)?)),
            Kind::GravenNoReadBack => {
                Box::new(graven::Graven(graven::options(settings).read_back(false).open(dir)?))
            }
            #[cfg(feature = "others")]
            Kind::Lmdb => Box::new(lmdb::Lmdb::open(dir, settings)?),
            #[cfg(feature = "others")]
            Kind::Redb => Box::new(redb::Redb::open(dir, settings)?),
            #[cfg(feature = "others")]
            Kind::Fjall | Kind::FjallDefault => Box::new(fjall::Fjall::open(dir, settings, self)?),
            #[cfg(feature = "others")]
            Kind::Rocksdb | Kind::RocksdbDefault => Box::new(rocksdb::Rocksdb::open(dir, settings, self)?),
            #[cfg(not(feature = "others"))]
            _ => bail!("this build has no {}", self.name()),
        })
    }

    /// Opens a store for the jobs of `graven-bench`.
    #[cfg(feature = "others")]
    pub fn open_for_jobs(self, dir: &Path, settings: Settings) -> Result<Box<dyn bench::Store>> {
        std::fs::create_dir_all(dir)?;
        Ok(match self {
            Kind::Graven => Box::new(graven::options(settings).open(dir)?),
            Kind::Lmdb => Box::new(lmdb::Lmdb::open(dir, settings)?),
            Kind::Rocksdb => Box::new(rocksdb::Rocksdb::open(dir, settings, self)?),
            _ => bail!("{} does not run jobs", self.name()),
        })
    }

    /// Creates a store in an empty directory. This is not measured, so a store may do it in its fastest way.
    pub fn create(self, dir: &Path, settings: Settings, pairs: &Pairs) -> Result<()> {
        #[cfg(feature = "others")]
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

/// What follows from the options of a run.
#[derive(Clone, Copy)]
pub struct Settings {
    /// The limit of the process, including the page cache.
    pub memory_bytes: Option<u64>,
    /// Graven's limit for changes that wait for a checkpoint, instead of its default.
    pub write_memory_bytes: Option<u64>,
    /// Replaces the default of `Settings::cache_bytes`.
    pub chosen_cache_bytes: Option<u64>,
    /// Of a tuned LSM tree.
    pub memtable_bytes: u64,
    /// Whether the values are worth compressing.
    pub compresses: bool,
    pub has_large_values: bool,
}

impl Settings {
    /// For a store that does not read through a memory map. Without a memory limit it holds ten million keys.
    pub fn cache_bytes(self) -> u64 {
        self.chosen_cache_bytes.unwrap_or(self.memory_bytes.map_or(8 << 30, |limit| limit / 4))
    }

    /// Splits a transaction into the largest batches that an LSM tree can reasonably write. A batch and its copy in the
    /// memtable must both fit in memory.
    pub fn batches(self, pairs: &Pairs) -> Vec<Pairs> {
        let max_bytes = self.memory_bytes.map_or(1 << 30, |limit| (limit / 16).min(1 << 30));
        let length = max_bytes as usize / (pairs.data.pair_bytes() + PAIR_OVERHEAD_BYTES);
        let batches: Vec<_> = pairs.chunks(length).collect();
        if batches.len() > 1 {
            eprintln!("note: the next transaction is split into {} atomic batches", batches.len());
        }
        batches
    }
}

/// A quarter of the memory for writes, because an LSM tree has several memtables while it flushes. By default that
/// memory is a quarter of the limit, like the cache.
pub fn memtable_bytes(memory_bytes: Option<u64>, write_memory_bytes: Option<u64>) -> u64 {
    match write_memory_bytes {
        Some(bytes) => bytes / 4,
        None => memory_bytes.map_or(MAX_MEMTABLE_BYTES, |limit| (limit / 16).min(MAX_MEMTABLE_BYTES)),
    }
}

/// Prints the versions of the stores in this program, in one line that names each store once.
pub fn print_versions(kinds: &[Kind]) -> Result<()> {
    let mut columns: Vec<_> = kinds.iter().map(|kind| kind.column()).collect();
    columns.dedup();
    let text = |kind: Kind| anyhow::Ok(format!("{} {}", kind.name(), version(kind)?));
    let texts = columns.into_iter().map(text).collect::<Result<Vec<_>>>()?;
    println!("Versions: {}\n", texts.join(", "));
    Ok(())
}

fn version(column: Kind) -> Result<String> {
    match column {
        Kind::Graven | Kind::GravenNoReadBack => crate_version("graven"),
        #[cfg(feature = "others")]
        Kind::Lmdb => {
            let heed::LmdbVersion { major, minor, patch, .. } = heed::lmdb_version();
            Ok(format!("{major}.{minor}.{patch} (heed {})", crate_version("heed")?))
        }
        #[cfg(feature = "others")]
        Kind::Rocksdb => rocksdb::linked_version(),
        _ => crate_version(column.name()),
    }
}

fn crate_version(name: &str) -> Result<String> {
    let entry = format!("name = \"{name}\"\nversion = \"");
    let after_entry = include_str!("../../Cargo.lock").split_once(&entry);
    let version = after_entry.and_then(|(_, rest)| rest.split('"').next());
    Ok(version.with_context(|| format!("Cargo.lock has no {name}"))?.to_owned())
}
