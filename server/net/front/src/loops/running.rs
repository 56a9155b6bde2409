//! Starts and ends the loops' threads, and chooses the loop for a new connection.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use text::LogRateLimiter;
use tokio::sync::mpsc::UnboundedReceiver;

use super::worker;
use crate::call::{Counters, EventLoop, Inbox, InboxItem, LoopId, Options, Services};
use crate::listener::{IncomingConnection, Listener};

const RESTART_BACKOFF: Duration = Duration::from_secs(1);

/// What all loops share. They first start in the order of their numbers.
pub(super) struct LoopThreads {
    pub(super) inboxes: Arc<[Arc<Inbox>]>,
    /// `None` if all loops run until the shutdown, as loop 0 always does.
    pub(super) idle_timeout: Option<Duration>,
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
        (0..count).try_for_each(|index| self.start_loop(&mut state, index, listeners.take()))
    }

    fn start_loop(
        self: &Arc<Self>,
        state: &mut State,
        index: usize,
        listeners: Option<UnboundedReceiver<Listener>>,
    ) -> io::Result<()> {
        let thread = worker::start(LoopId(index as u16), self.clone(), listeners)?;
        match state.threads.get_mut(index) {
            // It only frees its memory. It has already reported a panic.
            Some(ended) => _ = std::mem::replace(ended, thread).join(),
            None => state.threads.push(thread),
        }
        self.inboxes[index].parking.set_started();
        Ok(())
    }

    /// Returns whether the loop has a thread now.
    fn ensure_started(self: &Arc<Self>, state: &mut State, index: usize) -> bool {
        if self.inboxes[index].parking.is_deferred()
            && let Err(error) = self.start_loop(state, index, None)
        {
            if !std::mem::replace(&mut state.has_warned, true) {
                tracing::warn!(%error, "cannot start another event loop");
            }
            return false;
        }
        true
    }

    /// Passes a connection to the first loop that has none, and otherwise to each loop in turn.
    pub(super) fn assign(self: &Arc<Self>, incoming: IncomingConnection) {
        let mut state = self.state();
        if state.is_stopping {
            return;
        }
        let unused = self.inboxes.iter().position(|inbox| !inbox.has_connections());
        let chosen = unused.filter(|unused| self.ensure_started(&mut state, *unused)).unwrap_or_else(|| {
            (state.next..self.inboxes.len())
                .find(|index| !self.inboxes[*index].parking.is_deferred())
                .unwrap_or(0)
        });
        state.next = chosen + 1;
        self.inboxes[chosen].connection_assigned();
        self.inboxes[chosen].send(InboxItem::Connection(incoming));
    }

    /// On the thread of an idle loop, which must end if this returns true.
    pub(super) fn try_end(&self, event_loop: &EventLoop) -> bool {
        let state = self.state();
        !state.is_stopping && event_loop.try_end()
    }

    /// Starts an ended loop again when work of its earlier calls arrives, which may hold memory. It runs on loop 0.
    pub(super) async fn restart_on_demand(self: Arc<Self>, index: usize) {
        let restart = || {
            let mut state = self.state();
            state.is_stopping || self.ensure_started(&mut state, index)
        };
        loop {
            self.inboxes[index].parking.needs_restart().await;
            while !restart() {
                tokio::time::sleep(RESTART_BACKOFF).await;
            }
        }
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
