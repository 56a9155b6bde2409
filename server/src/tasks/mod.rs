//! A member's background tasks, on two threads.
//!
//! - `graven-leases` revokes expired leases (`lease_expiry`). The same loop drives `auto_compaction`, the NOSPACE alarm
//!   and token cleanup.
//!
//! - `graven-cluster` runs the tasks that wait for peers: `publish`, `versions`, `lease_checkpoint`,
//!   `corruption_check`, leader-loss detection, and the futures that requests spawn through
//!   [`Peering`](crate::member::Peering).

mod auto_compaction;
mod corruption_check;
mod descriptor_usage;
mod lease_checkpoint;
mod lease_expiry;
mod publish;
mod versions;

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use api::membershippb::Attributes;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::config::AutoCompaction;
use crate::lease::Lessor;
use crate::member::Member;
use auto_compaction::AutoCompactor;
pub(crate) use corruption_check::RevisionBody;
pub use corruption_check::StartupCheckError;
use versions::PeerKinds;

/// The running background tasks. Dropping this stops them.
pub struct BackgroundTasks {
    lessor: Arc<Lessor>,
    thread: Option<JoinHandle<()>>,
    _cluster_thread: ClusterThread,
}

impl BackgroundTasks {
    /// Starts both threads.
    pub fn start(
        member: Arc<Member>,
        attributes: Attributes,
        retention: AutoCompaction,
    ) -> std::io::Result<BackgroundTasks> {
        let lessor = Arc::clone(&member.lessor);
        let compactions = AutoCompactor::new(&member, retention, lessor.now());
        let cluster_thread = ClusterThread::start(Arc::clone(&member), attributes)?;
        let thread = thread::Builder::new().name("graven-leases".into()).spawn(move || {
            lease_expiry::run(&member, compactions);
        })?;
        Ok(BackgroundTasks { lessor, thread: Some(thread), _cluster_thread: cluster_thread })
    }
}

impl Drop for BackgroundTasks {
    fn drop(&mut self) {
        self.lessor.close();
        if let Some(thread) = self.thread.take() {
            // The thread has already reported its panic.
            let _ = thread.join();
        }
    }
}

/// The thread `graven-cluster`. Dropping this cancels all its tasks.
struct ClusterThread(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl ClusterThread {
    fn start(member: Arc<Member>, attributes: Attributes) -> std::io::Result<ClusterThread> {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().thread_name("graven-hash").build()?;
        let (stop, stopped) = oneshot::channel();
        let thread = thread::Builder::new().name("graven-cluster".into()).spawn(move || {
            let mut tasks = member.peering.take_tasks();
            runtime.spawn(async move {
                while let Some(task) = tasks.recv().await {
                    tokio::spawn(task);
                }
            });
            runtime.block_on(async {
                tokio::select! {
                    () = run_periodic_tasks(&member, attributes) => {}
                    _ = stopped => {}
                }
            });
            // Do not wait for a hash, which may take minutes.
            runtime.shutdown_background();
        })?;
        Ok(ClusterThread(Some((stop, thread))))
    }
}

async fn run_periodic_tasks(member: &Arc<Member>, attributes: Attributes) {
    let peer_kinds = PeerKinds::default();
    tokio::join!(
        async {
            member.publish(attributes).await;
            member.promote_itself().await;
        },
        member.monitor_versions(&peer_kinds),
        member.monitor_downgrade(&peer_kinds),
        member.checkpoint_leases(&peer_kinds),
        member.monitor_hashes(),
        member.monitor_compaction_hashes(),
        member.monitor_leader(),
        member.monitor_availability(),
        descriptor_usage::monitor(),
    );
}

impl Drop for ClusterThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // The panic hook has already reported a panic.
            let _ = thread.join();
        }
    }
}

impl Member {
    /// Waits for the next `interval` at which this member is leader. Waits forever if `interval` is zero.
    async fn next_leader_tick(&self, interval: Duration) {
        if interval.is_zero() {
            return std::future::pending().await;
        }
        sleep(interval).await;
        while !self.status.is_leader() {
            sleep(interval).await;
        }
    }
}
