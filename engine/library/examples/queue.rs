//! A job queue. A worker claims a job with a lease. If the worker dies, its claim expires and another takes the job.
//!
//! ```sh
//! cargo run -p graven --example queue -- DIRECTORY
//! ```

use std::error::Error;
use std::io::Write;
use std::path::Path;
use std::thread;
use std::time::Duration;

use graven::{Batch, Condition, LeaseId, Store, TableDefinition};

/// The tasks, by priority and number. The lowest key runs first.
const JOBS: TableDefinition<(i32, u64), String> = TableDefinition::new("jobs");
/// The jobs that workers have claimed. Each claim has a lease.
const CLAIMS: TableDefinition<(i32, u64), ()> = TableDefinition::new("claims");

struct Job {
    key: (i32, u64),
    task: String,
    lease: LeaseId,
}

fn main() -> Result<(), Box<dyn Error>> {
    let dir = std::env::args().nth(1).unwrap_or_else(|| "queue.graven".into());
    run(Path::new(&dir), &mut std::io::stdout())
}

pub(crate) fn run(dir: &Path, out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    let store = Store::open(dir)?;
    for (key, task) in [((0, 1), "encode"), ((0, 2), "upload"), ((-1, 3), "resize"), ((9, 4), "notify")] {
        store.table(JOBS)?.put(key, task)?;
    }

    // This worker neither finishes its job nor keeps its lease alive.
    if let Some(job) = claim(&store, Duration::from_secs(2))? {
        writeln!(out, "abandoned: {}", job.task)?;
    }

    let workers = [store.clone(), store].map(|store| thread::spawn(move || work(&store)));
    for worker in workers {
        for task in worker.join().expect("a worker does not panic")? {
            writeln!(out, "done: {task}")?;
        }
    }
    Ok(())
}

/// Finishes jobs until the queue is empty, and returns their tasks.
fn work(store: &Store) -> graven::Result<Vec<String>> {
    let jobs = store.table(JOBS)?;
    let claims = store.table(CLAIMS)?;
    let mut changes = claims.watch(..)?;
    let mut done = Vec::new();
    while jobs.count(..)? > 0 {
        let Some(job) = claim(store, Duration::from_secs(60))? else {
            changes.recv()?; // Other workers have claimed all jobs.
            continue;
        };
        // The work goes here. A long job calls `store.keep_alive(job.lease)` now and then.
        let is_still_mine = Condition::lease(claims.key(job.key), job.lease);
        let mut finish = Batch::new();
        finish.delete(jobs.key(job.key)).delete(claims.key(job.key));
        if store.write_if([is_still_mine], &finish)?.is_some() {
            done.push(job.task);
        }
    }
    Ok(done)
}

/// Claims the first free job, if there is one. A lease that is no longer needed expires by itself.
fn claim(store: &Store, ttl: Duration) -> graven::Result<Option<Job>> {
    let jobs = store.table(JOBS)?;
    let claims = store.table(CLAIMS)?;
    let lease = store.grant_lease(ttl)?;
    let claimed = store.transaction(|txn| {
        for job in txn.table(&jobs).range(..) {
            let (key, task) = job?;
            if !txn.table(&claims).contains(key)? {
                txn.table(&claims).put_with_lease(key, (), lease)?;
                return Ok(Some(Job { key, task, lease }));
            }
        }
        Ok(None)
    });
    match claimed {
        // This thread was so slow that the lease has expired.
        Err(graven::Error::LeaseNotFound) => claim(store, ttl),
        claimed => claimed,
    }
}
