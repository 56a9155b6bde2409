//! `--ycsb`: the workloads of `graven-bench ycsb` on each store, with that program's runner.

use std::fmt::Display;
use std::path::Path;

use anyhow::{Context, Result};
use bench::Found;
use bench::measure::units::rounded;
use bench::measure::{Error, Table};

use crate::Args;
use crate::child::{Cgroup, Child};
use crate::data::Dataset;
use crate::directory::evict;
use crate::stores::{Kind, Settings, print_versions};

/// The order of YCSB's manual: those that insert come last.
const WORKLOADS: [&str; 6] = ["a", "b", "c", "f", "d", "e"];
const KINDS: [Kind; 3] = [Kind::Graven, Kind::Rocksdb, Kind::Lmdb];
const MILLISECONDS: u64 = 60_000;

pub fn run(args: &Args) -> Result<()> {
    let kinds = Vec::from_iter(KINDS.into_iter().filter(|kind| args.stores().contains(kind)));
    print_versions(&kinds)?;
    let _cgroup = Cgroup::create(args.memory_bytes())?;
    let column = |kind: &Kind| Child::Ycsb(*kind).run::<Vec<String>>().context(kind.name());
    let columns = kinds.iter().map(column).collect::<Result<Vec<_>>>()?;
    let mut table = Table::labeled(1, ["workload"].into_iter().chain(kinds.iter().map(|kind| kind.name())));
    for (row, workload) in WORKLOADS.iter().enumerate() {
        table.row(
            [workload.to_uppercase()].into_iter().chain(columns.iter().map(|column| column[row].clone())),
        );
    }
    println!("Operations a second over the last three quarters (and in the slowest 10 s)\n\n{table}");
    Ok(())
}

/// Returns the cell of each workload.
pub fn measure(args: &Args, kind: Kind) -> Result<Vec<String>> {
    let settings = Settings { has_large_values: false, ..args.settings(Dataset::Pods) };
    let mut is_loaded = false;
    let mut open = |dir: &Path| {
        // Graven's files depend on its memory. The other stores are loaded faster without the limit.
        if args.memory_bytes().is_some() && is_loaded != kind.is_graven() {
            Cgroup::join()?;
        }
        if args.memory_bytes().is_some() && is_loaded {
            evict(dir)?;
        }
        is_loaded = true;
        kind.open_for_jobs(dir, settings)
    };
    let flags = [
        format!("--engine={}", args.dir.display()),
        format!("--key-space={}", args.keys(Dataset::Pods)),
        format!("--clients={}", args.threads),
        format!("--duration={}ms", args.milliseconds.unwrap_or(MILLISECONDS)),
    ];
    let flags = flags.each_ref().map(String::as_str);
    let rates = bench::ycsb_rates(&WORKLOADS, &flags, &mut |dir| open(dir).map_err(failed))?;
    let cells = rates.into_iter().map(|steady| {
        let steady = steady.context("a workload needs at least 7 s")?;
        let worst = steady.worst_per_second.map_or(String::new(), |rate| format!(" ({})", rounded(rate)));
        Ok(format!("{}{worst}", rounded(steady.per_second)))
    });
    cells.collect()
}

pub fn found<'a>(key: &'a [u8], value: &'a [u8]) -> Found<'a> {
    Found { key, value, revision: None }
}

pub fn failed(error: impl Display) -> Error {
    Error::Wrong(error.to_string())
}
