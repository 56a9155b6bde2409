//! A session is a task that serves all streams of one kind with the same credentials, over one stream to a member.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use base::threads::lock;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::Context;
use crate::proxy::upstream::Credentials;

/// Identifies a client's stream.
pub(super) type ClientId = u64;

/// The channel to each session's task. Each stream limits what it has in the channel.
type Senders<C> = Arc<Mutex<HashMap<Credentials, UnboundedSender<C>>>>;

/// The sessions that take commands of type `C`.
pub(super) struct Sessions<C> {
    senders: Senders<C>,
    next_client: AtomicU64,
}

/// A stream's share of a session. The task's channel closes when the last one is dropped.
pub(super) struct SessionHandle<C> {
    pub(super) client: ClientId,
    credentials: Credentials,
    /// `None` only during the drop.
    sender: Option<UnboundedSender<C>>,
    senders: Senders<C>,
}

impl<C> Sessions<C> {
    pub(super) fn new() -> Sessions<C> {
        Sessions { senders: Arc::default(), next_client: AtomicU64::new(0) }
    }

    /// Joins the session of these credentials. If there is none, `run` becomes its task.
    pub(super) fn join<F: Future<Output = ()> + Send + 'static>(
        &self,
        context: &Arc<Context>,
        credentials: Credentials,
        run: impl FnOnce(Arc<Context>, Credentials, UnboundedReceiver<C>) -> F,
    ) -> SessionHandle<C> {
        let mut senders = lock(&self.senders);
        let sender = senders.entry(credentials.clone()).or_insert_with(|| {
            let (sender, receiver) = unbounded_channel();
            context.runtime.spawn(run(Arc::clone(context), credentials.clone(), receiver));
            sender
        });
        let client = self.next_client.fetch_add(1, Relaxed);
        SessionHandle {
            client,
            credentials,
            sender: Some(sender.clone()),
            senders: Arc::clone(&self.senders),
        }
    }
}

impl<C> SessionHandle<C> {
    pub(super) fn send(&self, command: C) {
        if let Some(sender) = &self.sender {
            // The task runs as long as it has a sender.
            let _ = sender.send(command);
        }
    }
}

impl<C> Drop for SessionHandle<C> {
    fn drop(&mut self) {
        // Under the lock, so that the count of senders does not change meanwhile.
        let mut senders = lock(&self.senders);
        self.sender = None;
        if senders.get(&self.credentials).is_some_and(|sender| sender.strong_count() == 1) {
            senders.remove(&self.credentials);
        }
    }
}
