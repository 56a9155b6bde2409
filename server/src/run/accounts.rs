//! Starts the accounts of the service `gravenpb.Usage`.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use replication::{ReadGate, Reads};
use state::data_dir::DataDir;

use crate::Member;
use crate::config::Config;

/// In `member/`. No other file refers to it, and it may be deleted.
const REVISION_TIMES: &str = "revision-times";
/// A client's read waits for a ReadIndex request that is in flight. So on a slow network, the next request of the
/// accounts starts only after this many times the duration of the last, up to a limit.
const INTERVAL_PER_DURATION: u32 = 20;
const MAX_INTERVAL: Duration = Duration::from_secs(1);

/// Call this before clients connect, and drop the result before `data_dir`.
pub(super) fn start(config: &Config, member: &Member, data_dir: &DataDir) -> Result<usage::Recorder> {
    let accounts = Arc::clone(&member.metrics.accounts);
    if !config.clients.count_requests {
        accounts.stop_counting_requests();
    }
    let path = data_dir.member().resolve(&data_dir.member().path().join(REVISION_TIMES))?;
    let file = (path, [member.cluster_id, member.member_id]);
    let read_index = Box::new(paced_read_index(member.reads.clone()));
    usage::Recorder::with_read_index(accounts, member.reader.clone(), file, read_index)
        .context("cannot start the thread of the accounts")
}

/// The ReadIndex requests that confirm the times of revisions. A request that comes too early fails.
fn paced_read_index(reads: Reads) -> impl FnMut() -> Option<Receiver<()>> + Send {
    let (schedule, scheduled) = channel();
    let mut next_at = Instant::now();
    move || {
        let ReadGate::Wait(waiter) = reads.read_index() else { return None };
        let (confirm, response) = channel();
        let (started, schedule) = (Instant::now(), schedule.clone());
        next_at = scheduled.try_iter().last().unwrap_or(next_at);
        if started >= next_at {
            // The channels are closed only after the accounts have stopped.
            waiter.then(move |result| {
                let _ =
                    schedule.send(started + (started.elapsed() * INTERVAL_PER_DURATION).min(MAX_INTERVAL));
                if result.is_ok() {
                    let _ = confirm.send(());
                }
            });
        }
        Some(response)
    }
}
