//! One loop's thread.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Handle, LocalOptions};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::timeout_at;

use super::running::LoopThreads;
use super::sniff;
use crate::call::{EventLoop, LoopId};
use crate::http2::SharedBuffers;
use crate::listener::{Acceptor, Listener};

/// Time for connections to flush after the grace period.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// `listeners` is set for the loop that accepts.
pub(super) fn start(
    id: LoopId,
    shared: Arc<LoopThreads>,
    listeners: Option<UnboundedReceiver<Listener>>,
) -> io::Result<JoinHandle<()>> {
    let inbox = shared.inboxes[id.index()].clone();
    let (idle, unparked) = (inbox.clone(), inbox.clone());
    let mut builder = Builder::new_current_thread();
    builder.enable_io().enable_time();
    builder.on_thread_park(move || idle.parking.before_park(|| idle.has_work()));
    builder.on_thread_unpark(move || unparked.parking.after_unpark());
    let name = format!("loop-{}", id.0);
    let (started_sender, started) = std::sync::mpsc::sync_channel(1);
    let thread = std::thread::Builder::new().name(name).spawn(move || {
        // The runtime is built here because it is not `Send`.
        match builder.build_local(LocalOptions::default()) {
            Ok(runtime) => {
                let _ = started_sender.send(Ok(()));
                runtime.block_on(run(id, shared, listeners));
            }
            Err(error) => {
                let _ = started_sender.send(Err(error));
            }
        }
    })?;
    match started.recv() {
        Ok(Ok(())) => Ok(thread),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(io::Error::other("a network loop exited during startup")),
    }
}

async fn run(id: LoopId, shared: Arc<LoopThreads>, listeners: Option<UnboundedReceiver<Listener>>) {
    let LoopThreads { inboxes, options, services, counters, .. } = &*shared;
    let inbox = &inboxes[id.index()];
    let event_loop =
        Rc::new(EventLoop::new(id, inbox.clone(), services.clone(), options.clone(), counters.clone()));
    services.on_loop_start(id);
    let accepting = listeners.map(|mut listeners| {
        let (event_loop, shared) = (event_loop.clone(), shared.clone());
        spawn_local(async move {
            // Aborting this task drops the set, which aborts the accept tasks.
            let mut tasks = JoinSet::new();
            while let Some(listener) = listeners.recv().await {
                tasks.spawn_local(accept(event_loop.clone(), shared.clone(), listener));
            }
        })
    });
    spawn_local(event_loop.clone().end_batches());
    if accepting.is_some() && shared.idle_timeout.is_some() {
        (1..inboxes.len()).for_each(|index| drop(spawn_local(shared.clone().restart_on_demand(index))));
    }
    let buffers = Rc::new(SharedBuffers::default());
    let (idle_timeout, mut idle_until) = (shared.idle_timeout.filter(|_| accepting.is_none()), None);
    loop {
        event_loop.deliver();
        for incoming in event_loop.take_new_connections() {
            let is_full = counters.connections() >= options.max_connections;
            if is_full && let Some(untold) = shared.rejections.allow_line(Instant::now()) {
                tracing::warn!(
                    limit = options.max_connections,
                    untold,
                    "closed a new client connection, because the limit of open files allows no more"
                );
            }
            if is_full || event_loop.is_stopping() {
                inbox.connection_ended();
                continue;
            }
            let guard = event_loop.track_connection();
            spawn_local(sniff::serve(event_loop.clone(), buffers.clone(), incoming, guard));
        }
        match (event_loop.stop_deadline(), idle_timeout) {
            (None, Some(timeout)) if event_loop.open_connections() == 0 => {
                let until = *idle_until.get_or_insert_with(|| Instant::now() + timeout);
                if timeout_at(until.into(), inbox.parking.notified()).await.is_err() {
                    // The one task ends batches. Any other is still working for an earlier call.
                    if Handle::current().metrics().num_alive_tasks() == 1 && shared.try_end(&event_loop) {
                        return;
                    }
                    idle_until = None;
                }
            }
            (None, _) => {
                idle_until = None;
                inbox.parking.notified().await;
            }
            (Some(deadline), _) => {
                accepting.iter().for_each(|task| task.abort());
                let hard_deadline = deadline + SHUTDOWN_GRACE;
                if event_loop.open_connections() == 0 || Instant::now() >= hard_deadline {
                    return event_loop.end_batch();
                }
                // Wakes when a connection closes or at the deadline. The next round checks both.
                let _ = timeout_at(hard_deadline.into(), inbox.parking.notified()).await;
            }
        }
    }
}

/// Accepts connections until shutdown, and assigns them to the loops.
async fn accept(event_loop: Rc<EventLoop>, shared: Arc<LoopThreads>, listener: Listener) {
    let Some(acceptor) = Acceptor::open(listener) else { return };
    while !event_loop.is_stopping() {
        shared.assign(acceptor.next().await);
    }
}
