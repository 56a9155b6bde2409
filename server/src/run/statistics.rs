//! Starts the statistics of the service `gravenpb.Usage`.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use anyhow::Result;
use features::usage;
use replication::{ReadGate, Reads};
use state::data_dir::DataDir;

use crate::Member;
use crate::config::Config;

/// In `member/`. No other file refers to it, and it may be deleted.
const REVISION_TIMES: &str = "revision-times";

/// Call this before clients connect, and drop the result before `data_dir`.
pub(super) fn start(
    config: &Config,
    member: &Member,
    data_dir: &DataDir,
) -> Result<usage::StatisticsUpdater> {
    let statistics = Arc::clone(&member.metrics().statistics);
    if !config.clients.count_requests {
        statistics.stop_counting_requests();
    }
    let path = data_dir.member().resolve(&data_dir.member().path().join(REVISION_TIMES))?;
    let file = (path, [member.cluster_id(), member.member_id()]);
    let reads = member.reads.raft_reads.clone();
    let read_index = Box::new(move || start_read_index(&reads));
    let activity = Arc::clone(member.activity());
    let last_idle = Box::new(move || activity.last_idle_ms());
    Ok(usage::StatisticsUpdater::open(statistics, member.reader().clone(), file, read_index, last_idle))
}

/// Starts a ReadIndex request that confirms the time of a revision. `None` if the member needs no confirmation.
fn start_read_index(reads: &Reads) -> Option<Receiver<()>> {
    let ReadGate::Wait(waiter) = reads.read_index() else { return None };
    let (confirm, response) = channel();
    waiter.then(move |result| {
        if result.is_ok() {
            // The channel is closed only after the statistics have stopped.
            let _ = confirm.send(());
        }
    });
    Some(response)
}
