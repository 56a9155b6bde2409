//! What Graven's large operations cost: time, memory, written bytes, and the wait of another writer.
//!
//! Each case runs in a new process, so that its memory has nothing from the preparation or from another case.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use graven::{Options, Store};
use serde::{Deserialize, Serialize};

use crate::child::Child;
use crate::data::{self, Dataset};
use crate::usage::{Usage, repeat_during, timed};

const KEYSPACE: &str = "events";
const HOUR: Duration = Duration::from_secs(3600);

/// The pause between two puts of the other writer.
const PUT_INTERVAL: Duration = Duration::from_millis(5);
const OTHER_KEY: &str = "other writer";

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum Case {
    /// One transaction puts random keys of 24 + 150 bytes, with 256 MiB [5,000,000 keys]
    Transaction,
    /// A loader puts random keys of 16 + 8 bytes, with 16 MiB [1,500,000 keys]
    Loader,
    /// A keyspace is cleared, with 16 MiB [2,000,000 keys]
    Clear,
    /// Each key is put with its own TTL, without a sync and with 16 MiB [1,000,000 keys]
    Ttl,
    /// Random gets of the writer, and then of another process [1,000,000 keys]
    Reader,
}

/// Prints a Markdown table. Without `keys`, each case has its own size.
pub fn print(parent: &Path, cases: &[Case], keys: Option<u64>) -> Result<()> {
    fs::create_dir_all(parent)?;
    println!(
        "| | keys | s | ns a key | anonymous MiB | device's MB written | another writer's longest put, ms |"
    );
    println!("|---|{}", "---:|".repeat(6));
    for &case in cases {
        let (dir, keys) = (tempfile::tempdir_in(parent)?, keys.unwrap_or(case.default_keys()));
        let _writer = case.prepare(dir.path(), keys)?;
        let row = Child::Goal { case, dir: dir.path().to_owned(), keys }.run::<String>();
        println!("{}", row.with_context(|| format!("the case {}", crate::name(&case)))?);
    }
    Ok(())
}

impl Case {
    /// Measures the case in this process, and returns its row.
    pub fn run(self, dir: &Path, keys: u64) -> Result<String> {
        let (title, cost) = match self {
            Case::Transaction => ("one transaction", transaction(dir, keys)?),
            Case::Loader => ("a load in random order", load(dir, keys)?),
            Case::Clear => ("clearing a keyspace", clear(dir, keys)?),
            Case::Ttl => ("puts with their own TTLs", put_with_ttls(dir, keys)?),
            Case::Reader => {
                let reader = Options::new().shared(true).read_only(true).open(dir)?;
                ("gets of another process", get(dir, &reader, keys)?)
            }
        };
        Ok(cost.row(title, keys))
    }

    fn default_keys(self) -> u64 {
        match self {
            Case::Transaction => 5_000_000,
            Case::Loader => 1_500_000,
            Case::Clear => 2_000_000,
            Case::Ttl | Case::Reader => 1_000_000,
        }
    }

    /// Fills the store if the case needs that. Returns the writer if it must stay open.
    fn prepare(self, dir: &Path, keys: u64) -> Result<Option<Store>> {
        match self {
            Case::Transaction | Case::Loader | Case::Ttl => Ok(None),
            Case::Clear => {
                let store = Store::open(dir)?;
                let keyspace = store.keyspace(KEYSPACE)?;
                let mut loader = store.loader();
                for number in 0..keys {
                    let (key, value) = data::small_pair(number);
                    loader.put(keyspace.key(key), value)?;
                }
                loader.finish()?;
                store.close()?;
                Ok(None)
            }
            Case::Reader => {
                let writer = Options::new().shared(true).open(dir)?;
                put_in_one_transaction(&writer, keys)?;
                println!("{}", get(dir, &writer, keys)?.row("gets of the writer", keys));
                Ok(Some(writer))
            }
        }
    }
}

/// Other writes wait for a large transaction by design, so none is measured.
fn transaction(dir: &Path, keys: u64) -> Result<Cost> {
    let store = Options::new().memory_bytes(256 << 20).open(dir)?;
    let cost = Cost::of(dir, || put_in_one_transaction(&store, keys))?;
    ensure!(store.view()?.count(..)? == keys, "keys are missing");
    Ok(cost)
}

fn put_in_one_transaction(store: &Store, keys: u64) -> Result<()> {
    let pairs = Dataset::Random.default_data().pairs(0..keys);
    store.transaction(|txn| pairs.for_each(|key, value| Ok(txn.put(key, value)?)))
}

fn load(dir: &Path, keys: u64) -> Result<Cost> {
    let store = Options::new().memory_bytes(16 << 20).open(dir)?;
    let cost = Cost::beside_a_writer(dir, &store, || {
        let mut loader = store.loader();
        for number in 0..keys {
            let hash = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            loader.put(format!("{hash:016x}"), number.to_be_bytes())?;
        }
        loader.finish()?;
        Ok(())
    })?;
    ensure!(store.view()?.count(..)? == keys, "keys are missing");
    Ok(cost)
}

fn clear(dir: &Path, keys: u64) -> Result<Cost> {
    let store = Options::new().memory_bytes(16 << 20).open(dir)?;
    Cost::beside_a_writer(dir, &store, || {
        let deleted = store.keyspace(KEYSPACE)?.clear()?;
        ensure!(deleted == keys, "{deleted} keys were deleted");
        Ok(())
    })
}

/// The low limit leaves the memory of the leases as the main part.
fn put_with_ttls(dir: &Path, keys: u64) -> Result<Cost> {
    let store = Options::new().memory_bytes(16 << 20).sync_writes(false).open(dir)?;
    Cost::beside_a_writer(dir, &store, || {
        for number in 0..keys {
            let (key, value) = data::small_pair(number);
            store.put_with_ttl(key, value, HOUR + Duration::from_secs(number % HOUR.as_secs()))?;
        }
        Ok(store.sync()?)
    })
}

/// Measures as many random gets as there are keys, after as many that fill the caches.
fn get(dir: &Path, store: &Store, keys: u64) -> Result<Cost> {
    let get_random_keys = |seed| {
        for number in data::random_numbers(seed, keys).take(keys as usize) {
            store.get(Dataset::Random.default_data().key(number))?.context("a key is missing")?;
        }
        Ok(())
    };
    get_random_keys(0)?;
    Cost::of(dir, || get_random_keys(1))
}

/// One line of the table: what an operation has used, and how long another writer has waited.
struct Cost {
    usage: Usage,
    longest_other_put: Option<Duration>,
}

impl Cost {
    fn of(dir: &Path, operation: impl FnOnce() -> Result<()>) -> Result<Cost> {
        let ((), usage) = Usage::of(dir, operation)?;
        Ok(Cost { usage, longest_other_put: None })
    }

    /// Another thread puts one key again and again, and its bytes count too. The key is deleted afterward.
    fn beside_a_writer(dir: &Path, store: &Store, operation: impl FnOnce() -> Result<()>) -> Result<Cost> {
        let mut longest = Duration::ZERO;
        let put = || {
            let (_, time) = timed(|| Ok(store.put(OTHER_KEY, "")?))?;
            longest = longest.max(time);
            Ok(())
        };
        let cost = repeat_during(PUT_INTERVAL, put, || Cost::of(dir, operation))?;
        store.delete(OTHER_KEY)?;
        Ok(Cost { longest_other_put: Some(longest), ..cost })
    }

    fn row(&self, title: &str, keys: u64) -> String {
        let seconds = self.usage.time.as_secs_f64();
        let nanos_per_key = self.usage.time.as_nanos() / u128::from(keys);
        let memory = self.usage.anonymous_bytes >> 20;
        let written = self.usage.written_bytes / 1_000_000;
        let other_put = self.longest_other_put.map(|time| time.as_millis().to_string()).unwrap_or_default();
        format!("| {title} | {keys} | {seconds:.2} | {nanos_per_key} | {memory} | {written} | {other_put} |")
    }
}
