//! What the machine gives a member: its cores, and threads that may fail to start.

use std::fs;

use anyhow::Result;
use api::etcdserverpb::HashKvRequest;
use tests::SeededRng;

use super::features::SEEDS_PER_GROUP;
use super::run::{Run, block_on, spawn};

/// While it holds a number N above 0, every Nth start of a thread fails in a test build.
pub(crate) const FAILURES_FILE: &str = "failing-threads";

/// Each group of seeds has all of them.
pub(crate) fn cores(seed: u64) -> usize {
    let mut counts: [usize; SEEDS_PER_GROUP as usize] = [1, 2, 3, 4, 16, 64, 192];
    let mut rng = SeededRng::new(seed / SEEDS_PER_GROUP);
    counts.sort_by_cached_key(|_| rng.next_u64());
    counts[(seed % SEEDS_PER_GROUP) as usize]
}

pub(crate) fn fail_every(run: &Run, period: usize) -> Result<()> {
    Ok(fs::write(run.member().dir().join(FAILURES_FILE), period.to_string())?)
}

/// Call it when the member is ready, because a member without its required threads refuses to start.
pub(crate) fn draw_failures(run: &mut Run) -> Result<()> {
    let period = if run.fails_threads { *run.rng.pick(&[1, 1, 2, 3]) } else { 0 };
    fail_every(run, period)
}

pub(crate) fn fail_threads(run: &mut Run) -> Result<bool> {
    run.fails_threads = true;
    draw_failures(run).map(|()| false)
}

/// Fails all further starts, and asks for more work at once than the member has threads for.
pub(crate) fn exhaust_threads(run: &mut Run) -> Result<bool> {
    fail_every(run, 1)?;
    let hashes = [(); 8].map(|()| {
        let mut maintenance = run.clients().maintenance;
        spawn(async move { maintenance.hash_kv(HashKvRequest::default()).await })
    });
    for hash in hashes {
        block_on(hash)??;
    }
    Ok(run.metric("graven_thread_start_failures_total")? > 0)
}
