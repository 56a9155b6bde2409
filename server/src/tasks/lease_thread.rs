//! Runs the thread `graven-leases` while the member is active, or a lease or a compaction is due soon.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::sync::oneshot;

use super::LocalTasks;
use crate::Member;
use crate::member::IDLE_INTERVAL;

/// Dropping this joins the thread, so close the lessor first.
pub(super) struct LeaseThread {
    tasks: Arc<Mutex<LocalTasks>>,
    thread: Option<JoinHandle<()>>,
}

impl LeaseThread {
    pub(super) fn new(tasks: LocalTasks) -> LeaseThread {
        LeaseThread { tasks: Arc::new(Mutex::new(tasks)), thread: None }
    }

    /// Never returns.
    pub(super) async fn run_on_demand(&mut self, member: &Arc<Member>) {
        loop {
            match self.spawn(member) {
                Ok(ended) => {
                    // The thread has stopped with the member, or has reported its panic.
                    if ended.await.is_err() {
                        return std::future::pending().await;
                    }
                }
                // Leases must also expire in a process that cannot start more threads.
                Err(_) => {
                    let pause = lock(&self.tasks).step(member, member.lessor.now());
                    member.sleep(pause).await;
                }
            }
            self.join();
            while can_rest(&self.tasks, member) {
                member.next_poll(Duration::ZERO, IDLE_INTERVAL).await;
                member.authorizer.remove_expired();
            }
        }
    }

    /// The receiver gets a message if the thread ends because it has no work.
    fn spawn(&mut self, member: &Arc<Member>) -> std::io::Result<oneshot::Receiver<()>> {
        let (member, tasks, (sender, ended)) =
            (Arc::clone(member), Arc::clone(&self.tasks), oneshot::channel());
        self.thread = Some(thread::Builder::new().name("graven-leases".into()).spawn(move || {
            let mut pause = Duration::ZERO;
            while member.lessor.wait(pause) {
                pause = lock(&tasks).step(&member, member.lessor.now());
                if can_rest(&tasks, &member) {
                    // The member may be stopping.
                    let _ = sender.send(());
                    return;
                }
            }
        })?);
        Ok(ended)
    }

    fn join(&mut self) {
        // The thread has already reported its panic.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Drop for LeaseThread {
    fn drop(&mut self) {
        self.join();
    }
}

fn lock(tasks: &Mutex<LocalTasks>) -> MutexGuard<'_, LocalTasks> {
    tasks.lock().unwrap_or_else(PoisonError::into_inner)
}

fn can_rest(tasks: &Mutex<LocalTasks>, member: &Member) -> bool {
    lock(tasks).can_rest(member, member.lessor.now())
}
