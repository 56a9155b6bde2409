//! A member's background tasks, on two threads.
//!
//! - `graven-leases` runs the tasks that never wait (`LocalTasks`): the expiry of `leases` with token cleanup,
//!   `auto_compaction` and the NOSPACE alarm. In an idle member it has no timer.
//!
//! - `graven-cluster` runs the tasks that wait for the log or for peers (`run_cluster_tasks`): `publish`, `versions`,
//!   lease checkpoints, `corruption_check` and `witness_requests`. It also runs leader-loss detection,
//!   `limit_counters`, and the futures that requests spawn through `Member::tasks`.
//!
//! Neither group uses a runtime, a socket or the system's clock directly, only the member's `Environment`. The
//! simulation steps the first and polls the second in its own time.

mod auto_compaction;
mod compaction_checksums;
mod corruption_check;
mod leases;
mod limit_counters;
mod publish;
mod versions;
mod witness_requests;

use std::fs;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use api::membershippb::Attributes;
use auto_compaction::AutoCompactor;
use base::threads::{Kind, Pool};
pub(crate) use compaction_checksums::{CHECKSUM_PATH, local_checksum};
pub(crate) use corruption_check::{RevisionBody, check_initial_hashes, local_hash};
use corruption_check::{monitor_compaction_hashes, monitor_hashes, monitor_replica_hash};
use leases::{LeaseExpiry, checkpoint_leases};
pub(crate) use leases::{clear_checkpoints_before_stop, clear_checkpoints_before_transfer};
pub(crate) use limit_counters::{LIMIT_REPORT_PATH, maintain_limits};
pub(crate) use publish::has_clock_of_library;
use publish::{promote_itself, publish};
use rustix::process::{Resource, getrlimit};
use state::lease::Lessor;
use tokio::sync::oneshot;
use versions::{PeerKinds, monitor_downgrade, monitor_versions};
pub(crate) use versions::{check_version, set_downgrade};
use witness_requests::serve_witness;

use crate::Member;
use crate::config::AutoCompaction;
use crate::logging::events;
use crate::member::IDLE_INTERVAL;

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
        let lessor = Arc::clone(member.lessor());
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
            while self.can_rest(member, member.lessor().now()) {
                member.next_poll(Duration::ZERO, IDLE_INTERVAL).await;
                member.authorizer().remove_expired();
            }
        }
    }

    /// `None` once the lessor is closed.
    fn step_until_rest(mut self, member: &Member) -> Option<LocalTasks> {
        let mut pause = Duration::ZERO;
        while member.lessor().wait(pause) {
            pause = self.step(member, member.lessor().now());
            if self.can_rest(member, member.lessor().now()) {
                return Some(self);
            }
        }
        None
    }

    /// Does what is due at `now` on the lessor's clock, and returns the time until the next step.
    pub(crate) fn step(&mut self, member: &Member, now: Instant) -> Duration {
        let next_revocation = self.expiry.step(member, now);
        if !member.compacts_before_quota() && member.quota().take_exceeded() {
            member.raise_no_space();
        }
        next_revocation.min(self.compactor.step(member, now))
    }

    /// Whether no step is needed for well over [`IDLE_INTERVAL`], unless the member becomes active.
    pub(crate) fn can_rest(&self, member: &Member, now: Instant) -> bool {
        let is_distant = |time: Duration| time > 2 * IDLE_INTERVAL;
        // A new leader gets the deadlines only once it has applied an entry of its term.
        member.activity().is_idle()
            && member.status.is_leader() == member.lessor().is_primary()
            && member.lessor().time_to_next_expiry().is_none_or(is_distant)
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
                events::health::descriptors_counted(open.count() as u64, limit);
            }
        });
    }
}
