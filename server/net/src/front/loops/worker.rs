//! One loop's thread.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base::threads;
use tokio::runtime::{Builder, Handle, LocalOptions};
use tokio::sync::oneshot;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::timeout_at;

use super::new_connection::serve;
use super::running::LoopThreads;
use crate::front::call::{DetachedConnection, EventLoop, LoopId, is_thread_replaced, until_replaced};
use crate::front::listener::Acceptor;

/// Time for connections to flush after the grace period.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// Brings the connection of a blocked thread to the thread that replaces it.
pub(super) type Handover = oneshot::Receiver<Box<dyn DetachedConnection>>;

pub(super) fn start(
    id: LoopId,
    shared: Arc<LoopThreads>,
    handover: Option<Handover>,
) -> io::Result<JoinHandle<()>> {
    let inbox = shared.inboxes[id.index()].clone();
    let (idle, unparked) = (inbox.clone(), inbox.clone());
    let mut builder = Builder::new_current_thread();
    builder.enable_io().enable_time();
    // Only the loop's current thread may say whether the loop is parked.
    builder.on_thread_park(move || {
        if !is_thread_replaced() {
            idle.parking.before_park(|| idle.has_work());
        }
    });
    builder.on_thread_unpark(move || {
        if !is_thread_replaced() {
            unparked.after_unpark();
        }
    });
    let (started_sender, started) = std::sync::mpsc::sync_channel(1);
    let thread = threads::spawn_numbered(threads::Kind::Loop, id.index(), move || {
        // The runtime is built here because it is not `Send`.
        match builder.build_local(LocalOptions::default()) {
            Ok(runtime) => {
                *inbox.has_thread() = true;
                inbox.parking.set_started();
                inbox.after_unpark();
                let _ = started_sender.send(Ok(()));
                runtime.block_on(until_replaced(run(id, shared, handover)));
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

async fn run(id: LoopId, shared: Arc<LoopThreads>, handover: Option<Handover>) {
    let LoopThreads { inboxes, options, services, counters, policy, .. } = &*shared;
    let inbox = &inboxes[id.index()];
    let event_loop = shared.event_loop(id);
    services.on_loop_start(id);
    let accepting = (id.index() == 0).then(|| {
        if policy.idle_timeout.is_some() {
            // There are some if this thread replaces another.
            shared.further_loops().into_iter().for_each(|index| shared.spawn_late_delivery(index));
        }
        spawn_local(until_replaced(accept_on_all_listeners(event_loop.clone(), shared.clone())))
    });
    spawn_local(event_loop.clone().end_batches());
    let freeing = event_loop.clone();
    spawn_local(async move { freeing.free_buffers_after(threads::IDLE_TIMEOUT).await });
    // Any further task is still working for an earlier call.
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let (own_tasks, mut idle_until) = (tasks(), None);
    let is_needed = || id.index() == 0 || inbox.connections() > 0;
    // The inbox may already have the result of this connection's write, so nothing is delivered before it is here.
    if let Some(handover) = handover
        && let Ok(connection) = handover.await
    {
        connection.resume(event_loop.clone());
    }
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
            spawn_local(serve(event_loop.clone(), incoming, guard));
        }
        match (event_loop.stop_deadline(), policy.idle_timeout) {
            (None, Some(timeout)) if !is_needed() => {
                let until = *idle_until.get_or_insert_with(|| Instant::now() + timeout);
                if timeout_at(until.into(), inbox.parking.notified()).await.is_err() {
                    event_loop.free_buffers();
                    if tasks() == own_tasks && event_loop.try_end(is_needed) {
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
                    *inbox.has_thread() = false;
                    return event_loop.end_batch();
                }
                // Wakes when the last connection closes or at the deadline. The next round checks both.
                let _ = timeout_at(hard_deadline.into(), inbox.parking.notified()).await;
            }
        }
    }
}

/// On loop 0. Aborting this task drops the set, which aborts its tasks.
async fn accept_on_all_listeners(event_loop: Rc<EventLoop>, shared: Arc<LoopThreads>) {
    let mut tasks = JoinSet::new();
    loop {
        for acceptor in shared.open_new_listeners() {
            tasks.spawn_local(until_replaced(accept(event_loop.clone(), shared.clone(), acceptor)));
        }
        shared.has_listeners.notified().await;
    }
}

/// Accepts connections until shutdown, and assigns them to the loops.
async fn accept(event_loop: Rc<EventLoop>, shared: Arc<LoopThreads>, acceptor: Arc<Acceptor>) {
    while !event_loop.is_stopping() {
        shared.assign(acceptor.next().await);
    }
}
