//! The thread of a member's tasks, and those among them that run as long as the member does.

mod auto_compaction;
mod corruption_check;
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
pub(crate) use versions::GRAVEN_HEADER;
use versions::PeerKinds;

/// The running errands; they end when this is dropped.
pub struct BackgroundTasks {
    lessor: Arc<Lessor>,
    thread: Option<JoinHandle<()>>,
    _cluster_thread: ClusterThread,
}

impl BackgroundTasks {
    /// Starts the threads that do them.
    pub fn start(
        member: Arc<Member>,
        attributes: Attributes,
        retention: AutoCompaction,
    ) -> std::io::Result<BackgroundTasks> {
        let lessor = Arc::clone(&member.lessor);
        let compactions = AutoCompactor::new(&member, retention, lessor.now());
        let cluster_thread = ClusterThread::start(Arc::clone(&member), attributes)?;
        let thread = thread::Builder::new().name("graven-errands".into()).spawn(move || {
            lease_expiry::run(&member, compactions);
        })?;
        Ok(BackgroundTasks { lessor, thread: Some(thread), _cluster_thread: cluster_thread })
    }
}

impl Drop for BackgroundTasks {
    fn drop(&mut self) {
        self.lessor.close();
        if let Some(thread) = self.thread.take() {
            // A panic there has been reported by the thread itself.
            let _ = thread.join();
        }
    }
}

/// The running thread; all tasks end when this is dropped.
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
            // A hash may take minutes, and nobody wants it any more.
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
    );
}

impl Drop for ClusterThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // A panic there has been reported by the thread itself.
            let _ = thread.join();
        }
    }
}

impl Member {
    /// Waits for the next round of a leader's periodic duty: for ever if `interval` is zero.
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
