//! Starts, replaces and ends the loops' threads, and chooses the loop for a new connection.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{io, thread};

use base::mutants::fault;
use base::text::LogRateLimiter;
use base::threads;
use base::threads::lock;
use tokio::sync::{Notify, oneshot};

use super::Policy;
use super::worker::{self, Handover};
use crate::front::call::{
    Counters, EventLoop, InboxItem, Inboxes, LoopId, Options, Services, Standby, WriteSlot, until_replaced,
};
use crate::front::listener::{Acceptor, IncomingConnection, Listener};

/// What all loops share.
pub(super) struct LoopThreads {
    pub(super) inboxes: Arc<Inboxes>,
    pub(super) policy: Policy,
    pub(super) options: Arc<Options>,
    pub(super) services: Arc<dyn Services>,
    pub(super) counters: Arc<Counters>,
    /// For the log line about a connection above the limit.
    pub(super) rejections: LogRateLimiter,
    /// Tells loop 0 of `State::new_listeners`.
    pub(super) has_listeners: Notify,
    pub(super) state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    /// The latest thread of each loop. It may have ended.
    threads: BTreeMap<usize, JoinHandle<()>>,
    /// The earlier threads of the loops, and the standbys. They end by themselves.
    other_threads: Vec<JoinHandle<()>>,
    /// The loops whose thread has been started, even if that failed.
    started: BTreeSet<usize>,
    new_listeners: Vec<Listener>,
    /// The listeners that loop 0's thread has opened.
    acceptors: Vec<Weak<Acceptor>>,
    has_warned: bool,
    is_stopping: bool,
}

impl State {
    fn add_other_thread(&mut self, thread: JoinHandle<()>) {
        // A thread has already reported its panic.
        self.other_threads.retain(|other| !other.is_finished());
        self.other_threads.push(thread);
    }
}

impl LoopThreads {
    /// Starts the first `count` loops. Loop 0 accepts.
    pub(super) fn start(self: &Arc<Self>, count: usize) -> io::Result<()> {
        // Loop 0 comes last, because it assigns connections to the others at once.
        (1..count).try_for_each(|index| self.start_loop(index, None))?;
        self.start_loop(0, None)
    }

    fn start_loop(self: &Arc<Self>, index: usize, handover: Option<Handover>) -> io::Result<()> {
        lock(&self.state).started.insert(index);
        let thread = worker::start(LoopId(index as u16), self.clone(), handover)?;
        let mut state = lock(&self.state);
        if let Some(earlier) = state.threads.insert(index, thread) {
            state.add_other_thread(earlier);
        }
        Ok(())
    }

    /// On loop 0. Assigns a connection to the loop, unless that has no thread and cannot get one.
    fn start_and_assign(self: &Arc<Self>, index: usize) -> bool {
        let inbox = &self.inboxes[index];
        if inbox.try_assign() {
            return true;
        }
        if lock(&self.state).is_stopping {
            return false;
        }
        let is_first = !lock(&self.state).started.contains(&index);
        if is_first {
            self.spawn_late_delivery(index);
        }
        inbox.connection_assigned();
        let Err(error) = self.start_loop(index, None) else { return true };
        inbox.connection_ended();
        self.warn_once(&error);
        false
    }

    fn warn_once(&self, error: &io::Error) {
        if !std::mem::replace(&mut lock(&self.state).has_warned, true) {
            tracing::warn!(%error, "cannot start another event loop");
        }
    }

    fn start_standby(self: &Arc<Self>, index: usize, slot: Arc<Mutex<WriteSlot>>) -> bool {
        // The lock is held during the start, so that a stop finds the thread.
        let mut state = lock(&self.state);
        if state.is_stopping {
            return false;
        }
        let shared = self.clone();
        let started = threads::spawn(threads::Kind::Watchdog, move || run_standby(&shared, index, &slot));
        started.map(|thread| state.add_other_thread(thread)).is_ok()
    }

    /// Gives the loop a new thread, which waits for the connection of the old one. That must stay blocked meanwhile. If
    /// this returns false, the old thread can go on.
    fn replace_thread(self: &Arc<Self>, index: usize, handover: Handover) -> bool {
        let inbox = &self.inboxes[index];
        inbox.connection_assigned();
        // A notification goes to the task that has waited longest, so those of the old thread must stop waiting.
        inbox.parking.wake_loop();
        let started = if index == 0 {
            self.replace_first_thread(handover)
        } else {
            self.start_loop(index, Some(handover))
        };
        let Err(error) = started else { return true };
        inbox.connection_ended();
        self.warn_once(&error);
        false
    }

    fn replace_first_thread(self: &Arc<Self>, handover: Handover) -> io::Result<()> {
        let acceptors = lock(&self.state).acceptors.clone();
        let open = acceptors.iter().filter_map(Weak::upgrade);
        let listeners = open.map(|acceptor| acceptor.duplicate()).collect::<io::Result<Vec<_>>>()?;
        self.has_listeners.notify_waiters();
        for index in self.further_loops() {
            self.inboxes[index].parking.repeat_late_item();
        }
        self.start_loop(0, Some(handover))?;
        lock(&self.state).acceptors.drain(..acceptors.len());
        fault!(FreezeFault::ForgetsListeners, return Ok(()));
        self.listen(listeners);
        Ok(())
    }

    /// The loops that have had a thread, except loop 0.
    pub(super) fn further_loops(&self) -> Vec<usize> {
        lock(&self.state).started.range(1..).copied().collect()
    }

    pub(super) fn listen(&self, listeners: Vec<Listener>) {
        lock(&self.state).new_listeners.extend(listeners);
        self.has_listeners.notify_one();
    }

    /// On loop 0. The listeners close when the results are dropped.
    pub(super) fn open_new_listeners(&self) -> Vec<Arc<Acceptor>> {
        let listeners = std::mem::take(&mut lock(&self.state).new_listeners);
        let acceptors: Vec<_> = listeners.into_iter().filter_map(Acceptor::open).map(Arc::new).collect();
        lock(&self.state).acceptors.extend(acceptors.iter().map(Arc::downgrade));
        acceptors
    }

    /// On loop 0. Passes a connection to the first loop with the fewest, or to the next best if that cannot start.
    pub(super) fn assign(self: &Arc<Self>, incoming: IncomingConnection) {
        let mut order: Vec<usize> = (0..self.inboxes.len()).collect();
        // The counts change meanwhile, so each is read once.
        order.sort_by_cached_key(|index| self.inboxes[*index].connections());
        let chosen = match self.start_and_assign(order[0]) {
            true => Some(order[0]),
            false => order.into_iter().find(|index| self.inboxes[*index].try_assign()),
        };
        let Some(inbox) = chosen.map(|index| &self.inboxes[index]) else { return };
        // The lock is held, so that the connection precedes a stop.
        let state = lock(&self.state);
        if state.is_stopping {
            inbox.connection_ended();
        } else {
            inbox.send(InboxItem::Connection(incoming));
        }
    }

    pub(super) fn event_loop(self: &Arc<Self>, id: LoopId) -> Rc<EventLoop> {
        let LoopThreads { inboxes, services, options, counters, .. } = &**self;
        let mut event_loop =
            EventLoop::new(id, inboxes.clone(), services.clone(), options.clone(), counters.clone());
        if self.policy.replaces_blocked_threads {
            let shared = self.clone();
            let start = move |slot| shared.start_standby(id.index(), slot);
            event_loop.standby = Some(Standby::new(Box::new(start)));
        }
        Rc::new(event_loop)
    }

    /// On loop 0, once for each further loop.
    pub(super) fn spawn_late_delivery(self: &Arc<Self>, index: usize) {
        tokio::task::spawn_local(until_replaced(self.clone().deliver_late_items(index)));
    }

    /// Handles the posts and completions of calls that have outlived their loop's thread. It runs on loop 0, so no new
    /// thread of that loop starts meanwhile.
    async fn deliver_late_items(self: Arc<Self>, index: usize) {
        let inbox = &self.inboxes[index];
        loop {
            inbox.parking.late_item().await;
            while inbox.parking.is_deferred() && !inbox.parking.try_end(|| inbox.has_work()) {
                self.event_loop(LoopId(index as u16)).deliver();
                tokio::task::yield_now().await;
            }
        }
    }

    /// No further loop starts. Returns false if that was already so.
    pub(super) fn close(&self) -> bool {
        !std::mem::replace(&mut lock(&self.state).is_stopping, true)
    }

    pub(super) fn is_stopping(&self) -> bool {
        lock(&self.state).is_stopping
    }

    /// The standbys and loop 0 come first, because they may just be starting a loop.
    pub(super) fn next_to_join(&self) -> Option<JoinHandle<()>> {
        let mut state = lock(&self.state);
        let Some(other) = state.other_threads.pop() else { return Some(state.threads.pop_first()?.1) };
        // A standby then notices the stop at once.
        other.thread().unpark();
        Some(other)
    }
}

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A check replaces a thread whose write has taken this long.
const MAX_WRITE_TIME: Duration = Duration::from_millis(100);

/// The thread that replaces a loop's thread if an inline write takes long. See `call/standby.rs`.
///
/// It starts with an inline write, and ends a few seconds after the last one. So an idle member has none.
fn run_standby(shared: &Arc<LoopThreads>, index: usize, slot: &Mutex<WriteSlot>) {
    loop {
        thread::park_timeout(CHECK_INTERVAL);
        // While this is held, a write that ends cannot take its connection back.
        let mut slot = lock(slot);
        let elapsed = slot.started_at.map_or(Duration::ZERO, |at| at.elapsed());
        let is_writing = slot.connection.is_some();
        if shared.is_stopping() || !is_writing && elapsed >= base::threads::IDLE_TIMEOUT {
            slot.started_at = None;
            return;
        }
        let (sender, handover) = oneshot::channel();
        if is_writing && elapsed >= MAX_WRITE_TIME && shared.replace_thread(index, handover) {
            // This fails only if the new thread has panicked.
            let _ = sender.send(slot.connection.take().expect("the write has not ended"));
            drop(slot);
            return tracing::debug!(
                index,
                ?elapsed,
                "replaced an event loop's thread, which waits for a write"
            );
        }
    }
}
