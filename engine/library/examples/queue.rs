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

use graven::{Batch, Condition, LeaseId, Store};

struct Job {
    key: Vec<u8>,
    task: String,
    lease: LeaseId,
}

fn main() -> Result<(), Box<dyn Error>> {
    let dir = std::env::args().nth(1).unwrap_or_else(|| "queue.graven".into());
    run(Path::new(&dir), &mut std::io::stdout())
}

pub(crate) fn run(dir: &Path, out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    let store = Store::open(dir)?;
    let mut jobs = Batch::new();
    for (number, task) in ["resize", "encode", "upload", "notify"].iter().enumerate() {
        jobs.put(format!("jobs/{number:08}"), task);
    }
    store.write(&jobs)?;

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
    let mut done = Vec::new();
    while let Some(job) = claim(store, Duration::from_secs(60))? {
        // The work goes here. A long job calls `store.keep_alive(job.lease)` now and then.
        let is_still_mine = Condition::lease(claim_key(&job.key), job.lease);
        if store.write_if([is_still_mine], Batch::new().delete(&job.key))?.is_some() {
            done.push(job.task);
        }
        release(store, job.lease)?;
    }
    Ok(done)
}

/// Claims the first free job, and waits while all jobs are claimed. Returns `None` if the queue is empty.
fn claim(store: &Store, ttl: Duration) -> graven::Result<Option<Job>> {
    loop {
        let view = store.view()?;
        if view.prefix("jobs/").next().is_none() {
            return Ok(None);
        }
        for job in view.prefix("jobs/") {
            let job = job?;
            let claim = claim_key(job.key);
            if view.get(&claim)?.is_some() {
                continue;
            }
            let lease = store.grant_lease(ttl)?;
            let is_free = [Condition::exists(job.key), Condition::absent(&claim)];
            match store.write_if(is_free, Batch::new().put_with_lease(&claim, "", lease)) {
                Ok(Some(_)) => {
                    let task = String::from_utf8_lossy(job.value).into_owned();
                    return Ok(Some(Job { key: job.key.to_vec(), task, lease }));
                }
                Ok(None) => release(store, lease)?,
                // This thread was so slow that the lease has expired. Start again.
                Err(graven::Error::LeaseNotFound) => return self::claim(store, ttl),
                Err(error) => return Err(error),
            }
        }
        // Wait for the next change, without holding the view.
        let mut watcher = store.watch_after(.., view.revision())?;
        drop(view);
        watcher.recv()?;
    }
}

/// Revoking the lease also deletes its claim.
fn release(store: &Store, lease: LeaseId) -> graven::Result<()> {
    match store.revoke_lease(lease) {
        Ok(_) | Err(graven::Error::LeaseNotFound) => Ok(()),
        Err(error) => Err(error),
    }
}

fn claim_key(job: &[u8]) -> Vec<u8> {
    [b"claims/", job].concat()
}
