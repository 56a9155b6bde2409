//! Starts and ends the loops' threads, and chooses the loop for a new connection.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use text::LogRateLimiter;
use threads::lock;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::balancer::Command;
use super::{Policy, worker};
use crate::call::{Counters, EventLoop, InboxItem, Inboxes, LoopId, Options, Services};
use crate::listener::{IncomingConnection, Listener};

/// What all loops share.
pub(super) struct LoopThreads {
    pub(super) inboxes: Arc<Inboxes>,
    pub(super) policy: Policy,
    pub(super) options: Arc<Options>,
    pub(super) services: Arc<dyn Services>,
    pub(super) counters: Arc<Counters>,
    /// For the log line about a connection above the limit.
    pub(super) rejections: LogRateLimiter,
    pub(super) state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    /// The latest thread of each loop. It may have ended.
    threads: BTreeMap<usize, JoinHandle<()>>,
    commands: BTreeMap<usize, UnboundedSender<Command>>,
    /// The loop after the one that got the last connection.
    next: usize,
    has_warned: bool,
    is_stopping: bool,
}

impl LoopThreads {
    /// Starts the first `count` loops. Loop 0 accepts.
    pub(super) fn start(
        self: &Arc<Self>,
        count: usize,
        listeners: UnboundedReceiver<Listener>,
    ) -> io::Result<()> {
        // Loop 0 comes last, because it assigns connections to the others at once.
        (1..count).try_for_each(|index| self.start_loop(index, None))?;
        self.start_loop(0, Some(listeners))
    }

    fn start_loop(
        self: &Arc<Self>,
        index: usize,
        listeners: Option<UnboundedReceiver<Listener>>,
    ) -> io::Result<()> {
        let (commands, receiver) = unbounded_channel();
        lock(&self.state).commands.insert(index, commands);
        let thread = worker::start(LoopId(index as u16), self.clone(), listeners, receiver)?;
        let ended = lock(&self.state).threads.insert(index, thread);
        // It only frees its memory. It has already reported a panic.
        ended.into_iter().for_each(|ended| _ = ended.join());
        Ok(())
    }

    /// On loop 0. Assigns a connection to the loop, unless that has no thread and cannot get one.
    pub(super) fn start_and_assign(self: &Arc<Self>, index: usize) -> bool {
        let inbox = &self.inboxes[index];
        if inbox.try_assign().is_some() {
            return true;
        }
        if lock(&self.state).is_stopping {
            return false;
        }
        let is_first = !lock(&self.state).commands.contains_key(&index);
        if is_first {
            tokio::task::spawn_local(self.clone().deliver_late_items(index));
        }
        inbox.connection_assigned();
        let Err(error) = self.start_loop(index, None) else { return true };
        inbox.connection_ended();
        if !std::mem::replace(&mut lock(&self.state).has_warned, true) {
            tracing::warn!(%error, "cannot start another event loop");
        }
        false
    }

    /// On loop 0. Passes a connection to the first loop in use that has none, and otherwise to each in turn.
    pub(super) fn assign(self: &Arc<Self>, incoming: IncomingConnection) {
        let inboxes = &self.inboxes[..self.inboxes.in_use()];
        let unused = inboxes.iter().position(|inbox| !inbox.has_connections());
        let unused = unused.filter(|unused| self.start_and_assign(*unused));
        let mut state = lock(&self.state);
        let mut in_turn = (state.next..inboxes.len()).chain([0]);
        let Some(chosen) = unused.or_else(|| in_turn.find(|index| inboxes[*index].try_assign().is_some()))
        else {
            return;
        };
        state.next = chosen + 1;
        if state.is_stopping {
            inboxes[chosen].connection_ended();
        } else {
            inboxes[chosen].send(InboxItem::Connection(incoming));
        }
    }

    /// Drops the command if the loop has no thread.
    pub(super) fn send(&self, index: usize, command: Command) {
        if let Some(commands) = lock(&self.state).commands.get(&index) {
            let _ = commands.send(command);
        }
    }

    pub(super) fn event_loop(&self, id: LoopId) -> Rc<EventLoop> {
        let LoopThreads { inboxes, services, options, counters, .. } = self;
        let mut event_loop =
            EventLoop::new(id, inboxes.clone(), services.clone(), options.clone(), counters.clone());
        event_loop.turns_between_moves = self.policy.turns_between_moves;
        Rc::new(event_loop)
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

    /// Loop 0 is the first, because it may just be starting another.
    pub(super) fn next_to_join(&self) -> Option<JoinHandle<()>> {
        Some(lock(&self.state).threads.pop_first()?.1)
    }
}
