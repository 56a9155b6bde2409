//! The hub routes events from the apply stage to the event loops that watch their keys, and there to the streams.

use std::collections::{BTreeMap, HashMap};
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use api::etcdserverpb::ResponseHeader;
use base::threads::lock;
use engine::{KeyRange, Reader};
use net::front::grpc::{CallId, MemoryBudget, StreamWaker};
use net::front::loops::{LoopId, LoopInbox};
use state::watch_index::{FoldedMultiply, Index};

use super::changed_keys::ChangedKeys;
use super::compaction::Compaction;
use super::events::{EventBatch, LoopBatch};
use super::router::{Post, Router};
use super::stream::WatchStream;
use super::stream_state::StreamState;
use crate::fetch_threads::FetchThreads;

/// A larger batch is not posted, because even dropping it would take a loop long.
pub(super) const MAX_POSTED_EVENTS: usize = if cfg!(test) { 1 << 12 } else { 1 << 18 };

/// The keys that a loop looks up and the watchers that it finds for them, for all posts that it handles at once. That takes
/// some 10 ms. The watchers read the rest from the history, for which their streams take turns.
pub(super) const MAX_VISITS: usize = if cfg!(test) { 1 << 14 } else { 1 << 20 };

/// The hub's settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WatchOptions {
    /// Time between two progress notifications of a stream.
    pub progress_interval: Duration,
    /// The encoded size at which a response is split, for watchers that requested fragments.
    pub fragment_bytes: usize,
}

/// Builds this member's response header for a revision.
pub(crate) type HeaderOf = dyn Fn(i64) -> ResponseHeader + Send + Sync;

/// Counters for the metrics.
#[derive(Debug, Default)]
pub(crate) struct WatchCounters {
    /// Open watch streams.
    pub streams: AtomicI64,
    /// Open watchers.
    pub watchers: AtomicI64,
    /// Unsynced watchers, which read history to catch up.
    pub lagging: AtomicI64,
    /// Events sent since the start.
    pub events: AtomicU64,
}

/// All watchers of this member.
pub(crate) struct Hub {
    pub(super) reader: Reader,
    pub(super) options: WatchOptions,
    pub(super) header: Box<HeaderOf>,
    pub(super) counters: WatchCounters,
    pub(super) budget: Arc<MemoryBudget>,
    pub(super) fetch: Arc<FetchThreads>,
    pub(super) router: Router,
    loops: Box<[HubLoop]>,
    numbers: AtomicU64,
}

/// Aligned so that two loops do not share a cache line.
#[derive(Default)]
#[repr(align(128))]
struct HubLoop {
    /// The events that this loop has sent.
    events: AtomicU64,
    /// Locked only on the loop's own thread, and for a report of the clients.
    state: Mutex<LoopState>,
}

type Streams = HashMap<u64, StreamState, FoldedMultiply>;

#[derive(Default)]
pub(super) struct LoopState {
    /// All events up to this revision have been routed to this loop's streams.
    pub(super) seen: i64,
    pub(super) index: Index<(u64, i64)>,
    pub(super) streams: Streams,
    /// Streams with a pending progress notification, and the revision that `seen` must reach first.
    pub(super) await_progress: BTreeMap<u64, i64>,
    /// The streams that the current batch affects. Empty between batches; kept for its capacity.
    affected: Vec<u64>,
}

impl Hub {
    /// A hub without watchers. Large responses wait for `budget`.
    pub(crate) fn new(
        reader: Reader,
        inbox: LoopInbox,
        header: Box<HeaderOf>,
        options: WatchOptions,
        budget: Arc<MemoryBudget>,
        fetch: Arc<FetchThreads>,
    ) -> Hub {
        let loops = (0..inbox.loops()).map(|_| HubLoop::default()).collect();
        Hub {
            reader,
            options,
            header,
            counters: WatchCounters::default(),
            budget,
            fetch,
            router: Router::new(&inbox),
            loops,
            numbers: AtomicU64::new(0),
        }
    }

    /// Posts a batch to the loops that may watch one of its keys. The apply stage calls this in order, after readers
    /// can see the batch.
    pub(crate) fn publish(&self, batch: EventBatch) {
        if batch.changes().len() > MAX_POSTED_EVENTS {
            return self.installed(batch.last(), ChangedKeys::of_batches([&batch]));
        }
        self.routing(|router| router.route(batch));
    }

    /// The loops are woken when `work` has ended.
    fn routing(&self, work: impl FnOnce(&Router)) {
        let _wakes = base::threads::WakeBatch::begin();
        work(&self.router);
    }

    /// A snapshot or a very large batch has advanced the store to `revision`, so watchers read their missing events from
    /// its history. The apply thread calls this in order with the batches.
    pub(crate) fn installed(&self, revision: i64, keys: ChangedKeys) {
        self.routing(|router| router.installed(revision, &Arc::new(keys)));
    }

    /// The apply thread calls this for every change of the compact revision, after it has passed on the changes.
    pub(crate) fn compacted(&self, compaction: &Arc<Compaction>) {
        self.routing(|router| router.compacted(compaction));
    }

    /// Wakes every stream that has watchers, so that they are authorized again.
    pub(crate) fn permissions_changed(&self) {
        self.routing(Router::permissions_changed);
    }

    /// Whether any loop has watchers. If not, the events of an already published batch need not be built.
    pub(crate) fn has_watchers(&self) -> bool {
        self.router.has_watchers()
    }

    /// Delivers what the apply stage has posted to a loop. Call it on that loop's thread.
    pub(crate) fn deliver_posts(&self, id: LoopId) {
        let (mut visits, mut skipped) = (0, Vec::new());
        self.router.drain(id, |post| {
            if !matches!(post, Post::Events(_) | Post::Routed) {
                self.skip(id, &mut skipped);
            }
            match post {
                Post::Events(batch) if visits > MAX_VISITS => skipped.push(batch),
                Post::Events(batch) => skipped.extend(self.on_batch(id, batch, &mut visits).break_value()),
                Post::SnapshotInstalled { routed, revision, keys } => {
                    self.on_installed(id, routed, revision, &keys)
                }
                Post::Compacted(compaction) => {
                    self.state(id).streams.values_mut().for_each(|stream| stream.compacted(&compaction));
                }
                Post::PermissionsChanged => {
                    let state = self.state(id);
                    let watching = state.streams.values().filter(|stream| !stream.watchers.is_empty());
                    watching.for_each(|stream| stream.waker.wake());
                }
                Post::Routed => {}
            }
            self.wake_if_waiting(id);
        });
        self.skip(id, &mut skipped);
    }

    /// Routes a batch's events to their streams, and wakes those. Unaffected streams cost nothing. Gives the batch back
    /// if it exceeds [`MAX_VISITS`].
    fn on_batch(
        &self,
        id: LoopId,
        shared: Arc<EventBatch>,
        visits: &mut usize,
    ) -> ControlFlow<Arc<EventBatch>> {
        let mut state = self.state(id);
        let LoopState { seen, index, streams, affected, .. } = &mut *state;
        let batch = Arc::new(LoopBatch::new(shared));
        let is_complete = batch.changes().iter().enumerate().all(|(at, change)| {
            *visits += 1;
            if *visits > MAX_VISITS {
                return false;
            }
            index.stab(&change.key, |(number, watch_id)| {
                *visits += 1;
                let Some(stream) = streams.get_mut(&number) else { return };
                if stream.note(watch_id, &batch, at as u32) && !stream.is_affected {
                    stream.is_affected = true;
                    affected.push(number);
                }
            });
            true
        });
        for number in affected.drain(..) {
            let stream = streams.get_mut(&number).expect("it was just found");
            stream.is_affected = false;
            stream.waker.wake();
        }
        if !is_complete {
            return ControlFlow::Break(Arc::clone(&batch.shared));
        }
        *seen = (*seen).max(batch.shared.last());
        ControlFlow::Continue(())
    }

    /// Sends the watchers of these batches to the history, and empties the list. That drops the events that are queued,
    /// so no watcher gets a part of a revision.
    fn skip(&self, id: LoopId, batches: &mut Vec<Arc<EventBatch>>) {
        let (Some(first), Some(last)) = (batches.first(), batches.last()) else { return };
        let keys = ChangedKeys::of_batches(batches.iter().map(Arc::as_ref));
        self.on_installed(id, first.changes()[0].revision.main - 1, last.last(), &keys);
        batches.clear();
        self.wake_if_waiting(id);
    }

    /// Marks every watcher as unsynced that may miss events up to this revision.
    fn on_installed(&self, id: LoopId, routed: i64, revision: i64, keys: &ChangedKeys) {
        let mut state = self.state(id);
        let LoopState { seen, streams, .. } = &mut *state;
        for stream in streams.values_mut() {
            let lagging = stream.fall_behind((*seen).max(routed), revision, keys);
            if lagging > 0 {
                stream.is_delayed = true;
                self.counters.lagging.fetch_add(lagging, Ordering::Relaxed);
                stream.waker.wake();
            }
        }
        *seen = (*seen).max(revision);
    }

    /// Wakes a stream once its loop has seen `revision`.
    pub(super) fn await_revision(&self, id: LoopId, state: &mut LoopState, number: u64, revision: i64) {
        state.await_progress.insert(number, revision);
        if !self.router.is_waiting(id) {
            self.router.set_waiting(id, true);
            // A batch that was routed just before has not woken the loop.
            self.wake_awaiting(id, state);
        }
    }

    #[inline]
    fn wake_if_waiting(&self, id: LoopId) {
        if self.router.is_waiting(id) {
            self.wake_awaiting(id, &mut self.state(id));
        }
    }

    fn wake_awaiting(&self, id: LoopId, state: &mut LoopState) {
        let LoopState { seen, streams, await_progress, .. } = state;
        *seen = self.router.advance(id, *seen);
        await_progress.retain(|number, from| {
            let Some(stream) = streams.get(number) else { return false };
            let waits = *from > *seen;
            if !waits {
                stream.waker.wake();
            }
            waits
        });
        if await_progress.is_empty() {
            self.router.set_waiting(id, false);
        }
    }

    pub(crate) fn open(self: &Arc<Self>, waker: StreamWaker) -> WatchStream {
        self.open_on(waker.loop_id(), waker)
    }

    pub(super) fn open_on(self: &Arc<Self>, id: LoopId, waker: StreamWaker) -> WatchStream {
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let stream = StreamState::new(id, waker);
        self.state(id).streams.insert(number, stream);
        self.counters.streams.fetch_add(1, Ordering::Relaxed);
        WatchStream::new(self.clone(), id, number)
    }

    /// Calls `each` with a stream's call, its number of watchers, how many of them are behind the store, and by how many
    /// revisions at most.
    pub(crate) fn for_each_stream(&self, mut each: impl FnMut(CallId, u64, (u64, u64))) {
        let next = self.reader.view().revision() + 1;
        for hub_loop in &*self.loops {
            for stream in lock(&hub_loop.state).streams.values() {
                let behind = stream.unsynced_watchers().filter(|(_, watcher)| watcher.next < next);
                let lags = behind.map(|(_, watcher)| next.abs_diff(watcher.next));
                let lag = lags.fold((0, 0), |(count, max), lag| (count + 1, lag.max(max)));
                each(stream.waker.call_id(), stream.watchers.len() as u64, lag);
            }
        }
    }

    /// Counters for the metrics. Each call updates `events`.
    pub(crate) fn counters(&self) -> &WatchCounters {
        let events = self.loops.iter().map(|hub_loop| hub_loop.events.load(Ordering::Relaxed)).sum();
        self.counters.events.fetch_max(events, Ordering::Relaxed);
        &self.counters
    }

    pub(super) fn count_events(&self, id: LoopId, events: usize) {
        self.loops[id.index()].events.fetch_add(events as u64, Ordering::Relaxed);
    }

    pub(super) fn state(&self, id: LoopId) -> MutexGuard<'_, LoopState> {
        lock(&self.loops[id.index()].state)
    }

    /// Registers a watcher, so that every later batch with a key in its range reaches the loop. Read the current
    /// revision after this, never before.
    pub(super) fn expect_events(&self, id: LoopId, range: &KeyRange) {
        self.router.add(id, range);
        self.counters.watchers.fetch_add(1, Ordering::Relaxed);
    }

    /// Undoes `expect_events`.
    pub(super) fn forget(&self, id: LoopId, range: &KeyRange) {
        self.router.remove(id, range);
        self.counters.watchers.fetch_sub(1, Ordering::Relaxed);
    }
}
