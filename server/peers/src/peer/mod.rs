//! One remote member: its URLs, its activity, and the streams and pipeline to it.

pub(crate) mod log;
mod pipeline_queue;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use net::front::LogRateLimiter;
use prometheus::IntCounter;
use replication::{Message, MessageKind};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tracing::{info, warn};

use self::log::StreamEnd;
use self::pipeline_queue::PipelineQueue;
pub(crate) use self::pipeline_queue::Post;
use crate::codec::StreamKind;
use crate::dial::Url;
use crate::error::Error;
use crate::headers::hex;
use crate::lock;
use crate::metrics::Metrics;
use crate::stream_writer::StreamWriter;
use crate::timeouts::{AdaptiveTimeout, MAX_SILENT_TIMEOUTS, Transfer};

/// The metric label for non-members. IDs invented by callers must not create series.
pub(crate) const UNKNOWN_LABEL: &str = "0";

/// The streams with queued messages for which no flush has begun.
pub(crate) type UnflushedStreams = Mutex<VecDeque<Arc<StreamWriter>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerKind {
    Member,
    /// Claims to be a member, which this member may be too far behind to know. It gets responses but no streams.
    Unknown,
}

pub(crate) struct Peer {
    pub(crate) id: u64,
    pub(crate) kind: PeerKind,
    pub(crate) label: String,
    pub(crate) local_label: String,
    metrics: Metrics,
    pub(crate) sent_bytes: IntCounter,
    pub(crate) sent_failures: IntCounter,
    pub(crate) received_bytes: IntCounter,
    /// Notified when the peer requests a stream, so that it can be dialed at once.
    pub(crate) stream_requested: Notify,
    /// The limits of log lines about streams that open and end, and about dropped messages.
    pub(crate) stream_lines: LogRateLimiter,
    pub(crate) drop_lines: LogRateLimiter,
    pub(crate) pipeline: Mutex<PipelineQueue>,
    /// Notified when `pipeline` gets a message.
    pub(crate) pipeline_filled: Notify,
    /// The index in its last acknowledgment, and whether the current stream to it has had entries.
    acknowledged: AtomicU64,
    has_streamed_entries: AtomicBool,
    supports_witness: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    urls: Vec<Url>,
    /// Counts failures: a URL is used until it fails, then the next.
    url_index: usize,
    writers: [Option<Arc<StreamWriter>>; 2],
    append_timeout: AdaptiveTimeout,
    /// The process that writes each open stream from the peer, if it has identified itself.
    processes: [Option<String>; 2],
    active_since: Option<Instant>,
    /// The streams from the peer that are open, when one last ended, and the dials that were refused since.
    open_readers: usize,
    reader_ended: Option<Instant>,
    refused_dials: usize,
    /// As declared with its last stream or posted message. Reset when another program may have replaced the peer.
    accepts_stored_form: bool,
    tasks: Vec<AbortHandle>,
    stopped: bool,
}

impl Peer {
    pub(crate) fn new(
        id: u64,
        urls: Vec<Url>,
        kind: PeerKind,
        local_label: &str,
        metrics: &Metrics,
    ) -> Arc<Peer> {
        let label = if kind == PeerKind::Member { hex(id) } else { UNKNOWN_LABEL.to_owned() };
        Arc::new(Peer {
            id,
            kind,
            sent_bytes: metrics.sent_bytes.with_label_values(&[&label]),
            sent_failures: metrics.sent_failures.with_label_values(&[&label]),
            received_bytes: metrics.received_bytes.with_label_values(&[&label]),
            label,
            local_label: local_label.to_owned(),
            metrics: metrics.clone(),
            stream_requested: Notify::new(),
            stream_lines: LogRateLimiter::default(),
            drop_lines: LogRateLimiter::default(),
            pipeline: Mutex::default(),
            pipeline_filled: Notify::new(),
            acknowledged: AtomicU64::new(0),
            has_streamed_entries: AtomicBool::new(false),
            supports_witness: AtomicBool::new(false),
            state: Mutex::new(State { urls, ..State::default() }),
        })
    }

    pub(crate) fn set_tasks(&self, tasks: Vec<AbortHandle>) {
        lock(&self.state).tasks = tasks;
    }

    pub(crate) fn stop(&self) {
        let state = std::mem::replace(&mut *lock(&self.state), State { stopped: true, ..State::default() });
        state.tasks.iter().for_each(AbortHandle::abort);
        state.writers.iter().flatten().for_each(|writer| writer.close());
        if self.kind == PeerKind::Member {
            // A zero would mean that the peer is down. A peer that was never active has no series.
            let _ = self.metrics.active.remove_label_values(&[&self.local_label, &self.label]);
            log::peer_stopped(self);
        }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        lock(&self.state).stopped
    }

    /// Takes this peer's messages out of `messages`. Queues them for a stream if one is open, else for the pipeline.
    /// Returns false if any was dropped.
    pub(crate) fn queue(&self, messages: &mut Vec<Message>, unflushed: &UnflushedStreams) -> bool {
        let writers = lock(&self.state).writers.clone();
        let [for_appends, for_others] = writers.map(|writer| writer.filter(|writer| writer.is_open()));
        let mut dropped = 0;
        if let Some(writer) = for_appends {
            let is_append =
                |message: &mut Message| message.to == self.id && message.kind == MessageKind::Append;
            let appends = messages.extract_if(.., is_append).inspect(|append| {
                if !append.entries.is_empty() {
                    self.has_streamed_entries.store(true, Ordering::Relaxed);
                }
            });
            dropped += queue_for_stream(writer, appends, unflushed);
        }
        let others = messages.extract_if(.., |message| message.to == self.id);
        dropped += match for_others {
            Some(writer) => queue_for_stream(writer, others, unflushed),
            None => {
                others.map(|message| self.queue_for_pipeline(message)).filter(|is_queued| !is_queued).count()
            }
        };
        self.sent_failures.inc_by(dropped as u64);
        if dropped > 0 {
            log::messages_dropped(self, dropped);
        }
        dropped == 0
    }

    /// Returns false if the pipeline's queue has no place for the message.
    fn queue_for_pipeline(&self, message: Message) -> bool {
        let is_queued = lock(&self.pipeline).push(message);
        self.pipeline_filled.notify_one();
        is_queued
    }

    pub(crate) fn set_acknowledged(&self, index: u64) {
        self.acknowledged.store(index, Ordering::Relaxed);
        if let Some(writer) = &lock(&self.state).writers[StreamKind::Appends as usize] {
            writer.on_acknowledged(index);
        }
    }

    /// Proposals that are forwarded to this peer are compressed only while it compresses its appends.
    pub(crate) fn set_skips_compression(&self, skips: bool) {
        if let Some(writer) = &lock(&self.state).writers[StreamKind::Messages as usize] {
            writer.set_peer_skipping(skips);
        }
    }

    /// Longer than `configured` if the peer has acknowledged none of the entries of the previous streams.
    pub(crate) fn write_timeout_of_new_stream(&self, kind: StreamKind, configured: Duration) -> Duration {
        if kind == StreamKind::Messages {
            return configured;
        }
        let had_entries = self.has_streamed_entries.swap(false, Ordering::Relaxed);
        let transfer = if had_entries { Transfer::Interrupted } else { Transfer::Idle };
        let timeout = &mut lock(&self.state).append_timeout;
        timeout.on_stream_ended(self.acknowledged.load(Ordering::Relaxed), transfer);
        timeout.get(configured)
    }

    /// Sends over this stream until it ends or is replaced.
    pub(crate) async fn serve(&self, kind: StreamKind, writer: StreamWriter, write_timeout: Duration) {
        let writer = Arc::new(writer);
        if let Some(previous) = lock(&self.state).writers[kind as usize].replace(Arc::clone(&writer)) {
            previous.close();
        }
        if self.is_stopped() {
            writer.close();
        }
        self.stream_requested.notify_waiters();
        log::stream_established(self, StreamEnd::Writer(kind));
        // The buffers of sockets and proxies hide that a slow peer is still reading entries.
        let max_wait = || match kind == StreamKind::Appends && self.active_since().is_some() {
            true => write_timeout.saturating_mul(MAX_SILENT_TIMEOUTS),
            false => write_timeout,
        };
        let error = writer.run(max_wait).await;
        writer.close();
        lock(&self.state).writers[kind as usize].take_if(|current| Arc::ptr_eq(current, &writer));
        log::stream_ended(self, StreamEnd::Writer(kind), &error);
        self.sent_failures.inc();
    }

    pub(crate) fn writer(&self) -> Option<Arc<StreamWriter>> {
        lock(&self.state).writers.iter().flatten().next().cloned()
    }

    pub(crate) fn accepts_stored_form(&self) -> bool {
        lock(&self.state).accepts_stored_form
    }

    pub(crate) fn set_accepts_stored_form(&self, accepts: bool) {
        lock(&self.state).accepts_stored_form = accepts;
    }

    #[cfg(test)]
    pub(crate) fn has_both_writers(&self) -> bool {
        lock(&self.state).writers.iter().all(Option::is_some)
    }

    pub(crate) fn urls(&self) -> Vec<Url> {
        lock(&self.state).urls.clone()
    }

    pub(crate) fn set_urls(&self, urls: Vec<Url>) {
        lock(&self.state).urls = urls;
    }

    /// Runs `attempt` on the URL that last worked.
    pub(crate) async fn at_url<T, F>(&self, attempt: impl FnOnce(Url) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (url_index, url) = {
            let state = lock(&self.state);
            (state.url_index, state.url_index.checked_rem(state.urls.len()).map(|at| state.urls[at].clone()))
        };
        let url = url.ok_or_else(|| Error::Invalid("the member has no usable peer URL".to_owned()))?;
        attempt(url).await.inspect_err(|_| {
            let mut state = lock(&self.state);
            state.url_index = state.url_index.max(url_index + 1);
        })
    }

    pub(crate) fn active_since(&self) -> Option<Instant> {
        lock(&self.state).active_since
    }

    pub(crate) fn reader_opened(&self) {
        lock(&self.state).open_readers += 1;
    }

    pub(crate) fn reader_ended(&self) {
        let mut state = lock(&self.state);
        state.open_readers = state.open_readers.saturating_sub(1);
        state.accepts_stored_form = false;
        (state.reader_ended, state.refused_dials) = (Some(Instant::now()), 0);
    }

    /// Records a refused dial. Returns since when the peer's streams have been closed, if no stream is open in either
    /// direction and there was a refusal for each URL.
    pub(crate) fn dial_refused(&self) -> Option<Instant> {
        let mut state = lock(&self.state);
        state.refused_dials += 1;
        state.accepts_stored_form = false;
        let is_closed = state.open_readers == 0 && state.writers.iter().all(Option::is_none);
        state.reader_ended.filter(|_| is_closed && state.refused_dials >= state.urls.len())
    }

    pub(crate) fn supports_witness(&self) -> bool {
        self.supports_witness.load(Ordering::Relaxed)
    }

    pub(crate) fn set_supports_witness(&self, supports: bool) {
        self.supports_witness.store(supports, Ordering::Relaxed);
    }

    pub(crate) fn set_process(&self, stream: StreamKind, process: Option<&str>) {
        lock(&self.state).processes[stream as usize] = process.map(str::to_owned);
    }

    /// Whether the open streams from the peer's URL come from other processes than this one.
    pub(crate) fn is_duplicate(&self, process: &str) -> bool {
        let state = lock(&self.state);
        let mut known = state.processes.iter().flatten().peekable();
        known.peek().is_some() && known.all(|known| known != process)
    }

    pub(crate) fn activate(&self) {
        self.set_active_since(Some(Instant::now()));
        info!(peer_id = self.label, "peer became active");
    }

    pub(crate) fn deactivate(&self, error: &Error) {
        self.set_active_since(None);
        warn!(
            name: "starting",
            peer_id = self.label,
            %error,
            "peer became inactive (message send to peer failed)"
        );
    }

    /// Leaves the metrics of a stopped peer alone: its reader may still run for a moment.
    fn set_active_since(&self, since: Option<Instant>) {
        let (mut state, labels) = (lock(&self.state), [&self.local_label, &self.label]);
        if !state.stopped {
            state.active_since = since;
            self.metrics.active.with_label_values(&labels).set(since.is_some().into());
            self.metrics.disconnected.with_label_values(&labels).inc_by(since.is_none().into());
        }
    }
}

/// Returns the number of messages that were dropped.
fn queue_for_stream(
    writer: Arc<StreamWriter>,
    messages: impl Iterator<Item = Message>,
    unflushed: &UnflushedStreams,
) -> usize {
    let mut messages = messages.peekable();
    if messages.peek().is_some() && writer.queue(&mut messages) {
        lock(unflushed).push_back(writer);
    }
    messages.count()
}
