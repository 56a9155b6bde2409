//! Compares the Graven library with LMDB, redb, fjall and RocksDB.
//!
//! - Keys have 48 bytes and are loaded in random order. Values have 256 bytes and do not compress.
//! - Each commit is durable, and overwrites existing keys.
//! - Reads run on one thread, with warm caches, and add up every byte.
//! - redb, fjall and RocksDB have an 8 GiB cache, which holds all data. fjall and RocksDB have Bloom filters and no
//!   compression. Graven and LMDB have their default settings.
//! - A read-modify-write is one serializable transaction. RocksDB holds a lock on the key instead.
//! - Maintenance is compaction and defragmentation in Graven, a compacted copy in LMDB, and a full compaction in the
//!   other stores.

mod data;
mod directory;
mod footprint;
mod goals;
mod rows;
mod stores;
mod table;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum, value_parser};

use directory::{Directory, Stage};
use rows::{Load, Row};
use stores::Kind;
use table::{Agreement, Table};

const DEFAULT_KEYS: [u64; 2] = [1_000_000, 10_000_000];

/// Compares the Graven library with other embedded stores, and prints a Markdown table for each size.
#[derive(Parser)]
#[command(name = "run")]
struct Args {
    /// Where the stores' directories are created. Ten million keys take about 25 GB in all five
    #[arg(long)]
    dir: PathBuf,
    /// The sizes of the stores [default: 1000000,10000000; with --goals, each case has its own]
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u64).range(1..))]
    keys: Vec<u64>,
    /// The stores to compare [default: all]
    #[arg(long, value_delimiter = ',')]
    stores: Vec<Kind>,
    /// The rows to measure [default: all]
    #[arg(long, value_delimiter = ',')]
    rows: Vec<Row>,
    /// In each round, every store has one turn. The table shows the medians
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    /// The duration of one row in one turn
    #[arg(long, default_value_t = 5000, value_parser = value_parser!(u64).range(1..))]
    milliseconds: u64,
    /// Keep the directories. A later run reuses them if its rows allow that
    #[arg(long)]
    keep: bool,
    /// Only load and maintain the directories for the rows, and keep them
    #[arg(long)]
    prepare: bool,
    /// Measure files, threads and the time to open, instead of rates [default without a value: all]
    #[arg(long, value_delimiter = ',', num_args = 0..)]
    #[arg(conflicts_with_all = ["keys", "rows", "rounds", "keep", "prepare"])]
    footprint: Option<Vec<footprint::Case>>,
    /// Measure Graven alone: the time, memory and written bytes of large operations [default without a value: all]
    #[arg(long, value_delimiter = ',', num_args = 0..)]
    #[arg(conflicts_with_all = ["stores", "rows", "rounds", "milliseconds", "keep", "prepare", "footprint"])]
    goals: Option<Vec<goals::Case>>,
    /// Run one case of --goals in this process, on the prepared store in --dir
    #[arg(long, hide = true, requires = "keys")]
    run_goal: Option<goals::Case>,
}

fn main() -> Result<()> {
    let args = Args::parse();
    if let Some(cases) = &args.footprint {
        let duration = Duration::from_millis(args.milliseconds);
        return footprint::print(&args.dir, &chosen(&args.stores), &chosen(cases), duration);
    }
    if let Some(cases) = &args.goals {
        return goals::print(&args.dir, &chosen(cases), &args.keys);
    }
    if let Some(case) = args.run_goal {
        return case.run(&args.dir, args.keys[0]);
    }

    let sizes = if args.keys.is_empty() { &DEFAULT_KEYS[..] } else { &args.keys };
    for &keys in sizes {
        let kinds = chosen(&args.stores);
        let directories: Vec<_> =
            kinds.into_iter().map(|kind| Directory::new(&args.dir, kind, keys)).collect();
        let mut table = Table::default();
        for stage in Stage::ALL {
            let rows: Vec<_> = chosen(&args.rows).into_iter().filter(|row| row.stage() == stage).collect();
            if rows.is_empty() {
                continue;
            }
            for directory in &directories {
                directory.prepare(stage).context(directory.kind.name())?;
            }
            if !args.prepare {
                measure(&args, keys, &directories, &rows, &mut table)?;
            }
        }
        table.print(keys);
        if !args.keep && !args.prepare {
            directories.iter().try_for_each(Directory::remove)?;
        }
    }
    Ok(())
}

/// The given values in the order of their definition, or all if none is given.
fn chosen<T: ValueEnum + PartialEq>(given: &[T]) -> Vec<T> {
    T::value_variants().iter().filter(|value| given.is_empty() || given.contains(value)).cloned().collect()
}

/// Only one store is open at a time, so none competes with another's cache or background work.
fn measure(args: &Args, keys: u64, directories: &[Directory], rows: &[Row], table: &mut Table) -> Result<()> {
    let mut contents = Agreement::default();
    for round in 0..args.rounds {
        let mut results = BTreeMap::<Row, Agreement>::new();
        // Each round starts with another store.
        for directory in directories.iter().cycle().skip(round as usize).take(directories.len()) {
            let (kind, store) = (directory.kind, directory.open()?);
            store.wait_until_idle()?;
            // Reading everything also fills the caches.
            let all = store.scan(&[[0; data::KEY_BYTES]], usize::MAX)?;
            ensure!(all.values == keys, "{} has {} keys instead of {keys}", kind.name(), all.values);
            contents.check(kind, vec![all])?;
            for &row in rows {
                let seed = round << 8 | row as u64;
                let load = Load { keys, seed, duration: Duration::from_millis(args.milliseconds) };
                let measured = row.measure(&*store, load).context(kind.name())?;
                results.entry(row).or_default().check(kind, measured.checksums).context(row.title())?;
                let rate = measured.keys_per_second;
                eprintln!("round {}: {}: {}: {rate:.0} keys/s", round + 1, kind.name(), row.title());
                table.add(row, kind, rate);
            }
        }
    }
    Ok(())
}
