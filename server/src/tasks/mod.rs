//! A member's background tasks, on two threads.
//!
//! - `graven-leases` runs the tasks that never wait (`LocalTasks`): the expiry of `leases` with token cleanup,
//!   the `AutoCompactor` and the NOSPACE alarm. In an idle member it has no timer.
//!
//! - `graven-cluster` runs the tasks that wait for the log or for peers (`run_cluster_tasks`): `publish`, `versions`,
//!   lease checkpoints, `corruption_check` and `witness_requests`. It also runs leader-loss detection,
//!   `limit_counters`, and the futures that requests spawn through `Member::tasks`.
//!
//! Neither group uses a runtime, a socket or the system's clock directly, only the member's `Environment`. The
//! simulation steps the first and polls the second in its own time.

mod corruption_check;
mod leases;
mod library_deadlines;
mod limit_counters;
mod revision_skip;
mod versions;
mod witness_requests;

use std::fs;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use api::etcdserverpb::CompactionRequest;
use api::graven::MemberRecord;
use api::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use base::threads::{Kind, Pool, lock};
use corruption_check::{monitor_compaction_hashes, monitor_hashes, monitor_replica_hash};
use leases::{LeaseExpiry, checkpoint_leases};
use net::front::grpc;
use revision_skip::skip_if_pending;
use rustix::process::{Resource, getrlimit};
use state::compaction::Compactor;
use state::kv::Operation;
use state::lease::Lessor;
use state::lost_revisions::LostRevisions;
use tokio::sync::oneshot;
use versions::{PeerKinds, monitor_downgrade, monitor_versions};
use witness_requests::serve_witness;

use crate::Member;
use crate::apply::{InternalProposal, Ticket};
use crate::config::AutoCompaction;
use crate::logging::events;
use crate::member::IDLE_INTERVAL;
pub(crate) use corruption_check::{
    CHECKSUM_PATH, RevisionBody, check_initial_hashes, local_checksum, local_hash,
};
pub(crate) use leases::{clear_checkpoints_before_stop, clear_checkpoints_before_transfer};
pub(crate) use library_deadlines::has_clock_of_library;
pub(crate) use limit_counters::{LIMIT_REPORT_PATH, maintain_limits};
pub(crate) use versions::{check_version, set_downgrade};

/// The running background tasks. Dropping this stops them.
pub(crate) struct BackgroundTasks {
    lessor: Arc<Lessor>,
    /// The thread `graven-cluster`. Dropping this cancels all its tasks.
    _cluster_thread: StopOnDrop<oneshot::Sender<()>, ()>,
}

impl BackgroundTasks {
    /// Starts both threads, and the first one for long reads.
    pub(crate) fn spawn(
        member: Arc<Member>,
        attributes: Attributes,
        retention: AutoCompaction,
    ) -> std::io::Result<BackgroundTasks> {
        member.reads.start_thread()?;
        let lessor = Arc::clone(&member.handles.lessor);
        let leases = LocalTasks::new(&member, retention, lessor.now());
        let lease_thread = Pool::new(Kind::Leases, 1);
        lease_thread.keep(1)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (stop, stopped) = oneshot::channel();
        let thread = base::threads::spawn(Kind::Cluster, move || {
            let mut tasks = member.tasks.take_receiver();
            runtime.spawn(async move {
                while let Some(task) = tasks.recv().await {
                    tokio::spawn(task);
                }
            });
            runtime.block_on(async {
                tokio::select! {
                    () = run_periodic_tasks(&member, attributes) => {}
                    () = leases.run(&member, &lease_thread) => {}
                    _ = stopped => {}
                }
            });
            drop(runtime);
            lease_thread.join();
        })?;
        Ok(BackgroundTasks { lessor, _cluster_thread: StopOnDrop(Some((stop, thread))) })
    }
}

impl Drop for BackgroundTasks {
    fn drop(&mut self) {
        self.lessor.close();
    }
}

/// The tasks that need no response from a peer, and do not wait for their proposals.
pub(crate) struct LocalTasks {
    expiry: LeaseExpiry,
    compactor: AutoCompactor,
}

impl LocalTasks {
    pub(crate) fn new(member: &Member, retention: AutoCompaction, now: Instant) -> LocalTasks {
        LocalTasks { expiry: LeaseExpiry::new(now), compactor: AutoCompactor::new(member, retention, now) }
    }

    /// Runs the steps on `thread` while the member is active, or a lease or a compaction is due soon. Never returns.
    async fn run(mut self, member: &Arc<Member>, thread: &Pool) {
        loop {
            let owned = Arc::clone(member);
            match thread.call(move || self.step_until_rest(&owned)).await.flatten() {
                Some(tasks) => self = tasks,
                None => return std::future::pending().await,
            }
            while self.can_rest(member, member.handles.lessor.now()) {
                member.next_poll(Duration::ZERO, IDLE_INTERVAL).await;
                member.authorizer().remove_expired();
            }
        }
    }

    /// `None` once the lessor is closed.
    fn step_until_rest(mut self, member: &Member) -> Option<LocalTasks> {
        let mut pause = Duration::ZERO;
        while member.handles.lessor.wait(pause) {
            pause = self.step(member, member.handles.lessor.now());
            if self.can_rest(member, member.handles.lessor.now()) {
                return Some(self);
            }
        }
        None
    }

    /// Does what is due at `now` on the lessor's clock, and returns the time until the next step.
    pub(crate) fn step(&mut self, member: &Member, now: Instant) -> Duration {
        let next_revocation = self.expiry.step(member, now);
        if !member.may_make_room() && member.handles.quota.take_exceeded() {
            member.raise_no_space();
        }
        next_revocation.min(self.compactor.step(member, now))
    }

    /// Whether no step is needed for well over [`IDLE_INTERVAL`], unless the member becomes active.
    pub(crate) fn can_rest(&self, member: &Member, now: Instant) -> bool {
        let is_distant = |time: Duration| time > 2 * IDLE_INTERVAL;
        // A new leader gets the deadlines only once it has applied an entry of its term.
        member.handles.activity.is_idle()
            && member.status.is_leader() == member.handles.lessor.is_primary()
            && member.handles.lessor.time_to_next_expiry().is_none_or(is_distant)
            && is_distant(self.compactor.time_to_next_check(now))
    }
}

async fn run_periodic_tasks(member: &Arc<Member>, attributes: Attributes) {
    tokio::join!(
        run_cluster_tasks(member, attributes),
        maintain_limits(member),
        member.monitor_leader(),
        member.monitor_availability(),
        monitor_descriptors(),
    );
}

/// `--replica`. Its tasks end with a promotion.
pub(crate) fn start_replica(member: &Arc<Member>) {
    member.enable_replica();
    let owned = Arc::clone(member);
    member.tasks.spawn(async move { owned.measure_staleness().await });
    member.tasks.spawn(monitor_replica_hash(Arc::clone(member)));
}

/// The tasks that wait for the log or for peers. Never returns.
pub(crate) async fn run_cluster_tasks(member: &Arc<Member>, attributes: Attributes) {
    let peer_kinds = PeerKinds::default();
    tokio::join!(
        async {
            publish(member, attributes).await;
            promote_itself(member).await;
        },
        member.track_activity(),
        monitor_versions(member, &peer_kinds),
        monitor_downgrade(member, &peer_kinds),
        checkpoint_leases(member, &peer_kinds),
        monitor_hashes(member),
        monitor_compaction_hashes(member),
        serve_witness(member),
        member.admit_waiting_writes(),
    );
}

/// A thread that ends when the sender `S` is dropped.
pub(crate) struct StopOnDrop<S, T>(pub(crate) Option<(S, JoinHandle<T>)>);

impl<S, T> Drop for StopOnDrop<S, T> {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // The panic hook has already reported a panic.
            let _ = thread.join();
        }
    }
}

/// Waits for the next `interval` at which this member is leader. Waits forever if `interval` is zero.
async fn next_leader_tick(member: &Member, interval: Duration) {
    if interval.is_zero() {
        return std::future::pending().await;
    }
    member.sleep(interval).await;
    while !member.status.is_leader() {
        member.sleep(interval).await;
    }
}

/// As in etcd.
const INTERVAL: Duration = Duration::from_secs(600);

/// Warns while the process is close to its limit of open files.
async fn monitor_descriptors() {
    loop {
        tokio::time::sleep(INTERVAL).await;
        // Listing many descriptors is slow, and this thread also renews leases.
        base::threads::io().run(|| {
            if let (Ok(open), Some(limit)) =
                (fs::read_dir("/proc/self/fd"), getrlimit(Resource::Nofile).current)
            {
                events::descriptors_counted(open.count() as u64, limit);
            }
        });
    }
}

/// How often to check whether a compaction in flight, or the leader's conversion of deadlines, has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The delay to return when auto-compaction is off.
const IDLE: Duration = Duration::from_secs(3600);

/// Runs auto-compaction. `state::compaction` picks the time and the revision, and the request goes through the log like
/// a client's.
struct AutoCompactor(Option<Compactor>);

impl AutoCompactor {
    fn new(member: &Member, retention: AutoCompaction, now: Instant) -> AutoCompactor {
        AutoCompactor(Compactor::new(retention, now, member.reader().view().revision()))
    }

    /// Zero while a compaction is in flight.
    fn time_to_next_check(&self, now: Instant) -> Duration {
        self.0.as_ref().map_or(IDLE, |compactor| compactor.time_to_next_check(now).unwrap_or_default())
    }

    /// Proposes a compaction if one is due, and returns the time until the next check.
    fn step(&mut self, member: &Member, now: Instant) -> Duration {
        let Some(compactor) = &mut self.0 else { return IDLE };
        let revision = || member.reader().view().revision();
        let result = lock(&member.handles.compaction_result).take();
        if let Some(outcome) = result {
            compactor.ended(now, revision(), for_compactor(outcome));
        }
        if compactor.time_to_next_check(now) == Some(Duration::ZERO)
            && let Some(at) = compactor.check(now, revision(), member.status.is_leader())
        {
            // The compaction reads the same page, and apply handles an error.
            let lost = LostRevisions::load(member.reader().view().contents()).unwrap_or_default();
            propose(member, lost.retaining(revision(), at));
        }
        compactor.time_to_next_check(now).unwrap_or(POLL_INTERVAL)
    }
}

/// "Already compacted" counts as success, because a client may have compacted further.
fn for_compactor(outcome: Result<(), grpc::Status>) -> Result<(), String> {
    match outcome {
        Err(status) if status != grpc::COMPACTED => Err(status.message.into()),
        _ => Ok(()),
    }
}

fn propose(member: &Member, revision: i64) {
    let (ticket, request) =
        (Ticket::Internal(InternalProposal::Compact), CompactionRequest { revision, physical: false });
    if let Err(status) = member.propose_own(ticket, Operation::Compaction, &request, None) {
        *lock(&member.handles.compaction_result) = Some(Err(status));
    }
}

/// Publishes the member's name and client URLs, unless the cluster already has them.
async fn publish(member: &Member, attributes: Attributes) {
    let is_match =
        |known: &MemberRecord| known.name == attributes.name && known.client_urls == attributes.client_urls;
    let is_known = || member.members().get().member(member.member_id()).is_some_and(is_match);
    let mut leadership = member.handles.notifier.leadership();
    loop {
        _ = leadership.wait_for(|leadership| leadership.leader != 0).await;
        member.wait_until_available().await;
        let attempt = async {
            // Unapplied entries may contain other attributes, from an earlier run.
            member.with_timeout(member.catch_up()).await?;
            skip_if_pending(member).await?;
            library_deadlines::convert(member).await;
            if is_known() && !has_clock_of_library(member) {
                return Ok(());
            }
            let request = ClusterMemberAttrSetRequest {
                member_id: member.member_id(),
                member_attributes: Some(attributes.clone()),
            };
            member.commit(Operation::ClusterMemberAttrSet, &request).await
        };
        match attempt.await {
            Ok(()) => return,
            Err(status) => {
                tracing::warn!(
                    name: "starting",
                    error = %status.message,
                    "failed to publish local member to cluster through raft"
                )
            }
        }
        member.sleep(member.election_timeout() / 2).await;
    }
}

/// `--learner-auto-promote`. A learner that completes a linearizable read within an election timeout has caught up,
/// so it needs neither the leader's check nor a user's token.
async fn promote_itself(member: &Member) {
    let options = member.members().options();
    let is_learner = || member.members().get().member(member.member_id()).is_some_and(|own| own.is_learner);
    while options.auto_promote && is_learner() {
        if let Some(Ok(())) = member.within(options.election, member.catch_up()).await
            && let Err(status) = member.propose_promotion(member.member_id()).await
        {
            tracing::warn!(name: "starting", error = %status.message, "failed to promote the local member");
        }
        member.sleep(options.election).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn already_compacted_counts_as_success() {
        assert_eq!(for_compactor(Ok(())), Ok(()));
        assert_eq!(for_compactor(Err(grpc::COMPACTED)), Ok(()));
        assert_eq!(for_compactor(Err(grpc::STOPPED)), Err(grpc::STOPPED.message.into_owned()));
    }
}
