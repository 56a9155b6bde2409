//! One other member: where it is, whether it is there, and the ways to it.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use prometheus::IntCounter;
use replication::{Message, MessageKind};
use tokio::sync::{Notify, mpsc};
use tokio::task::AbortHandle;
use tracing::{info, warn};

use crate::codec::StreamKind;
use crate::headers::hex;
use crate::outlet::Outlet;
use crate::transport::Shared;
use crate::url::Url;
use crate::{Error, lock, pipeline, probe, reader};

/// The label of whoever is no member: ids that callers make up must not become series.
pub(crate) const NOBODY: &str = "0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Member,
    /// Says that it is one, which this member may be too far behind to know. It is answered, and gets no streams.
    Stranger,
}

pub(crate) struct Peer {
    pub(crate) id: u64,
    pub(crate) standing: Standing,
    pub(crate) label: String,
    pub(crate) sent_bytes: IntCounter,
    pub(crate) sent_failures: IntCounter,
    pub(crate) received_bytes: IntCounter,
    /// It has asked for a stream, so it is worth dialing at once.
    pub(crate) appeared: Notify,
    pipeline: mpsc::Sender<Message>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    urls: Vec<Url>,
    /// Counts the failures: one URL is used until it fails, then the next.
    picked: usize,
    outlets: [Option<Arc<Outlet>>; 2],
    active_since: Option<Instant>,
    version: Option<String>,
    tasks: Vec<AbortHandle>,
    stopped: bool,
}

impl Peer {
    pub(crate) fn start(shared: &Arc<Shared>, id: u64, urls: Vec<Url>, standing: Standing) -> Arc<Peer> {
        let label = if standing == Standing::Member { hex(id) } else { NOBODY.to_owned() };
        let (pipeline, queued) = mpsc::channel(pipeline::MESSAGES_MAX);
        let peer = Arc::new(Peer {
            id,
            standing,
            sent_bytes: shared.meters.sent_bytes.with_label_values(&[&label]),
            sent_failures: shared.meters.sent_failures.with_label_values(&[&label]),
            received_bytes: shared.meters.received_bytes.with_label_values(&[&label]),
            label,
            appeared: Notify::new(),
            pipeline,
            state: Mutex::new(State { urls, ..State::default() }),
        });
        let mut tasks = vec![shared.spawn(pipeline::run(shared.clone(), peer.clone(), queued))];
        if standing == Standing::Member {
            tasks.push(shared.spawn(probe::run(shared.clone(), peer.clone())));
            tasks.extend(
                StreamKind::ALL.map(|kind| shared.spawn(reader::run(shared.clone(), peer.clone(), kind))),
            );
        }
        lock(&peer.state).tasks = tasks.into_iter().flatten().collect();
        peer
    }

    pub(crate) fn stop(&self, shared: &Shared) {
        let state = std::mem::replace(&mut *lock(&self.state), State { stopped: true, ..State::default() });
        state.tasks.iter().for_each(AbortHandle::abort);
        state.outlets.iter().flatten().for_each(|outlet| outlet.close());
        shared.meters.active.with_label_values(&[&shared.label, &self.label]).set(0);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        lock(&self.state).stopped
    }

    /// By the best way there is. False if some were dropped.
    pub(crate) fn send(&self, mut messages: Vec<Message>) -> bool {
        let [for_appends, for_others] = lock(&self.state).outlets.clone();
        let mut dropped = 0;
        if let Some(outlet) = for_appends {
            let appends: Vec<_> =
                messages.extract_if(.., |message| message.kind == MessageKind::Append).collect();
            dropped += self.stream(&outlet, &appends);
        }
        dropped += match for_others {
            Some(outlet) => self.stream(&outlet, &messages),
            None => messages.into_iter().filter_map(|message| self.pipeline.try_send(message).err()).count(),
        };
        self.sent_failures.inc_by(dropped as u64);
        dropped == 0
    }

    fn stream(&self, outlet: &Outlet, messages: &[Message]) -> usize {
        if messages.is_empty() {
            return 0;
        }
        let (bytes, dropped) = outlet.send(messages);
        self.sent_bytes.inc_by(bytes as u64);
        dropped
    }

    /// Sends through this stream from now on, until it ends or another takes its place.
    pub(crate) async fn serve(&self, shared: &Shared, kind: StreamKind, outlet: Outlet) {
        let outlet = Arc::new(outlet);
        if let Some(former) = lock(&self.state).outlets[kind as usize].replace(Arc::clone(&outlet)) {
            former.close();
        }
        if self.is_stopped() {
            outlet.close();
        }
        self.appeared.notify_waiters();
        let error = outlet.run(shared.options.write_timeout).await;
        lock(&self.state).outlets[kind as usize].take_if(|current| Arc::ptr_eq(current, &outlet));
        tracing::debug!(remote_peer_id = self.label, stream = kind.name(), %error, "stream to remote peer ended");
        self.sent_failures.inc();
        shared.unreachable(self.id);
    }

    pub(crate) fn outlet(&self) -> Option<Arc<Outlet>> {
        lock(&self.state).outlets.iter().flatten().next().cloned()
    }

    pub(crate) fn urls(&self) -> Vec<Url> {
        lock(&self.state).urls.clone()
    }

    pub(crate) fn set_urls(&self, urls: Vec<Url>) {
        lock(&self.state).urls = urls;
    }

    /// Tries something at the URL that worked last.
    pub(crate) async fn at_url<T, F>(&self, attempt: impl FnOnce(Url) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (picked, url) = {
            let state = lock(&self.state);
            (state.picked, state.picked.checked_rem(state.urls.len()).map(|at| state.urls[at].clone()))
        };
        let url = url.ok_or_else(|| Error::Invalid("the member has no usable peer URL".to_owned()))?;
        attempt(url).await.inspect_err(|_| {
            let mut state = lock(&self.state);
            state.picked = state.picked.max(picked + 1);
        })
    }

    pub(crate) fn active_since(&self) -> Option<Instant> {
        lock(&self.state).active_since
    }

    pub(crate) fn version(&self) -> Option<String> {
        lock(&self.state).version.clone()
    }

    pub(crate) fn set_version(&self, version: Option<&str>) {
        lock(&self.state).version = version.map(str::to_owned);
    }

    pub(crate) fn activate(&self, shared: &Shared) {
        shared.meters.active.with_label_values(&[&shared.label, &self.label]).set(1);
        lock(&self.state).active_since = Some(Instant::now());
        info!(peer_id = self.label, "peer became active");
    }

    pub(crate) fn deactivate(&self, shared: &Shared, error: &Error) {
        shared.meters.active.with_label_values(&[&shared.label, &self.label]).set(0);
        shared.meters.disconnected.with_label_values(&[&shared.label, &self.label]).inc();
        lock(&self.state).active_since = None;
        warn!(peer_id = self.label, %error, "peer became inactive (message send to peer failed)");
    }
}
