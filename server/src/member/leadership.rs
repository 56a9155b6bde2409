//! Giving up the lead on purpose, and noticing that nobody has it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use front::grpc::{self, Code, Status};
use tokio::time::{sleep, timeout};

use super::Member;
use super::peering::RETRY_INTERVAL;

/// Where all disks are slow, the lead must not go round.
const STALL_TRANSFER_INTERVAL: Duration = Duration::from_secs(60);

/// Election timeouts without a leader after which streams end that require one, as in etcd.
const LEADER_LOSS_ELECTIONS: u32 = 3;

const TRANSFER_TOO_LONG: Status =
    Status::fixed(Code::Unknown, "etcdserver: request timed out, leader transfer took too long");

impl Member {
    /// Hands the lead to a voter, and waits until that has it.
    pub(crate) async fn move_leader(&self, to: u64) -> Result<(), Status> {
        if !self.status.is_leader() {
            return Err(grpc::NOT_LEADER);
        }
        if !self.members.get().voters().any(|voter| voter.id == to) {
            return Err(grpc::BAD_LEADER_TRANSFEREE);
        }
        self.transfer(to, self.limits.request_timeout, |leader| leader == to).await
    }

    /// Before it stops, a leader hands over, which spares the others an election timeout. Blocks for two of those at most.
    pub fn transfer_leadership_before_stop(self: &Arc<Self>) {
        let Some(to) = self.status.successor() else { return };
        let (member, limit) = (Arc::clone(self), 2 * self.members.options().election);
        let task = async move {
            member.transfer(to, limit, |leader| leader != 0 && leader != member.member_id).await
        };
        if let Some(Err(status)) = self.peering.wait_for(task) {
            tracing::warn!(error = %status.message, "leadership transfer failed");
        }
    }

    async fn transfer(&self, to: u64, limit: Duration, is_done: impl Fn(u64) -> bool) -> Result<(), Status> {
        let started = Instant::now();
        tracing::info!("transferee-member-id" = format!("{to:x}"), "leadership transfer starting");
        self.proposer.transfer_leader(to);
        while !is_done(self.status.leader()) {
            if started.elapsed() > limit {
                return Err(TRANSFER_TOO_LONG);
            }
            sleep(RETRY_INTERVAL).await;
        }
        tracing::info!(took = ?started.elapsed(), "leadership transfer finished");
        Ok(())
    }

    /// A write of the log is slow: a leader hands over after it, once a minute at most. Does not wait. While a write hangs
    /// no heartbeats leave, so that the others elect a leader by themselves.
    pub fn disk_stalled(&self) {
        let Some(to) = self.status.successor() else { return };
        let mut last = self.peering.last_stall_transfer.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_some_and(|last| last.elapsed() < STALL_TRANSFER_INTERVAL) {
            return;
        }
        *last = Some(Instant::now());
        tracing::warn!(
            "transferee-member-id" = format!("{to:x}"),
            "handing over leadership: the disk stalls"
        );
        self.proposer.transfer_leader(to);
    }

    /// Tells [`LeaderLossListeners`] when there has been no leader for a while.
    pub(crate) async fn monitor_leader(&self) {
        let mut leadership = self.peering.notices.leadership();
        let limit = LEADER_LOSS_ELECTIONS * self.members.options().election;
        loop {
            _ = leadership.wait_for(|leadership| leadership.leader == 0).await;
            if timeout(limit, leadership.wait_for(|leadership| leadership.leader != 0)).await.is_err() {
                let listeners = std::mem::take(&mut *self.peering.leader_loss.listeners());
                listeners.into_values().for_each(|listener| listener());
            }
        }
    }
}

type Listeners = HashMap<u64, Box<dyn FnOnce() + Send>>;

/// Who wants to hear of the next time without a leader.
#[derive(Default)]
pub(crate) struct LeaderLossListeners(Mutex<Listeners>);

impl LeaderLossListeners {
    fn listeners(&self) -> MutexGuard<'_, Listeners> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn listen(&self, id: u64, listener: impl FnOnce() + Send + 'static) {
        self.listeners().insert(id, Box::new(listener));
    }

    pub(crate) fn forget(&self, id: u64) {
        self.listeners().remove(&id);
    }
}
