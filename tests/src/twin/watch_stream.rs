//! Watch streams, with control responses separated from events and events grouped by watcher.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use api::etcdserverpb::watch_client::WatchClient;
use api::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
    watch_create_request, watch_request,
};
use api::mvccpb::{Event, event};
use bytes::Bytes;
use harness::test_support::TIMEOUT;
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

pub(super) struct WatchStream {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    /// The created, canceled and progress responses, in order of arrival.
    pub(super) control: VecDeque<WatchResponse>,
    /// Progress requests without a response so far. A server may ignore one, or respond after it was repeated.
    pub(super) pending_progress: usize,
    pub(super) delivered: BTreeMap<i64, Delivered>,
    /// For the log stream: the last revision that was taken from it.
    pub(super) revision_taken: i64,
}

/// The events that one watcher has received since the last check.
#[derive(Default)]
pub(super) struct Delivered {
    pub(super) events: Vec<Event>,
    /// The last revision, and whether more events of it may follow because the response was a fragment.
    last: i64,
    open: bool,
}

impl WatchStream {
    /// Opens a stream with a first watcher, because etcd sends headers only with the first response.
    pub(super) async fn open(
        client: &mut WatchClient<Channel>,
        first: WatchCreateRequest,
    ) -> anyhow::Result<Self> {
        let (requests, outgoing) = mpsc::channel(64);
        let union = watch_request::RequestUnion::CreateRequest(first);
        requests.send(WatchRequest { request_union: Some(union) }).await?;
        let opening = client.watch(ReceiverStream::new(outgoing));
        let responses =
            tokio::time::timeout(TIMEOUT, opening).await.context("a watch stream does not open")??;
        Ok(Self {
            requests,
            responses: responses.into_inner(),
            control: VecDeque::new(),
            pending_progress: 0,
            delivered: BTreeMap::new(),
            revision_taken: 1,
        })
    }

    pub(super) async fn create(&self, request: WatchCreateRequest) -> anyhow::Result<()> {
        self.send(watch_request::RequestUnion::CreateRequest(request)).await
    }

    pub(super) async fn cancel(&self, id: i64) -> anyhow::Result<()> {
        self.send(watch_request::RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id })).await
    }

    pub(super) async fn request_progress(&mut self) -> anyhow::Result<()> {
        self.pending_progress += 1;
        self.send(watch_request::RequestUnion::ProgressRequest(WatchProgressRequest {})).await
    }

    async fn send(&self, union: watch_request::RequestUnion) -> anyhow::Result<()> {
        Ok(self.requests.send(WatchRequest { request_union: Some(union) }).await?)
    }

    /// The next control response. Events that arrive before it are stored.
    pub(super) async fn next_control(&mut self) -> anyhow::Result<WatchResponse> {
        loop {
            if let Some(response) = self.control.pop_front() {
                let is_progress = response.watch_id == -1 && !response.created && !response.canceled;
                if is_progress && self.pending_progress > 0 {
                    self.pending_progress -= 1;
                    continue;
                }
                return Ok(response);
            }
            ensure!(self.receive(TIMEOUT).await?, "no response on the watch stream after {TIMEOUT:?}");
        }
    }

    /// Receives and stores one response. Returns false on a timeout.
    pub(super) async fn receive(&mut self, timeout: Duration) -> anyhow::Result<bool> {
        match tokio::time::timeout(timeout, self.responses.message()).await {
            Err(_) => Ok(false),
            Ok(Err(status)) => bail!("the watch stream ended: {:?} {}", status.code(), status.message()),
            Ok(Ok(None)) => bail!("the watch stream ended without an error"),
            Ok(Ok(Some(response))) => {
                self.store(response)?;
                Ok(true)
            }
        }
    }

    fn store(&mut self, response: WatchResponse) -> anyhow::Result<()> {
        if response.events.is_empty() {
            if response.created && !response.canceled {
                self.delivered.entry(response.watch_id).or_default();
            }
            self.control.push_back(response);
            return Ok(());
        }
        let id = response.watch_id;
        ensure!(!response.created && !response.canceled, "events in a control response: {response:?}");
        let Some(watcher) = self.delivered.get_mut(&id) else {
            bail!("events for watch {id}, which does not exist: {response:?}");
        };
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let continues = watcher.open;
        for (at, event) in response.events.into_iter().enumerate() {
            let modified = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            ensure!(
                modified <= revision,
                "watch {id}: event of revision {modified} under a header of {revision}"
            );
            let torn = at == 0 && !continues && modified == watcher.last;
            ensure!(
                modified >= watcher.last && !torn,
                "watch {id}: an event of revision {modified} in a response after one of revision {}",
                watcher.last
            );
            watcher.last = modified;
            watcher.events.push(event);
        }
        watcher.open = response.fragment;
        Ok(())
    }

    pub(super) fn forget(&mut self, id: i64) {
        self.delivered.remove(&id);
    }
}

/// Determines which events a watcher must receive.
#[derive(Clone, Debug)]
pub(super) struct WatchExpectation {
    pub(super) request: WatchCreateRequest,
    /// The first revision it should see.
    pub(super) from: i64,
    /// The compact revision when it was created. Previous values from before it are unavailable.
    pub(super) compacted: i64,
    /// The number of log events that have been checked.
    pub(super) position: usize,
    /// It started in the past and has not yet proved that it has caught up.
    pub(super) behind: bool,
}

impl WatchExpectation {
    /// A key that this watcher sees, and its filters, if it has yet to prove that it has caught up. Returns them only
    /// once.
    pub(super) fn catch_up(&mut self) -> Option<(Bytes, Vec<i32>)> {
        let key =
            if self.request.key.is_empty() { Bytes::from_static(b"\0") } else { self.request.key.clone() };
        std::mem::take(&mut self.behind).then(|| (key, self.request.filters.clone()))
    }

    /// The events of `log` that this watcher must receive. `log` has every event with its previous value.
    pub(super) fn due<'l>(&self, log: &'l [Event]) -> impl Iterator<Item = Event> + use<'l, '_> {
        log.iter().filter(|event| self.wants(event)).map(|event| {
            let mut event = event.clone();
            let modified = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            if !self.request.prev_kv || modified <= self.compacted {
                event.prev_kv = None;
            }
            event
        })
    }

    fn wants(&self, event: &Event) -> bool {
        let Some(kv) = &event.kv else { return false };
        let dropped = self.request.filters.iter().any(|filter| match event.r#type() {
            event::EventType::Put => *filter == watch_create_request::FilterType::Noput as i32,
            event::EventType::Delete => *filter == watch_create_request::FilterType::Nodelete as i32,
        });
        kv.mod_revision >= self.from && !dropped && self.covers(&kv.key)
    }

    fn covers(&self, key: &Bytes) -> bool {
        let start: &[u8] = if self.request.key.is_empty() { b"\0" } else { &self.request.key };
        match &self.request.range_end[..] {
            b"" => key == start,
            b"\0" => &key[..] >= start,
            end => &key[..] >= start && &key[..] < end,
        }
    }
}
