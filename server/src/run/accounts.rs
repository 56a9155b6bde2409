//! Starts the accounts of the service `gravenpb.Usage`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use replication::{ReadGate, Reads, Status};
use state::data_dir::DataDir;

use crate::Member;
use crate::config::Config;

/// In `member/`. No other file refers to it, and it may be deleted.
const REVISION_TIMES: &str = "revision-times";
/// The accounts ask ten times a second. After a longer pause the process was stopped, and may have missed entries.
const MAX_PAUSE: Duration = Duration::from_secs(2);

// The states of a ReadIndex request.
const NEEDED: u8 = 0;
const PENDING: u8 = 1;
const CONFIRMED: u8 = 2;

/// Call this before clients connect, and drop the result before `data_dir`.
pub(super) fn start(config: &Config, member: &Member, data_dir: &DataDir) -> Result<usage::Recorder> {
    let accounts = Arc::clone(&member.metrics.accounts);
    if !config.clients.count_requests {
        accounts.stop_counting_requests();
    }
    let path = data_dir.member().resolve(&data_dir.member().path().join(REVISION_TIMES))?;
    let is_current = Box::new(has_caught_up(member.status.clone(), member.reads.clone()));
    usage::Recorder::start(
        accounts,
        member.reader.clone(),
        (path, [member.cluster_id, member.member_id]),
        is_current,
    )
    .context("cannot start the thread of the accounts")
}

/// Whether the member's revision is the cluster's: it has a leader, and has completed a ReadIndex request since it last
/// had none. Otherwise the times of revisions would claim that nothing was written while the member was away.
fn has_caught_up(status: Status, reads: Reads) -> impl FnMut() -> bool + Send {
    let (mut state, mut asked_at, mut term) = (Arc::new(AtomicU8::new(NEEDED)), Instant::now(), 0);
    move || {
        let was_paused = std::mem::replace(&mut asked_at, Instant::now()).elapsed() > MAX_PAUSE;
        let is_new_term = std::mem::replace(&mut term, status.term()) != term;
        if was_paused || is_new_term || status.leader() == 0 {
            state = Arc::new(AtomicU8::new(NEEDED));
        }
        if status.leader() != 0 && state.load(Ordering::Acquire) == NEEDED {
            let state = Arc::clone(&state);
            state.store(PENDING, Ordering::Release);
            match reads.read_index() {
                ReadGate::Wait(waiter) => waiter.then(move |result| {
                    state.store(if result.is_ok() { CONFIRMED } else { NEEDED }, Ordering::Release);
                }),
                ReadGate::Now => state.store(CONFIRMED, Ordering::Release),
            }
        }
        state.load(Ordering::Acquire) == CONFIRMED
    }
}
