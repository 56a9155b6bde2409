//! Compares the Graven library with LMDB, redb, fjall and RocksDB.
//!
//! `comparison` takes one store at a time through the `rows`, in a `directory` that each row leaves for the next. A
//! `turn` is one row in one store. It runs its `workload` in a `child` process, and returns the figures for the `table`.
//! docs/development/COMPARE.md says what is counted.
//!
//! - Each store is used through its ordinary public calls. Its file in `stores/` lists its settings.
//! - Reads run on one thread, and add up every byte.
//! - Maintenance is compaction and defragmentation in Graven, a compacted copy in LMDB, and a full compaction in the
//!   other stores.

mod child;
mod comparison;
mod data;
mod directory;
mod footprint;
mod goals;
mod rows;
mod stores;
mod table;
mod turn;
mod usage;
mod workload;
#[cfg(feature = "others")]
mod ycsb;

use std::path::PathBuf;

use anyhow::Result;
use clap::builder::RangedU64ValueParser;
use clap::{ArgGroup, Parser, ValueEnum, value_parser};

use crate::child::Child;
use crate::data::{Data, Dataset, MIN_KEY_BYTES};
use crate::rows::Row;
use crate::stores::{Kind, Settings};

/// LMDB's limit.
const MAX_KEY_BYTES: u64 = 511;
/// A commit of 1,000 such values still fits in memory easily.
const MAX_VALUE_BYTES: u64 = 1 << 20;
const MAX_COMMIT_KEYS: u64 = 1_000_000;
const MAX_THREADS: u64 = 1024;
/// The default of `--steady-keys` is the smaller of these two.
const STEADY_KEYS: u64 = 3_000_000;
const STEADY_BYTES: u64 = 2 << 30;
/// The group of the options that neither `--footprint` nor `--goals` takes.
const OF_ROWS: &str = "of_rows";

/// Compares the Graven library with other embedded stores, and prints Markdown tables of the rates and their costs.
#[derive(Parser)]
#[command(name = "run", group = ArgGroup::new(OF_ROWS).multiple(true))]
struct Args {
    /// Where the stores' directories are created, one at a time. The default rows need about 10 GB
    #[arg(long)]
    dir: PathBuf,
    /// The size of the stores [default: 5000000, and 10000000 for pods; 2 GiB of values of 4 KiB or more; with
    /// --goals, each case has its own]
    #[arg(long, value_parser = value_parser!(u64).range(10..))]
    keys: Option<u64>,
    /// The size of a key [default: 24, and 48 for pods]
    #[arg(long, group = OF_ROWS, value_parser = RangedU64ValueParser::<usize>::from(MIN_KEY_BYTES as u64..=MAX_KEY_BYTES))]
    key_bytes: Option<usize>,
    /// The size of a value [default: 150, and 256 for pods]
    #[arg(long, group = OF_ROWS, value_parser = RangedU64ValueParser::<usize>::from(..=MAX_VALUE_BYTES))]
    value_bytes: Option<usize>,
    /// Use JSON as values instead of random bytes
    #[arg(long, group = OF_ROWS)]
    compressible: bool,
    /// The stores to compare. The tables show the faster of a store's two settings [default: all but
    /// `graven-no-read-back`; `fjall-default` and `rocksdb-default` only for rows that write]
    #[arg(long, value_delimiter = ',')]
    stores: Vec<Kind>,
    /// The rows to measure [default: `load` to `ascending-range`, `scan` and `commit-64`]
    #[arg(long, group = OF_ROWS, value_delimiter = ',')]
    rows: Vec<Row>,
    /// The length of the ranges
    #[arg(long, group = OF_ROWS, default_value_t = 10, value_parser = RangedU64ValueParser::<usize>::from(1..))]
    range_keys: usize,
    /// The keys in a commit of `updates`
    #[arg(long, group = OF_ROWS, default_value_t = 64, value_parser = value_parser!(u64).range(1..=MAX_COMMIT_KEYS))]
    commit_keys: u64,
    /// The writers of `updates`, and the clients of --ycsb
    #[arg(long, group = OF_ROWS, default_value_t = 1, value_parser = value_parser!(u64).range(1..=MAX_THREADS))]
    threads: u64,
    /// How long a turn leaves its store idle after opening it
    #[arg(long, group = OF_ROWS, default_value_t = 0)]
    idle_seconds: u64,
    /// In each round, every store has one turn at each row. The tables show the medians
    #[arg(long, group = OF_ROWS, default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    /// The duration of a turn, unless its row is one transaction [default: 5000; 60000 for commits of 64; 20000 for
    /// commits of 1 MiB, and for the writer that is killed; 160000 for `updates`]
    #[arg(long, conflicts_with_all = ["footprint", "goals"], value_parser = value_parser!(u64).range(1..))]
    milliseconds: Option<u64>,
    /// In a store that defers work, commits of several keys also run until they have written this many keys [default:
    /// 3000000, or 2 GiB if that is less]
    #[arg(long, group = OF_ROWS)]
    steady_keys: Option<u64>,
    /// Limit the memory of each turn with a cgroup, including the page cache. Needs root and cgroup v1
    #[arg(long, group = OF_ROWS, value_parser = value_parser!(u64).range(64..1 << 30))]
    memory_mib: Option<u64>,
    /// The limit in which Graven's directory is prepared, or was kept by an earlier run [default: --memory-mib]
    #[arg(long, requires = "memory_mib", value_parser = value_parser!(u64).range(64..1 << 30))]
    load_memory_mib: Option<u64>,
    /// The memory for writes: Graven's `Options::memory_bytes`. A tuned LSM tree's memtable gets a quarter of it
    #[arg(long, group = OF_ROWS, value_parser = value_parser!(u64).range(4..1 << 30))]
    write_memory_mib: Option<u64>,
    /// The cache of redb, fjall and RocksDB, which in redb also has the writes [default: 8192, or a quarter of
    /// --memory-mib]
    #[arg(long, group = OF_ROWS, value_parser = value_parser!(u64).range(1..1 << 30))]
    cache_mib: Option<u64>,
    /// Keep the directories for a later run. The last row runs on a copy if it adds or deletes keys, or compacts
    #[arg(long, group = OF_ROWS)]
    keep: bool,
    /// Run YCSB's workloads A to F on Graven, RocksDB and LMDB, with --keys, --threads, --milliseconds and --memory-mib
    #[cfg(feature = "others")]
    #[arg(long, requires = "keys", conflicts_with_all = ["rows", "footprint", "goals", "rounds", "keep"])]
    #[arg(conflicts_with_all = ["key_bytes", "value_bytes", "compressible"])]
    ycsb: bool,
    /// Measure the time of eight processes that each open a store, put a key and close it 50 times, instead of rates
    #[arg(long, value_parser = ["processes"], conflicts_with_all = ["keys", OF_ROWS])]
    footprint: Option<String>,
    /// Measure Graven alone: the time, memory and written bytes of large operations [default without a value: all]
    #[arg(long, value_delimiter = ',', num_args = 0.., conflicts_with_all = ["stores", "footprint", OF_ROWS])]
    goals: Option<Vec<goals::Case>>,
    /// The work of a child process, as JSON
    #[arg(long, hide = true)]
    child: Option<String>,
}

fn main() -> Result<()> {
    let args = Args::parse();
    if let Some(json) = &args.child {
        return serde_json::from_str::<Child>(json)?.work(&args);
    }
    #[cfg(feature = "others")]
    if args.ycsb {
        return ycsb::run(&args);
    }
    match &args.goals {
        Some(cases) => goals::print(&args.dir, &chosen(cases), args.keys),
        None if args.footprint.is_some() => footprint::print(&args),
        None => comparison::run(&args),
    }
}

impl Args {
    fn data(&self, dataset: Dataset) -> Data {
        let mut data = dataset.default_data();
        data.key_bytes = self.key_bytes.unwrap_or(data.key_bytes);
        data.value_bytes = self.value_bytes.unwrap_or(data.value_bytes);
        Data { is_compressible: self.compressible, ..data }
    }

    /// How many keys are loaded.
    fn keys(&self, dataset: Dataset) -> u64 {
        self.keys.unwrap_or(self.data(dataset).default_keys())
    }

    fn memory_bytes(&self) -> Option<u64> {
        self.memory_mib.map(|mib| mib << 20)
    }

    fn load_memory_bytes(&self) -> Option<u64> {
        self.load_memory_mib.or(self.memory_mib).map(|mib| mib << 20)
    }

    fn settings(&self, dataset: Dataset) -> Settings {
        let write_memory_bytes = self.write_memory_mib.map(|mib| mib << 20);
        Settings {
            memory_bytes: self.memory_bytes(),
            write_memory_bytes,
            chosen_cache_bytes: self.cache_mib.map(|mib| mib << 20),
            memtable_bytes: stores::memtable_bytes(self.memory_bytes(), write_memory_bytes),
            compresses: self.compressible,
            has_large_values: self.data(dataset).has_large_values(),
        }
    }

    fn stores(&self) -> Vec<Kind> {
        let is_default = |kind: Kind| kind == Kind::Graven || cfg!(feature = "others") && !kind.is_graven();
        chosen(&self.stores)
            .into_iter()
            .filter(|kind| is_default(*kind) || self.stores.contains(kind))
            .collect()
    }

    /// The two settings of a store differ in how it writes, so by default only one of them has a turn at reads.
    /// Large values are an exception, because the tuned setting stores them in separate files.
    fn has_turn(&self, kind: Kind, row: Row) -> bool {
        if row == Row::ReplaceRanges {
            return kind.is_graven() || kind == Kind::Redb;
        }
        let has_large_values = self.data(row.dataset()).has_large_values();
        row.writes() || has_large_values || kind == kind.column() || self.stores.contains(&kind)
    }

    fn steady_keys(&self, dataset: Dataset) -> u64 {
        self.steady_keys.unwrap_or(STEADY_KEYS.min(STEADY_BYTES / self.data(dataset).pair_bytes() as u64))
    }

    /// Whether the memory limit holds twice the keys and values, which is about the largest store's size.
    fn fits_in_memory(&self, dataset: Dataset) -> bool {
        let keys = self.keys(dataset);
        self.memory_bytes().is_none_or(|limit| keys <= limit / 2 / self.data(dataset).pair_bytes() as u64)
    }
}

/// The given values in the order of their definition, or all if none is given.
fn chosen<T: ValueEnum + PartialEq>(given: &[T]) -> Vec<T> {
    T::value_variants().iter().filter(|value| given.is_empty() || given.contains(value)).cloned().collect()
}

/// A value as the command line spells it.
fn name<T: ValueEnum>(value: &T) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}
