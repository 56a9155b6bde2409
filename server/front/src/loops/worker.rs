//! One loop's thread.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::timeout_at;

use super::sniff;
use crate::call::{Counters, EventLoop, Inbox, LoopId, Options, Parcel, Services};
use crate::listener::{Acceptor, Listener};

/// What connections get to flush their last words after the grace period.
const LAST_WORDS: Duration = Duration::from_millis(500);

pub(crate) struct Plan {
    pub(crate) id: LoopId,
    pub(crate) inboxes: Arc<[Arc<Inbox>]>,
    pub(crate) options: Arc<Options>,
    /// For the loop that accepts.
    pub(crate) listeners: Option<UnboundedReceiver<Listener>>,
    pub(crate) services: Arc<dyn Services>,
    pub(crate) counters: Arc<Counters>,
}

pub(crate) fn start(plan: Plan) -> io::Result<JoinHandle<()>> {
    let inbox = plan.inboxes[plan.id.index()].clone();
    let (parking, unparked) = (inbox.clone(), inbox.clone());
    let mut builder = Builder::new_current_thread();
    builder.enable_io().enable_time();
    builder.on_thread_park(move || parking.before_sleep()).on_thread_unpark(move || unparked.after_sleep());
    let name = format!("loop-{}", plan.id.0);
    let (tell, started) = std::sync::mpsc::sync_channel(1);
    let thread = std::thread::Builder::new().name(name).spawn(move || {
        // The runtime is made here because it may not move between threads.
        match builder.build_local(LocalOptions::default()) {
            Ok(runtime) => {
                let _ = tell.send(Ok(()));
                runtime.block_on(run(plan, inbox));
            }
            Err(error) => {
                let _ = tell.send(Err(error));
            }
        }
    })?;
    match started.recv() {
        Ok(Ok(())) => Ok(thread),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(io::Error::other("a network loop ended while starting")),
    }
}

async fn run(plan: Plan, inbox: Arc<Inbox>) {
    let event_loop =
        Rc::new(EventLoop::new(plan.id, inbox.clone(), plan.services.clone(), plan.options, plan.counters));
    plan.services.on_loop_start(plan.id);
    let accepting = plan.listeners.map(|mut listeners| {
        let (event_loop, inboxes) = (event_loop.clone(), plan.inboxes.clone());
        spawn_local(async move {
            // They end with this task.
            let mut tasks = JoinSet::new();
            while let Some(listener) = listeners.recv().await {
                tasks.spawn_local(accept(event_loop.clone(), inboxes.clone(), listener));
            }
        })
    });
    loop {
        event_loop.deliver();
        for arrival in event_loop.take_arrivals() {
            if event_loop.is_stopping()
                || event_loop.counters.connections() >= event_loop.options.max_connections
            {
                continue;
            }
            let guard = event_loop.enter();
            spawn_local(sniff::serve(event_loop.clone(), arrival, guard));
        }
        match event_loop.stop_by() {
            None => inbox.rung().await,
            Some(deadline) => {
                accepting.iter().for_each(|task| task.abort());
                let hard = deadline + LAST_WORDS;
                if event_loop.open_connections() == 0 || Instant::now() >= hard {
                    return;
                }
                // Either a connection ended or the time is up; both are looked at above.
                let _ = timeout_at(hard.into(), inbox.rung()).await;
            }
        }
    }
}

/// Accepts until the loop stops.
async fn accept(event_loop: Rc<EventLoop>, inboxes: Arc<[Arc<Inbox>]>, listener: Listener) {
    let Some(door) = Acceptor::open(listener) else { return };
    while !event_loop.is_stopping() {
        let arrival = door.next().await;
        inboxes[event_loop.next_turn(inboxes.len())].send(Parcel::Connection(arrival));
    }
}
