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

use anyhow::{Context, Result, bail};

use crate::data::{Checksum, Pairs};
pub use settings::{Settings, Tuning, memtable_bytes};

pub const LOAD_BATCH: usize = 10_000;
const KEYS_PER_GET_MANY: usize = 64;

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

    /// Deletes each range of `Pairs::for_each_range`, and then puts its keys. See `Kind::replaces_ranges`.
    fn replace_ranges(&self, _ranges: &Pairs) -> Result<()> {
        bail!("this store does not run the row")
    }

    /// Reads all keys and values in order, and deletes the second key, the fourth, and so on.
    fn delete_alternate(&self) -> Result<Checksum>;

    /// Reads and deletes `count` keys: the first, the last, the first again, and so on.
    fn pop(&self, count: u64) -> Result<Checksum>;

    /// Reads a key and writes its value back. The transaction is serializable.
    fn update(&self, key: &[u8]) -> Result<()>;

    /// Reads the value of each key, in one read transaction if the store has those.
    fn get(&self, keys: &[Vec<u8>]) -> Result<Checksum>;

    /// The same through the store's call for many keys, if it has one, with `KEYS_PER_GET_MANY` in each call.
    fn get_many(&self, keys: &[Vec<u8>]) -> Result<Checksum> {
        self.get(keys)
    }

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

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Kind {
    Graven,
    #[cfg(feature = "lmdb")]
    Lmdb,
    #[cfg(feature = "redb")]
    Redb,
    /// With a large memtable, and separate files for large values
    #[cfg(feature = "fjall")]
    Fjall,
    /// With its default memtable
    #[cfg(feature = "fjall")]
    FjallDefault,
    /// With large memtables, recycled logs, and separate files for large values
    #[cfg(feature = "rocksdb")]
    Rocksdb,
    /// With its default memtables
    #[cfg(feature = "rocksdb")]
    RocksdbDefault,
    /// Graven with `Options::read_back(false)`
    GravenNoReadBack,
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
            #[cfg(feature = "fjall")]
            Kind::FjallDefault => "fjall-default",
            #[cfg(feature = "rocksdb")]
            Kind::Rocksdb => "RocksDB",
            #[cfg(feature = "rocksdb")]
            Kind::RocksdbDefault => "RocksDB-default",
            Kind::GravenNoReadBack => "Graven-no-read-back",
        }
    }

    pub fn is_graven(self) -> bool {
        matches!(self, Kind::Graven | Kind::GravenNoReadBack)
    }

    /// Whether the store implements `Store::replace_ranges`.
    pub fn replaces_ranges(self) -> bool {
        #[cfg(feature = "redb")]
        if self == Kind::Redb {
            return true;
        }
        self.is_graven()
    }

    /// Only an LSM tree has two settings.
    pub fn tuning(self) -> Option<Tuning> {
        match self {
            #[cfg(feature = "fjall")]
            Kind::Fjall => Some(Tuning::Tuned),
            #[cfg(feature = "fjall")]
            Kind::FjallDefault => Some(Tuning::Default),
            #[cfg(feature = "rocksdb")]
            Kind::Rocksdb => Some(Tuning::Tuned),
            #[cfg(feature = "rocksdb")]
            Kind::RocksdbDefault => Some(Tuning::Default),
            _ => None,
        }
    }

    /// The column of the tables, which both settings of a store share.
    pub fn column(self) -> Kind {
        match self {
            #[cfg(feature = "fjall")]
            Kind::FjallDefault => Kind::Fjall,
            #[cfg(feature = "rocksdb")]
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
            #[cfg(feature = "fjall")]
            Kind::Fjall => Some(settings.memtable_bytes),
            #[allow(unreachable_patterns, reason = "the other stores are optional")]
            _ => None,
        };
        bytes.map(|bytes| format!("-{}mib", bytes >> 20)).unwrap_or_default()
    }

    /// Whether commits leave work for later, so that their first seconds are faster than the steady rate.
    pub fn defers_work(self) -> bool {
        self.is_graven() || self.tuning().is_some()
    }

    pub fn open(self, dir: &Path, settings: Settings) -> Result<Box<dyn Store>> {
        Ok(match self {
            Kind::Graven => Box::new(graven::Graven::open(dir, &graven::options(settings))?),
            Kind::GravenNoReadBack => {
                Box::new(graven::Graven::open(dir, &graven::options(settings).read_back(false))?)
            }
            #[cfg(feature = "lmdb")]
            Kind::Lmdb => Box::new(lmdb::Lmdb::open(dir, settings)?),
            #[cfg(feature = "redb")]
            Kind::Redb => Box::new(redb::Redb::open(dir, settings)?),
            #[cfg(feature = "fjall")]
            Kind::Fjall => Box::new(fjall::Fjall::open(dir, settings, Tuning::Tuned)?),
            #[cfg(feature = "fjall")]
            Kind::FjallDefault => Box::new(fjall::Fjall::open(dir, settings, Tuning::Default)?),
            #[cfg(feature = "rocksdb")]
            Kind::Rocksdb => Box::new(rocksdb::Rocksdb::open(dir, settings, Tuning::Tuned)?),
            #[cfg(feature = "rocksdb")]
            Kind::RocksdbDefault => Box::new(rocksdb::Rocksdb::open(dir, settings, Tuning::Default)?),
        })
    }

    /// Opens a store for the jobs of `graven-bench`.
    #[cfg(feature = "ycsb")]
    pub fn open_for_jobs(self, dir: &Path, settings: Settings) -> Result<Box<dyn bench::Store>> {
        std::fs::create_dir_all(dir)?;
        Ok(match self {
            Kind::Graven => Box::new(graven::options(settings).open(dir)?),
            Kind::Lmdb => Box::new(lmdb::Lmdb::open(dir, settings)?),
            Kind::Rocksdb => Box::new(rocksdb::Rocksdb::open(dir, settings, Tuning::Tuned)?),
            _ => bail!("{} does not run jobs", self.name()),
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

/// Prints the versions of the stores in this program, in one line that names each store once.
pub fn print_versions(kinds: &[Kind]) -> Result<()> {
    let mut columns: Vec<_> = kinds.iter().map(|kind| kind.column()).collect();
    columns.dedup();
    let text = |kind: Kind| anyhow::Ok(format!("{} {}", kind.name(), version(kind)?));
    let texts = columns.into_iter().map(text).collect::<Result<Vec<_>>>()?;
    println!("Versions: {}\n", texts.join(", "));
    Ok(())
}

fn version(kind: Kind) -> Result<String> {
    match kind {
        Kind::Graven | Kind::GravenNoReadBack => crate_version("graven"),
        #[cfg(feature = "lmdb")]
        Kind::Lmdb => {
            let heed::LmdbVersion { major, minor, patch, .. } = heed::lmdb_version();
            Ok(format!("{major}.{minor}.{patch} (heed {})", crate_version("heed")?))
        }
        #[cfg(feature = "redb")]
        Kind::Redb => crate_version("redb"),
        #[cfg(feature = "fjall")]
        Kind::Fjall | Kind::FjallDefault => crate_version("fjall"),
        #[cfg(feature = "rocksdb")]
        Kind::Rocksdb | Kind::RocksdbDefault => rocksdb::linked_version(),
    }
}

fn crate_version(name: &str) -> Result<String> {
    let entry = format!("name = \"{name}\"\nversion = \"");
    let after_entry = include_str!("../../Cargo.lock").split_once(&entry);
    let version = after_entry.and_then(|(_, rest)| rest.split('"').next());
    Ok(version.with_context(|| format!("Cargo.lock has no {name}"))?.to_owned())
}
