//! What a member does together with its peers, apart from replicating the log: changes of leadership, of the members
//! and of the witness, lease renewals at the leader, and the work of a replica.
//!
//! These operations are tasks (`task_queue.rs`) that send HTTP requests to peers (`peer_requests.rs`). The membership
//! itself is not here: it changes only when an entry is applied.

mod lease_renewal;
mod membership;
mod peer_requests;
mod renewal_batches;
mod replica;
mod witness_changes;
mod witness_status;

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use base::threads::lock;
use features::backup::{Upload, Uploader};
use net::front::grpc::{self, Code, Status};
use peer_requests::ForwardLimiter;
use replica::{CommitTimes, Replica};
use tokio::time::{sleep, timeout};

use crate::Member;
use crate::logging::events;
use crate::member::task_queue::RETRY_INTERVAL;
pub(crate) use lease_renewal::{EXPIRING, RenewResult, WAITS_HEADER};
pub(crate) use membership::PROMOTION_ERRORS;
pub(crate) use renewal_batches::RENEWALS_PATH;
pub(crate) use replica::REPLICA_STATUS_PATH;
pub(crate) use witness_changes::{CHECK_FAILED, WITNESS_CARRY_ON_PATH, WITNESS_STORE_PATH};
pub(crate) use witness_status::{WITNESS_FAILOVER_PATH, WITNESS_VIEW_PATH};

/// What a member keeps for each of its roles.
#[derive(Default)]
pub(super) struct ClusterState {
    /// As a follower.
    forwarding: ForwardLimiter,
    /// As a learner.
    replica: Replica,
    /// As the leader.
    commit_times: CommitTimes,
    /// As the leader: when a disk stall last caused a transfer.
    stall_transfer: Mutex<Option<Instant>>,
    /// As the leader. Empty without `--backup-url`.
    uploader: OnceLock<Uploader>,
}

/// Keeps leadership from circulating when all disks are slow.
const STALL_TRANSFER_INTERVAL: Duration = Duration::from_secs(60);

/// Streams with `require-leader` close after this many election timeouts without a leader, as in etcd.
const LEADER_LOSS_ELECTIONS: u32 = 3;

const TRANSFER_TOO_LONG: Status =
    Status::fixed(Code::Unknown, "etcdserver: request timed out, leader transfer took too long");

impl Member {
    /// Transfers leadership to a voter, and waits until it is leader.
    pub(crate) async fn move_leader(&self, to: u64) -> Result<(), Status> {
        if !self.status.is_leader() {
            return Err(grpc::NOT_LEADER);
        }
        if !self.members().get().voters().any(|voter| voter.id == to) {
            return Err(grpc::BAD_LEADER_TRANSFEREE);
        }
        self.transfer(to, self.limits.request_timeout, |leader| leader == to).await
    }

    /// Transfers leadership before a shutdown, which saves the cluster an election timeout. Blocks for at most two
    /// election timeouts, and one more for the backup.
    pub(crate) fn transfer_leadership_before_stop(self: &Arc<Self>) {
        let Some(to) = self.status.successor() else {
            return events::cluster::transfer_skipped(&self.status, self.members().get().voters().count());
        };
        let member = Arc::clone(self);
        let limit = 2 * self.election_timeout();
        let task = async move {
            member.transfer(to, limit, |leader| leader != 0 && leader != member.member_id()).await
        };
        if let Some(Err(status)) = self.tasks.wait_for(task) {
            events::cluster::transfer_failed(&status.message);
        }
    }

    async fn transfer(&self, to: u64, limit: Duration, is_done: impl Fn(u64) -> bool) -> Result<(), Status> {
        self.upload_backup().await;
        let started = self.now();
        events::cluster::transfer_starting(to);
        self.writes.proposer.transfer_leader(to);
        while !is_done(self.status.leader()) {
            if self.elapsed(started) > limit {
                return Err(TRANSFER_TOO_LONG);
            }
            sleep(RETRY_INTERVAL).await;
        }
        events::cluster::transfer_finished(self.status.leader(), self.elapsed(started));
        Ok(())
    }

    /// Reports a slow log write. A leader then transfers leadership, at most once a minute. Does not block.
    pub(crate) fn disk_stalled(&self) {
        let Some(to) = self.status.successor() else { return };
        let mut last = lock(&self.cluster.stall_transfer);
        if last.is_some_and(|last| self.elapsed(last) < STALL_TRANSFER_INTERVAL) {
            return;
        }
        *last = Some(self.now());
        drop(last);
        tracing::warn!(
            "transferee-member-id" = format!("{to:x}"),
            "handing over leadership: the disk stalls"
        );
        self.writes.proposer.transfer_leader(to);
    }

    /// Ends the streams with `require-leader` when there has been no leader for a while.
    pub(crate) async fn monitor_leader(&self) {
        let mut leadership = self.handles.notifier.leadership();
        loop {
            _ = leadership.wait_for(|leadership| leadership.leader == 0).await;
            // A replica takes no part in elections, and has already waited for one.
            let elections = if self.is_replica() { 1 } else { LEADER_LOSS_ELECTIONS };
            let limit = elections * self.election_timeout();
            if timeout(limit, leadership.wait_for(|leadership| leadership.leader != 0)).await.is_err() {
                self.health.availability.report_leader_loss();
            }
        }
    }
}

/// Brings the continuous backup up to date when another member may soon lead, so that it continues the same history.
impl Member {
    /// A member has at most one backup.
    pub(crate) fn attach_backup(&self, uploader: Uploader) {
        self.cluster.uploader.get_or_init(|| uploader);
    }

    /// `None` if this member writes no backup.
    fn start_backup_upload(&self) -> Option<Upload> {
        self.cluster.uploader.get().filter(|_| self.status.is_leader()).map(Uploader::request)
    }

    /// Waits for at most one election timeout, because a change of the leader must work without the backup's store.
    async fn upload_backup(&self) {
        let Some(upload) = self.start_backup_upload() else { return };
        let started = self.now();
        while !upload.has_ended() {
            if self.elapsed(started) > self.election_timeout() {
                return tracing::warn!("giving up leadership before the backup has the last changes");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}
