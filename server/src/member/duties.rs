//! The thread of a member's tasks, and those among them that run as long as the member does.

use std::sync::Arc;
use std::thread::{self, JoinHandle};

use api::membershippb::Attributes;
use tokio::sync::oneshot;

use super::Member;
use super::versions::Census;

/// The running thread; all tasks end when this is dropped.
pub(super) struct Duties(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl Duties {
    pub(super) fn start(member: Arc<Member>, attributes: Attributes) -> std::io::Result<Duties> {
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
                    () = standing(&member, attributes) => {}
                    _ = stopped => {}
                }
            });
            // A hash may take minutes, and nobody wants it any more.
            runtime.shutdown_background();
        })?;
        Ok(Duties(Some((stop, thread))))
    }
}

async fn standing(member: &Arc<Member>, attributes: Attributes) {
    let census = Census::default();
    tokio::join!(
        async {
            member.publish(attributes).await;
            member.promote_itself().await;
        },
        member.monitor_versions(&census),
        member.monitor_downgrade(&census),
        member.checkpoint_leases(&census),
        member.monitor_hashes(),
        member.monitor_compaction_hashes(),
        member.monitor_leader(),
    );
}

impl Drop for Duties {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // A panic there has been reported by the thread itself.
            let _ = thread.join();
        }
    }
}
