//! Compares the Graven library with LMDB, redb, fjall and RocksDB.
//!
//! `comparison` takes one store at a time through the `rows`, in a `directory` that each row leaves for the next. A
//! `turn` is one row in one store. It runs its `workload` in a new process, and returns a `report` for the `table`.
//! docs/reference/BENCH.md says what is counted.
//!
//! - Each store is used through its ordinary public calls. Its file in `stores/` lists its settings.
//! - Reads run on one thread, and add up every byte.
//! - A read-modify-write is one serializable transaction. RocksDB holds a lock on the key instead.
//! - Maintenance is compaction and defragmentation in Graven, a compacted copy in LMDB, and a full compaction in the
//!   other stores.

mod arguments;
mod cgroup;
mod comparison;
mod data;
mod directory;
mod files;
mod footprint;
mod goals;
mod report;
mod rows;
mod stores;
mod table;
mod timeline;
mod turn;
mod usage;
mod workload;
#[cfg(feature = "ycsb")]
mod ycsb;

use std::time::Duration;

use anyhow::Result;
use clap::Parser;

use arguments::{Args, Child, chosen};

fn main() -> Result<()> {
    let args = Args::parse();
    if let Some(Child::Turn(turn)) = &args.child {
        print!("{}", turn.run(&args)?);
        return Ok(());
    }
    if let Some(Child::ShortRuns(runs)) = &args.child {
        return runs.run(&args.dir);
    }
    #[cfg(feature = "ycsb")]
    if args.ycsb {
        return ycsb::run(&args);
    }
    if let Some(cases) = &args.footprint {
        let duration = args.milliseconds.map(Duration::from_millis);
        return footprint::print(&args.dir, &args.stores(), &chosen(cases), duration);
    }
    if let Some(cases) = &args.goals {
        return goals::print(&args.dir, &chosen(cases), &args.keys);
    }
    if let Some(case) = args.run_goal {
        return case.run(&args.dir, args.keys[0]);
    }
    comparison::run(&args)
}
