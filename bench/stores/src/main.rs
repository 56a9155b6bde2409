//! Compares the Graven library with LMDB, redb, fjall and RocksDB.

mod agreement;
mod arguments;
mod cgroup;
mod comparison;
mod data;
mod directory;
mod files;
mod footprint;
mod goals;
mod plot;
mod report;
mod rows;
mod stores;
mod table;
mod turn;
mod usage;
mod workload;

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
    if let Some(cases) = &args.footprint {
        let duration = args.milliseconds.map(Duration::from_millis);
        return footprint::print(&args.dir, &chosen(&args.stores), &chosen(cases), duration);
    }
    if let Some(cases) = &args.goals {
        return goals::print(&args.dir, &chosen(cases), &args.keys);
    }
    if let Some(case) = args.run_goal {
        return case.run(&args.dir, args.keys[0]);
    }
    comparison::run(&args)
}
