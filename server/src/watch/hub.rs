//! The hub routes events from the apply stage to each event loop that has watchers, and there to the affected streams.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use api::etcdserverpb::ResponseHeader;
use engine::Reader;
use front::grpc::{CallId, Claim, MemoryBudget, StreamWaker};
use front::loops::{LoopId, LoopInbox, PostQueue};
use mutants::fault;

use super::events::EventBatch;
use super::fetch::HistoryFetch;
use super::stream::WatchStream;
use super::watcher::Watcher;
use crate::fetch::FetchThreads;
use state::watch_index::{FoldedMultiply, Index};

/// The hub's settings.
#[derive(Clone, Copy, Debug)]
pub struct WatchOptions {
    /// Time between two progress notifications of a stream.
    pub progress_interval: Duration,
    /// The encoded size at which a response is split, for watchers that requested fragments.
    pub fragment_bytes: usize,
}

/// Builds this member's response header for a revision.
pub type HeaderOf = dyn Fn(i64) -> ResponseHeader + Send + Sync;

/// Counters for the metrics.
#[derive(Debug, Default)]
pub struct WatchCounters {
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
pub struct Hub {
    pub(super) reader: Reader,
    pub(super) options: WatchOptions,
    pub(super) header: Box<HeaderOf>,
    pub(super) counters: WatchCounters,
    pub(super) budget: Arc<MemoryBudget>,
    pub(super) fetch: Arc<FetchThreads>,
    loop_queue: PostQueue<Post>,
    loops: Box<[LoopSlot]>,
    numbers: AtomicU64,
    /// Only the released `Hub::drain_posts` uses it.
    pub(crate) released_member: OnceLock<Weak<dyn Any + Send + Sync>>,
}

/// A message from the apply stage to an event loop. All kinds share one queue, so they arrive in order.
enum Post {
    Events(Arc<EventBatch>),
    SnapshotInstalled {
        revision: i64,
    },
    /// A permission may have been revoked.
    PermissionsChanged,
}

#[derive(Default)]
struct LoopSlot {
    /// The number of watchers on this loop. While it is zero, the loop gets no events.
    watchers: AtomicUsize,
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

pub(super) struct StreamState {
    pub(super) waker: StreamWaker,
    pub(super) watchers: HashMap<i64, Watcher, FoldedMultiply>,
    /// The ids of the watchers that are not `synced`. With this and `starts`, a request visits no synced watcher.
    pub(super) unsynced: BTreeSet<i64>,
    /// The start revision and id of each watcher that has one.
    starts: BTreeSet<(i64, i64)>,
    /// The ids of watchers canceled by a compaction. As in etcd, an id stays in use until the client cancels it too,
    /// and until then the stream ignores progress requests.
    pub(super) compacted: BTreeSet<i64>,
    pub(super) deliveries: Vec<Delivery>,
    is_affected: bool,
    /// The highest revision in any response of this stream.
    pub(super) sent_revision: i64,
    /// The store's revision at the pending progress request.
    pub(super) progress_requested_at: Option<i64>,
    /// The stream's place in the queue for memory and the size of its next slice of history, while that waits.
    pub(super) claim: Option<(Claim, usize)>,
    /// The last load of history from the device.
    pub(super) fetch: Option<HistoryFetch>,
}

/// The events of one revision for one watcher, queued until its stream runs.
pub(super) struct Delivery {
    pub(super) watch_id: i64,
    pub(super) revision: i64,
    pub(super) batch: Arc<EventBatch>,
    pub(super) first: u32,
    pub(super) more: Vec<u32>,
}

impl Delivery {
    pub(super) fn events(&self) -> impl Iterator<Item = &super::events::WatchEvent> {
        let all = self.batch.events();
        std::iter::once(self.first).chain(self.more.iter().copied()).map(|at| &all[at as usize])
    }
}

impl Hub {
    /// A hub without watchers.
    pub fn new(reader: Reader, inbox: LoopInbox, header: Box<HeaderOf>, options: WatchOptions) -> Hub {
        let loops = (0..inbox.loops()).map(|_| LoopSlot::default()).collect();
        let counters = WatchCounters::default();
        Hub {
            reader,
            options,
            header,
            counters,
            budget: Arc::default(),
            fetch: Arc::default(),
            loop_queue: PostQueue::new(&inbox),
            loops,
            numbers: AtomicU64::new(0),
            released_member: OnceLock::new(),
        }
    }

    /// Makes large responses wait for this budget.
    pub(crate) fn with_budget(self, budget: &Arc<MemoryBudget>) -> Hub {
        Hub { budget: Arc::clone(budget), ..self }
    }

    pub(crate) fn with_fetch_threads(self, fetch: &Arc<FetchThreads>) -> Hub {
        Hub { fetch: Arc::clone(fetch), ..self }
    }

    /// Posts a batch to every loop that has watchers. The apply stage calls this in order, after readers can see the
    /// batch.
    pub fn publish(&self, batch: EventBatch) {
        let (mut batch, mut shared) = (Some(batch), None);
        self.post_to_watching_loops(|| {
            let shared =
                shared.get_or_insert_with(|| Arc::new(batch.take().expect("the batch is taken once")));
            Post::Events(shared.clone())
        });
    }

    /// A snapshot at `revision` has replaced the state, so watchers read their missing events from its history. The
    /// apply thread calls this in order with the batches.
    pub fn installed(&self, revision: i64) {
        self.post_to_watching_loops(|| Post::SnapshotInstalled { revision });
    }

    /// Wakes every stream that has watchers, so that they are authorized again.
    pub fn permissions_changed(&self) {
        self.post_to_watching_loops(|| Post::PermissionsChanged);
    }

    fn post_to_watching_loops(&self, mut post: impl FnMut() -> Post) {
        // Pairs with the fence in `expect_events`: either we see the loop's watcher here, or the watcher sees the
        // published revision there.
        fence(Ordering::SeqCst);
        for (at, slot) in self.loops.iter().enumerate() {
            if slot.watchers.load(Ordering::Relaxed) > 0 {
                self.loop_queue.post(LoopId(at as u16), post());
            }
        }
    }

    /// Whether any loop has watchers. If not, the events of an already published batch need not be built.
    pub fn has_watchers(&self) -> bool {
        fence(Ordering::SeqCst);
        self.loops.iter().any(|slot| slot.watchers.load(Ordering::Relaxed) > 0)
    }

    /// Delivers what the apply stage has posted to a loop. Call it on that loop's thread.
    pub(crate) fn deliver_posts(&self, id: LoopId) {
        self.loop_queue.drain(id, |post| match post {
            Post::Events(batch) => self.on_batch(id, &batch),
            Post::SnapshotInstalled { revision } => self.on_installed(id, revision),
            Post::PermissionsChanged => {
                let state = self.state(id);
                let watching = state.streams.values().filter(|stream| !stream.watchers.is_empty());
                watching.for_each(|stream| stream.waker.wake());
            }
        });
    }

    /// Routes a batch's events to their streams, and wakes those. Unaffected streams cost nothing.
    pub(super) fn on_batch(&self, id: LoopId, batch: &Arc<EventBatch>) {
        let mut state = self.state(id);
        let LoopState { seen, index, streams, await_progress, affected } = &mut *state;
        for (at, event) in batch.events().iter().enumerate() {
            index.stab(event.key(), |(number, watch_id)| {
                let Some(stream) = streams.get_mut(&number) else { return };
                if stream.note(watch_id, batch, at as u32) && !stream.is_affected {
                    stream.is_affected = true;
                    affected.push(number);
                }
            });
        }
        *seen = (*seen).max(batch.last());
        for number in affected.drain(..) {
            let stream = streams.get_mut(&number).expect("it was just found");
            stream.is_affected = false;
            stream.waker.wake();
        }
        wake_awaiting(await_progress, streams, *seen);
    }

    /// Marks every watcher as unsynced that has not received all events up to this revision.
    fn on_installed(&self, id: LoopId, revision: i64) {
        let mut state = self.state(id);
        let LoopState { seen, streams, await_progress, .. } = &mut *state;
        for stream in streams.values_mut() {
            let lagging = stream.fall_behind(*seen, revision);
            if lagging > 0 {
                self.counters.lagging.fetch_add(lagging, Ordering::Relaxed);
                stream.waker.wake();
            }
        }
        *seen = (*seen).max(revision);
        wake_awaiting(await_progress, streams, *seen);
    }

    pub(crate) fn open(self: &Arc<Self>, waker: StreamWaker) -> WatchStream {
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let id = waker.loop_id();
        let stream = StreamState {
            waker,
            watchers: HashMap::default(),
            unsynced: BTreeSet::new(),
            starts: BTreeSet::new(),
            compacted: BTreeSet::new(),
            deliveries: Vec::new(),
            is_affected: false,
            sent_revision: 0,
            progress_requested_at: None,
            claim: None,
            fetch: None,
        };
        self.state(id).streams.insert(number, stream);
        self.counters.streams.fetch_add(1, Ordering::Relaxed);
        WatchStream::new(self.clone(), id, number)
    }

    /// Calls `each` with a stream's call, its number of watchers, how many of them are behind the store, and by how many
    /// revisions at most.
    pub(crate) fn for_each_stream(&self, mut each: impl FnMut(CallId, u64, (u64, u64))) {
        let next = self.reader.view().revision() + 1;
        for slot in &*self.loops {
            for stream in slot.state.lock().unwrap_or_else(PoisonError::into_inner).streams.values() {
                let behind = stream.unsynced_watchers().filter(|(_, watcher)| watcher.next < next);
                let lags = behind.map(|(_, watcher)| next.abs_diff(watcher.next));
                let lag = lags.fold((0, 0), |(count, max), lag| (count + 1, lag.max(max)));
                each(stream.waker.call_id(), stream.watchers.len() as u64, lag);
            }
        }
    }

    /// Counters for the metrics.
    pub fn counters(&self) -> &WatchCounters {
        &self.counters
    }

    pub(super) fn state(&self, id: LoopId) -> MutexGuard<'_, LoopState> {
        self.loops[id.index()].state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a watcher, so that every later batch reaches the loop. Read the current revision after this, never
    /// before.
    pub(super) fn expect_events(&self, id: LoopId) {
        self.loops[id.index()].watchers.fetch_add(1, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        self.counters.watchers.fetch_add(1, Ordering::Relaxed);
    }

    #[cfg(test)]
    pub(super) fn expects_events(&self, id: LoopId) -> bool {
        self.loops[id.index()].watchers.load(Ordering::Relaxed) > 0
    }

    pub(super) fn forget(&self, id: LoopId, watchers: usize) {
        self.loops[id.index()].watchers.fetch_sub(watchers, Ordering::Relaxed);
        self.counters.watchers.fetch_sub(watchers as i64, Ordering::Relaxed);
    }
}

fn wake_awaiting(await_progress: &mut BTreeMap<u64, i64>, streams: &Streams, seen: i64) {
    await_progress.retain(|number, from| {
        let Some(stream) = streams.get(number) else { return false };
        let waits = *from > seen;
        if !waits {
            stream.waker.wake();
        }
        waits
    });
}

impl StreamState {
    pub(super) fn is_fetching(&self) -> bool {
        self.fetch.as_ref().is_some_and(|fetch| fetch.until().is_none())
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

    /// Marks synced watchers as unsynced if they miss events between `seen` and `current`, and returns their count.
    /// Queued deliveries are dropped and read again from history.
    fn fall_behind(&mut self, seen: i64, current: i64) -> i64 {
        let StreamState { watchers, unsynced, deliveries, .. } = self;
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
            if next <= current {
                lag_from(*watch_id, watcher, next);
            }
        }
        lagging
    }

    /// Queues an event for a watcher. Returns whether the watcher accepts it.
    fn note(&mut self, watch_id: i64, batch: &Arc<EventBatch>, at: u32) -> bool {
        let Some(watcher) = self.watchers.get_mut(&watch_id) else { return false };
        let event = &batch.events()[at as usize];
        let revision = event.revision();
        if !watcher.synced || !watcher.accepts(revision, event.is_delete()) {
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
        let batch = batch.clone();
        self.deliveries.push(Delivery { watch_id, revision, batch, first: at, more: Vec::new() });
        true
    }
}
