//! The command line.

use std::path::PathBuf;

use clap::builder::RangedU64ValueParser;
use clap::{Parser, Subcommand, ValueEnum, value_parser};

use crate::data::{Data, Dataset, MIN_KEY_BYTES};
use crate::footprint::{self, ShortRuns};
use crate::goals;
use crate::rows::Row;
use crate::stores::{self, Kind, Settings, Tuning};
use crate::turn::Turn;

/// LMDB's limit.
const MAX_KEY_BYTES: u64 = 511;
/// A commit of 1,000 such values still fits in memory easily.
const MAX_VALUE_BYTES: u64 = 1 << 20;
const MAX_COMMIT_KEYS: u64 = 1_000_000;
const MAX_THREADS: u64 = 1024;
/// The default of `--steady-keys` is the smaller of these two.
const STEADY_KEYS: u64 = 3_000_000;
const STEADY_BYTES: u64 = 2 << 30;
/// The options that neither `--footprint` nor `--goals` takes.
const ONLY_FOR_ROWS: &[&str] = &[
    "key_bytes",
    "value_bytes",
    "compressible",
    "rows",
    "range_keys",
    "commit_keys",
    "threads",
    "progress",
    "idle_seconds",
    "rounds",
    "attempts",
    "steady_keys",
    "memory_mib",
    "load_memory_mib",
    "write_memory_mib",
    "cache_mib",
    "keep",
    "prepare",
    "perf_control",
];

/// Compares the Graven library with other embedded stores, and prints Markdown tables of the rates and their costs.
#[derive(Parser)]
#[command(name = "run", disable_help_subcommand = true)]
pub struct Args {
    /// Where the stores' directories are created, one at a time. The default rows need about 10 GB
    #[arg(long)]
    pub dir: PathBuf,
    /// The sizes of the stores [default: 5000000, and 10000000 for pods; 2 GiB of values of 4 KiB or more; with
    /// --goals, each case has its own]
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u64).range(10..))]
    pub keys: Vec<u64>,
    /// The size of a key [default: 24, and 48 for pods]
    #[arg(long, value_parser = RangedU64ValueParser::<usize>::from(MIN_KEY_BYTES as u64..=MAX_KEY_BYTES))]
    key_bytes: Option<usize>,
    /// The size of a value [default: 150, and 256 for pods]
    #[arg(long, value_parser = RangedU64ValueParser::<usize>::from(..=MAX_VALUE_BYTES))]
    value_bytes: Option<usize>,
    /// Use JSON as values instead of random bytes
    #[arg(long)]
    compressible: bool,
    /// The stores to compare. The tables show the faster of a store's two settings [default: all but
    /// `graven-no-read-back`; `fjall-default` and `rocksdb-default` only for rows that write]
    #[arg(long, value_delimiter = ',')]
    stores: Vec<Kind>,
    /// The rows to measure [default: `load` to `ascending-range`, `scan` and `commit-64`]
    #[arg(long, value_delimiter = ',')]
    pub rows: Vec<Row>,
    /// The lengths of the ranges
    #[arg(long, value_delimiter = ',', default_value = "10", value_parser = RangedU64ValueParser::<usize>::from(1..))]
    pub range_keys: Vec<usize>,
    /// The keys in a commit of `updates`
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u64).range(1..=MAX_COMMIT_KEYS))]
    pub commit_keys: u64,
    /// The writers of `updates`, and the clients of --ycsb
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..=MAX_THREADS))]
    pub threads: u64,
    /// Print the rate of each 10 s of `updates` to stderr
    #[arg(long, hide = true)]
    pub progress: bool,
    /// How long a turn leaves its store idle after opening it
    #[arg(long, default_value_t = 0)]
    pub idle_seconds: u64,
    /// In each round, every store has one turn at each row. The tables show the medians
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    pub rounds: u64,
    /// How often a turn is tried while it has over 5 % steal time
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    pub attempts: u64,
    /// The duration of a turn, unless its row is one transaction [default: 5000; 60000 for commits of 64; 20000 for
    /// commits of 1 MiB, and for the writer that is killed; 160000 for `updates`]
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    pub milliseconds: Option<u64>,
    /// In a store that defers work, commits of several keys also run until they have written this many keys [default:
    /// 3000000, or 2 GiB if that is less]
    #[arg(long)]
    steady_keys: Option<u64>,
    /// Limit the memory of each turn with a cgroup, including the page cache. Needs root and cgroup v1
    #[arg(long, value_parser = value_parser!(u64).range(64..1 << 30))]
    memory_mib: Option<u64>,
    /// The limit in which Graven's directory is prepared, or was kept by an earlier run [default: --memory-mib]
    #[arg(long, requires = "memory_mib", value_parser = value_parser!(u64).range(64..1 << 30))]
    load_memory_mib: Option<u64>,
    /// The memory for writes: Graven's `Options::memory_bytes`. A tuned LSM tree's memtable gets a quarter of it
    #[arg(long, value_parser = value_parser!(u64).range(4..1 << 30))]
    write_memory_mib: Option<u64>,
    /// The cache of redb, fjall and RocksDB, which in redb also has the writes [default: 8192, or a quarter of
    /// --memory-mib]
    #[arg(long, value_parser = value_parser!(u64).range(1..1 << 30))]
    cache_mib: Option<u64>,
    /// Keep the directories for a later run. The last row runs on a copy if it adds or deletes keys, or compacts
    #[arg(long)]
    pub keep: bool,
    /// Only prepare the directories for the first row that is not a load, and keep them
    #[arg(long)]
    pub prepare: bool,
    /// Run YCSB's workloads A to F on Graven, RocksDB and LMDB, with --keys, --threads, --milliseconds and --memory-mib
    #[cfg(feature = "ycsb")]
    #[arg(long, requires = "keys", conflicts_with_all = ["rows", "footprint", "goals", "rounds", "keep", "prepare"])]
    #[arg(conflicts_with_all = ["key_bytes", "value_bytes", "compressible"])]
    pub ycsb: bool,
    /// Enable `perf record --delay -1 --control fifo:FIFO` only while a row is timed
    #[arg(long, value_name = "FIFO")]
    pub perf_control: Option<PathBuf>,
    /// Measure files, threads and the time to open, instead of rates [default without a value: all]
    #[arg(long, value_delimiter = ',', num_args = 0..)]
    #[arg(conflicts_with = "keys", conflicts_with_all = ONLY_FOR_ROWS)]
    pub footprint: Option<Vec<footprint::Case>>,
    /// Measure Graven alone: the time, memory and written bytes of large operations [default without a value: all]
    #[arg(long, value_delimiter = ',', num_args = 0..)]
    #[arg(conflicts_with_all = ["stores", "milliseconds", "footprint"], conflicts_with_all = ONLY_FOR_ROWS)]
    pub goals: Option<Vec<goals::Case>>,
    /// Run one case of --goals in this process, on the prepared store in --dir
    #[arg(long, hide = true, requires = "keys")]
    pub run_goal: Option<goals::Case>,
    #[command(subcommand)]
    pub child: Option<Child>,
}

#[derive(Subcommand)]
pub enum Child {
    /// Run one turn in this process
    #[command(hide = true)]
    Turn(Turn),
    /// Be one of the processes of `--footprint processes`
    #[command(hide = true)]
    ShortRuns(ShortRuns),
    /// Run the workloads of `--ycsb` on one store
    #[cfg(feature = "ycsb")]
    #[command(hide = true)]
    Ycsb { kind: Kind },
}

impl Args {
    pub fn data(&self, dataset: Dataset) -> Data {
        let default = dataset.default_data();
        Data {
            dataset,
            key_bytes: self.key_bytes.unwrap_or(default.key_bytes),
            value_bytes: self.value_bytes.unwrap_or(default.value_bytes),
            is_compressible: self.compressible,
        }
    }

    pub fn memory_bytes(&self) -> Option<u64> {
        self.memory_mib.map(|mib| mib << 20)
    }

    pub fn load_memory_bytes(&self) -> Option<u64> {
        self.load_memory_mib.or(self.memory_mib).map(|mib| mib << 20)
    }

    pub fn settings(&self, dataset: Dataset) -> Settings {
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

    pub fn stores(&self) -> Vec<Kind> {
        let mut kinds = chosen(&self.stores);
        kinds.retain(|kind| *kind != Kind::GravenNoReadBack || self.stores.contains(kind));
        kinds
    }

    /// The two settings of a store differ in how it writes, so by default only one of them has a turn at reads.
    /// Large values are an exception, because the tuned setting stores them in separate files.
    pub fn has_turn(&self, kind: Kind, row: Row) -> bool {
        if row == Row::ReplaceRanges {
            return kind.replaces_ranges();
        }
        let has_large_values = self.data(row.dataset()).has_large_values();
        row.writes()
            || has_large_values
            || kind.tuning() != Some(Tuning::Default)
            || self.stores.contains(&kind)
    }

    pub fn steady_keys(&self, dataset: Dataset) -> u64 {
        self.steady_keys.unwrap_or(STEADY_KEYS.min(STEADY_BYTES / self.data(dataset).pair_bytes() as u64))
    }

    /// Whether the memory limit holds twice the keys and values, which is about the largest store's size.
    pub fn fits_in_memory(&self, dataset: Dataset, keys: u64) -> bool {
        self.memory_bytes().is_none_or(|limit| keys <= limit / 2 / self.data(dataset).pair_bytes() as u64)
    }
}

/// The given values in the order of their definition, or all if none is given.
pub fn chosen<T: ValueEnum + PartialEq>(given: &[T]) -> Vec<T> {
    T::value_variants().iter().filter(|value| given.is_empty() || given.contains(value)).cloned().collect()
}

/// A value as the command line spells it.
pub fn name<T: ValueEnum>(value: &T) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}
