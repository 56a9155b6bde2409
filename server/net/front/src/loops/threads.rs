//! Starts the loops' threads, and chooses the loop for a new connection.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use tokio::sync::mpsc::UnboundedReceiver;

use super::worker;
use crate::call::{Counters, Inbox, InboxItem, LoopId, Options, Services};
use crate::listener::{IncomingConnection, Listener};

/// What all loops share. They start in the order of their numbers, and run until the shutdown.
pub(super) struct LoopThreads {
    pub(super) inboxes: Arc<[Arc<Inbox>]>,
    pub(super) options: Arc<Options>,
    pub(super) services: Arc<dyn Services>,
    pub(super) counters: Arc<Counters>,
    pub(super) state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    threads: Vec<JoinHandle<()>>,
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
        let (mut state, mut listeners) = (self.state(), Some(listeners));
        (0..count).try_for_each(|_| self.start_next(&mut state, listeners.take()))
    }

    fn start_next(
        self: &Arc<Self>,
        state: &mut State,
        listeners: Option<UnboundedReceiver<Listener>>,
    ) -> io::Result<()> {
        let index = state.threads.len();
        state.threads.push(worker::start(LoopId(index as u16), self.clone(), listeners)?);
        self.inboxes[index].set_started();
        Ok(())
    }

    /// Passes a connection to the first loop that has none, and otherwise to each loop in turn.
    pub(super) fn assign(self: &Arc<Self>, incoming: IncomingConnection) {
        let mut state = self.state();
        if state.is_stopping {
            return;
        }
        let unused = self.inboxes.iter().position(|inbox| !inbox.has_connections());
        if unused == Some(state.threads.len())
            && let Err(error) = self.start_next(&mut state, None)
            && !std::mem::replace(&mut state.has_warned, true)
        {
            tracing::warn!(%error, "cannot start another event loop");
        }
        let running = state.threads.len();
        let chosen = unused.filter(|unused| *unused < running).unwrap_or(state.next % running);
        state.next = chosen + 1;
        self.inboxes[chosen].connection_assigned();
        self.inboxes[chosen].send(InboxItem::Connection(incoming));
    }

    /// Returns the threads to join. No further one starts.
    pub(super) fn close(&self) -> Vec<JoinHandle<()>> {
        let mut state = self.state();
        state.is_stopping = true;
        std::mem::take(&mut state.threads)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
