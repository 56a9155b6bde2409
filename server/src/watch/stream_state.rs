//! The part of a stream that its loop's posts change: its watchers, and the events that are queued for them.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use api::etcdserverpb::watch_create_request::FilterType;
use api::etcdserverpb::{WatchCreateRequest, WatchResponse};
use base::mutants::fault;
use engine::{ChangeKind, KeyRange, View};
use net::front::LogRateLimiter;
use net::front::grpc::{Claim, Frame, Status, StreamOut, StreamWaker};
use net::front::loops::LoopId;
use net::spans::Span;
use state::watch_index::{FoldedMultiply, Registration};

use super::catch_up::HistoryFetch;
use super::changed_keys::ChangedKeys;
use super::compaction::Compaction;
use super::events::LoopBatch;
use super::large_revision::LargeRevision;

pub(super) struct StreamState {
    pub(super) loop_id: LoopId,
    pub(super) waker: StreamWaker,
    pub(super) client: WatchClient,
    pub(super) watchers: HashMap<i64, Watcher, FoldedMultiply>,
    /// The ids of the watchers that are not `synced`. With this and `starts`, a request visits no synced watcher.
    pub(super) unsynced: BTreeSet<i64>,
    /// The start revision and id of each watcher that has one.
    starts: BTreeSet<(i64, i64)>,
    /// The ids of watchers canceled by a compaction. As in etcd, an id stays in use until the client cancels it too,
    /// and until then the stream ignores progress requests.
    pub(super) compacted: BTreeSet<i64>,
    pub(super) deliveries: Vec<Delivery>,
    /// The batches of `deliveries`. They are cleared together.
    pub(super) batches: Vec<Arc<LoopBatch>>,
    pub(super) is_affected: bool,
    /// The highest revision in any response of this stream.
    pub(super) sent_revision: i64,
    /// The store's revision at the pending progress request.
    pub(super) progress_requested_at: Option<i64>,
    /// The stream's place in the queue for memory and the size of its next slice of history, while that waits.
    pub(super) claim: Option<(Claim, usize)>,
    /// The last load of history from the device.
    pub(super) fetch: Option<HistoryFetch>,
    /// While this is set, it takes the place of the slices of history.
    pub(super) large_revision: Option<Box<LargeRevision>>,
    /// The responses to requests that arrived between two parts of a large revision.
    pub(super) held_replies: Vec<WatchResponse>,
    /// The member has made watchers fall behind, or has filled the stream with one revision. See `compaction`.
    pub(super) is_delayed: bool,
    /// The compact revision at the last post of one, or at the creation of the first watcher.
    pub(super) known_compaction: i64,
    /// The compactions during the delay, oldest first.
    pub(super) compactions: Vec<Arc<Compaction>>,
}

/// The events of one revision for one watcher, queued until its stream runs.
pub(super) struct Delivery {
    pub(super) watch_id: i64,
    pub(super) revision: i64,
    /// A position in the stream's `batches`.
    pub(super) batch: usize,
    first: u32,
    more: Vec<u32>,
}

impl Delivery {
    /// The position of the event in the batch, unless there are several.
    pub(super) fn only_event(&self) -> Option<u32> {
        self.more.is_empty().then_some(self.first)
    }

    pub(super) fn event_count(&self) -> usize {
        1 + self.more.len()
    }

    /// The positions of the events in the batch.
    pub(super) fn events(&self) -> impl Iterator<Item = u32> {
        std::iter::once(self.first).chain(self.more.iter().copied())
    }
}

impl StreamState {
    pub(super) fn new(loop_id: LoopId, waker: StreamWaker) -> StreamState {
        StreamState {
            loop_id,
            waker,
            client: WatchClient::default(),
            watchers: HashMap::default(),
            unsynced: BTreeSet::new(),
            starts: BTreeSet::new(),
            compacted: BTreeSet::new(),
            deliveries: Vec::new(),
            batches: Vec::new(),
            is_affected: false,
            sent_revision: 0,
            progress_requested_at: None,
            claim: None,
            fetch: None,
            large_revision: None,
            held_replies: Vec::new(),
            is_delayed: false,
            known_compaction: 0,
            compactions: Vec::new(),
        }
    }

    /// Handles the post of a compaction. A queued delivery may yet delay the stream.
    pub(super) fn compacted(&mut self, compaction: &Arc<Compaction>) {
        self.known_compaction = self.known_compaction.max(compaction.revision);
        if self.is_delayed || !self.deliveries.is_empty() {
            self.compactions.push(Arc::clone(compaction));
            self.waker.wake();
        }
    }

    /// Whether the stream must not read history yet, because the post of a compaction in `newest` is still to come.
    pub(super) fn awaits_compaction(&self, newest: &View) -> bool {
        self.is_delayed && newest.contents().compact_revision() > self.known_compaction
    }

    /// A view from before the compaction of `revision`, if the stream holds one.
    pub(super) fn held_view(&self, revision: i64) -> Option<View> {
        self.compactions.iter().find_map(|compaction| compaction.view_with(revision))
    }

    /// The view from which to read `revision`. `None` if that is compacted.
    pub(super) fn view_with(&self, revision: i64, newest: &View) -> Option<View> {
        self.held_view(revision)
            .or_else(|| (revision >= newest.contents().oldest_change()).then(|| newest.clone()))
    }

    /// Ends the delay once the client has caught up, and drops the compactions that no watcher needs any more.
    #[inline]
    pub(super) fn update_delay(&mut self, out: &mut StreamOut<'_>) {
        if self.is_delayed && self.unsynced.is_empty() && out.ready() {
            self.is_delayed = false;
        }
        if !self.compactions.is_empty() {
            let next = self.unsynced_watchers().map(|(_, watcher)| watcher.next).min();
            let next = next.filter(|_| self.is_delayed).unwrap_or(i64::MAX);
            self.compactions.retain(|compaction| compaction.revision >= next);
        }
    }

    pub(super) fn is_fetching(&self) -> bool {
        self.fetch.as_ref().is_some_and(|fetch| fetch.until().is_none())
    }

    /// While this is true, the stream must send nothing but the next fragment or piece.
    #[inline]
    pub(super) fn is_between_parts(&self) -> bool {
        self.large_revision.as_ref().is_some_and(|large| large.is_between_parts())
    }

    /// Does nothing between two parts.
    pub(super) fn send_held_replies(&mut self, out: &mut StreamOut<'_>) {
        if self.is_between_parts() {
            return;
        }
        for reply in std::mem::take(&mut self.held_replies) {
            let frame = Frame::encode(&reply, out.buffer());
            out.send(frame);
        }
    }

    pub(super) fn insert(&mut self, watch_id: i64, watcher: Watcher) {
        if !watcher.synced {
            self.unsynced.insert(watch_id);
        }
        if watcher.start != 0 {
            self.starts.insert((watcher.start, watch_id));
        }
        self.watchers.insert(watch_id, watcher);
    }

    pub(super) fn remove(&mut self, watch_id: i64) -> Option<Watcher> {
        let watcher = self.watchers.remove(&watch_id)?;
        if self.watchers.len() < self.watchers.capacity() / 4 {
            self.watchers.shrink_to(2 * self.watchers.len());
        }
        self.unsynced.remove(&watch_id);
        self.large_revision = self.large_revision.take().and_then(|large| large.without(watch_id));
        self.starts.remove(&(watcher.start, watch_id));
        Some(watcher)
    }

    pub(super) fn unsynced_watchers(&self) -> impl Iterator<Item = (i64, &Watcher)> {
        self.unsynced.iter().map(|watch_id| (*watch_id, &self.watchers[watch_id]))
    }

    pub(super) fn knows(&self, watch_id: i64) -> bool {
        self.watchers.contains_key(&watch_id) || self.compacted.contains(&watch_id)
    }

    /// Whether every watcher is synced at `current`, so that a progress request can be served.
    pub(super) fn is_synced_at(&self, current: i64) -> bool {
        let have_started = self.starts.last().is_none_or(|(start, _)| *start <= current);
        self.compacted.is_empty() && !self.watchers.is_empty() && self.unsynced.is_empty() && have_started
    }

    /// Marks synced watchers as unsynced if they may miss events between `seen` and `current`, and returns their count.
    /// Queued deliveries are dropped and read again from history.
    pub(super) fn fall_behind(&mut self, seen: i64, current: i64, keys: &ChangedKeys) -> i64 {
        let StreamState { watchers, unsynced, deliveries, batches, .. } = self;
        batches.clear();
        let mut lagging = 0;
        let mut lag_from = |watch_id: i64, watcher: &mut Watcher, next: i64| {
            watcher.synced = false;
            watcher.next = next;
            unsynced.insert(watch_id);
            lagging += 1;
        };
        // A watcher's first delivery is its oldest. After that it is unsynced.
        for Delivery { watch_id, revision, .. } in deliveries.drain(..) {
            let watcher = watchers.get_mut(&watch_id);
            if let Some(watcher) = watcher.filter(|watcher| watcher.synced && revision >= watcher.next) {
                lag_from(watch_id, watcher, revision);
            }
        }
        for (watch_id, watcher) in watchers.iter_mut().filter(|(_, watcher)| watcher.synced) {
            let next = watcher.next.max(seen + 1);
            fault!(Mutant::HistoryRepeated, let next = watcher.start);
            if next <= current && keys.may_overlap(&watcher.range) {
                lag_from(*watch_id, watcher, next);
            }
        }
        lagging
    }

    /// Queues an event for a watcher. Returns whether the watcher accepts it.
    pub(super) fn note(&mut self, watch_id: i64, batch: &Arc<LoopBatch>, at: u32) -> bool {
        let Some(watcher) = self.watchers.get_mut(&watch_id) else { return false };
        let change = &batch.changes()[at as usize];
        let revision = change.revision.main;
        if !watcher.synced || !watcher.accepts(revision, change.kind == ChangeKind::Delete) {
            return false;
        }
        let known =
            watcher.open.filter(|(of, _)| *of == revision).and_then(|(_, at)| self.deliveries.get_mut(at));
        if let Some(delivery) = known.filter(|d| d.watch_id == watch_id && d.revision == revision) {
            delivery.more.push(at);
            fault!(Mutant::EventsDoubled, delivery.more.push(at));
            return true;
        }
        watcher.open = Some((revision, self.deliveries.len()));
        if !self.batches.last().is_some_and(|last| Arc::ptr_eq(last, batch)) {
            self.batches.push(Arc::clone(batch));
        }
        let batch = self.batches.len() - 1;
        self.deliveries.push(Delivery { watch_id, revision, batch, first: at, more: Vec::new() });
        true
    }
}

/// The client of a watch stream, as the log names it.
#[derive(Default)]
pub(super) struct WatchClient {
    /// `None` on a Unix socket.
    pub(super) address: Option<IpAddr>,
    /// Empty without authentication.
    pub(super) user: String,
}

impl WatchClient {
    /// etcd's Go client reports such a cancellation as a compaction, and etcd's proxy drops its reason.
    /// `next_revision` is the first one that the watcher has not received.
    pub(super) fn log_canceled_for_memory(&self, next_revision: i64, error: &Status, now: Instant) {
        static LIMIT: LazyLock<LogRateLimiter> = LazyLock::new(LogRateLimiter::default);
        let Some(suppressed) = LIMIT.allow_line(now) else { return };
        tracing::warn!(
            user = self.user,
            remote_addr = self.address.map(|address| address.to_string()).unwrap_or_default(),
            next_revision,
            error = %error.message,
            untold = suppressed,
            "canceled a watcher, because the events of one revision are too large for one response"
        );
    }
}

/// One watcher: its range, options and cursor.
///
/// The cursor `next` alone defines what the watcher has yet to receive.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) range: KeyRange,
    pub(super) registration: Registration,
    /// The lowest main revision that was neither delivered nor skipped.
    pub(super) next: i64,
    /// A synced watcher gets events as they are posted. An unsynced one reads history from `next`.
    pub(super) synced: bool,
    /// Whether it has ever been synced. Only then may it read the history from before a compaction.
    pub(super) was_synced: bool,
    /// The requested start revision, or 0 for "now". No progress is reported below it.
    pub(super) start: i64,
    pub(super) previous: bool,
    pub(super) fragment: bool,
    pub(super) progress: bool,
    /// Whether events were sent since the last tick of the progress timer.
    pub(super) active: bool,
    no_put: bool,
    no_delete: bool,
    /// The revision and index of this watcher's newest delivery, so that more events of that revision can join it.
    pub(super) open: Option<(i64, usize)>,
    /// Ends with the watcher.
    pub(super) span: Option<Span>,
}

impl Watcher {
    pub(super) fn new(range: KeyRange, request: &WatchCreateRequest, current: i64) -> Watcher {
        let filter = |kind: FilterType| request.filters.contains(&(kind as i32));
        let start = request.start_revision;
        let next = if start == 0 { current + 1 } else { start };
        fault!(Mutant::FutureWatchedEarly, let next = next.min(current + 1));
        Watcher {
            registration: Registration::default(),
            range,
            next,
            synced: next > current,
            was_synced: next > current,
            start,
            previous: request.prev_kv,
            fragment: request.fragment,
            progress: request.progress_notify,
            active: false,
            no_put: filter(FilterType::Noput),
            no_delete: filter(FilterType::Nodelete),
            open: None,
            span: None,
        }
    }

    /// Whether the watcher receives a change of this revision and kind. The caller has checked the key.
    pub(super) fn accepts(&self, revision: i64, delete: bool) -> bool {
        let filtered = if delete { self.no_delete } else { self.no_put };
        !filtered && revision >= self.next
    }
}
