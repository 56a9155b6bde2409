//! The hub: from the apply thread to every loop that has watchers, and on each loop to the streams concerned.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::etcdserverpb::ResponseHeader;
use engine::Reader;
use front::grpc::StreamWaker;
use front::loops::{LoopId, LoopInbox};
use mutants::fault;

use super::events::EventBatch;
use super::index::Index;
use super::stream::WatchStream;
use super::watcher::Watcher;

/// What the hub is told once.
#[derive(Clone, Copy, Debug)]
pub struct WatchOptions {
    /// Time between two progress notifications of a stream.
    pub progress_interval: Duration,
    /// Encoded bytes from which on a response is split for a watcher that asked for fragments.
    pub fragment_bytes: usize,
}

/// Fills the header of a response: ids and term of this member, with the revision given.
pub type HeaderOf = dyn Fn(i64) -> ResponseHeader + Send + Sync;

/// Numbers for the metrics.
#[derive(Debug, Default)]
pub struct WatchCounters {
    /// Open watch streams.
    pub streams: AtomicI64,
    /// Watchers on them.
    pub watchers: AtomicI64,
    /// Watchers that read history to catch up.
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
    inbox: LoopInbox,
    loops: Box<[LoopSlot]>,
    numbers: AtomicU64,
}

/// Posted where somebody may have lost the right to watch.
struct PermissionsChanged;

/// Posted where readers have been given another state.
struct Installed {
    revision: i64,
}

#[derive(Default)]
struct LoopSlot {
    /// Watchers of this loop; while it is zero the loop is not bothered with events.
    watchers: AtomicUsize,
    /// Only ever locked on the loop's own thread.
    state: Mutex<LoopState>,
}

/// The watchers of one loop.
#[derive(Default)]
pub(super) struct LoopState {
    /// All events up to this revision were handed to the streams (or ruled out) on this loop.
    pub(super) seen: i64,
    pub(super) index: Index<(u64, i64)>,
    pub(super) streams: HashMap<u64, StreamState>,
    /// Streams that owe a progress notification, and the revision that must have been seen before.
    pub(super) await_progress: BTreeMap<u64, i64>,
    /// Streams that the batch at hand concerns; empty between batches, with memory to use again.
    affected: Vec<u64>,
}

/// What the hub knows of one stream.
pub(super) struct StreamState {
    pub(super) waker: StreamWaker,
    pub(super) watchers: BTreeMap<i64, Watcher>,
    /// Ids of watchers that compaction ended. As in etcd they stay taken until the client cancels them too, and
    /// until then the stream as a whole makes no progress.
    pub(super) compacted: BTreeSet<i64>,
    pub(super) deliveries: Vec<Delivery>,
    /// Is in `affected`.
    is_affected: bool,
    /// The newest revision that a response of this stream has named.
    pub(super) sent_revision: i64,
    /// The client asked for progress when the store was at this revision.
    pub(super) progress_requested_at: Option<i64>,
}

/// Events of one revision for one watcher, between the post and the stream's turn on the same loop.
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
        Hub { reader, options, header, counters, inbox, loops, numbers: AtomicU64::new(0) }
    }

    /// Hands a batch to every loop that has watchers. Called by the apply thread after the batch was published to
    /// readers, in order.
    pub fn publish(&self, batch: EventBatch) {
        // Pairs with the fence in `expect_events`: either we see the loop's watcher here, or the watcher sees the
        // published revision there.
        fence(Ordering::SeqCst);
        let mut shared: Option<Arc<dyn Any + Send + Sync>> = None;
        let mut batch = Some(batch);
        for (at, side) in self.loops.iter().enumerate() {
            if side.watchers.load(Ordering::Relaxed) == 0 {
                continue;
            }
            let item = match (&shared, batch.take()) {
                (Some(item), _) => item.clone(),
                (None, Some(batch)) => Arc::new(batch) as Arc<dyn Any + Send + Sync>,
                (None, None) => unreachable!("the batch is taken only into the shared item"),
            };
            self.inbox.post(LoopId(at as u16), item.clone());
            shared = Some(item);
        }
    }

    /// Readers see another state, of this revision: watchers find in its history what they have not been shown. Called by
    /// the apply thread, in order with the batches.
    pub fn installed(&self, revision: i64) {
        self.broadcast(Arc::new(Installed { revision }));
    }

    /// Every stream with watchers is woken, and asked for again on its way.
    pub fn rights_changed(&self) {
        self.broadcast(Arc::new(PermissionsChanged));
    }

    fn broadcast(&self, item: Arc<dyn Any + Send + Sync>) {
        fence(Ordering::SeqCst);
        for (at, side) in self.loops.iter().enumerate() {
            if side.watchers.load(Ordering::Relaxed) > 0 {
                self.inbox.post(LoopId(at as u16), item.clone());
            }
        }
    }

    /// Whether any loop has watchers: if not, a batch that was published before needs not be made.
    pub fn has_watchers(&self) -> bool {
        fence(Ordering::SeqCst);
        self.loops.iter().any(|side| side.watchers.load(Ordering::Relaxed) > 0)
    }

    /// Something that was posted arrived on its loop.
    pub fn on_post(&self, id: LoopId, item: Arc<dyn Any + Send + Sync>) {
        match item.downcast::<EventBatch>() {
            Ok(batch) => self.on_batch(id, &batch),
            Err(other) => {
                if let Some(Installed { revision }) = other.downcast_ref() {
                    self.on_installed(id, *revision);
                } else if other.is::<PermissionsChanged>() {
                    let state = self.state(id);
                    let watching = state.streams.values().filter(|stream| !stream.watchers.is_empty());
                    watching.for_each(|stream| stream.waker.wake());
                }
            }
        }
    }

    /// Sorts a batch's events to the streams and wakes those. Streams that it does not concern cost nothing, however many
    /// there are.
    fn on_batch(&self, id: LoopId, batch: &Arc<EventBatch>) {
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

    /// Every watcher that has not been shown everything up to this revision lags.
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

    /// A client opened a watch stream.
    pub(crate) fn open(self: &Arc<Self>, waker: StreamWaker) -> WatchStream {
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let id = waker.loop_id();
        let side = StreamState {
            waker,
            watchers: BTreeMap::new(),
            compacted: BTreeSet::new(),
            deliveries: Vec::new(),
            is_affected: false,
            sent_revision: 0,
            progress_requested_at: None,
        };
        self.state(id).streams.insert(number, side);
        self.counters.streams.fetch_add(1, Ordering::Relaxed);
        WatchStream::new(self.clone(), id, number)
    }

    /// Numbers for the metrics.
    pub fn counters(&self) -> &WatchCounters {
        &self.counters
    }

    pub(super) fn state(&self, id: LoopId) -> MutexGuard<'_, LoopState> {
        self.loops[id.index()].state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From now on every batch reaches the loop. Read the current revision after this, never before.
    pub(super) fn expect_events(&self, id: LoopId) {
        self.loops[id.index()].watchers.fetch_add(1, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        self.counters.watchers.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether batches must be posted to the loop.
    #[cfg(test)]
    pub(super) fn expects_events(&self, id: LoopId) -> bool {
        self.loops[id.index()].watchers.load(Ordering::Relaxed) > 0
    }

    pub(super) fn forget(&self, id: LoopId, watchers: usize) {
        self.loops[id.index()].watchers.fetch_sub(watchers, Ordering::Relaxed);
        self.counters.watchers.fetch_sub(watchers as i64, Ordering::Relaxed);
    }
}

/// Wakes the streams whose progress notifications waited for what has been seen now.
fn wake_awaiting(await_progress: &mut BTreeMap<u64, i64>, streams: &HashMap<u64, StreamState>, seen: i64) {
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
    pub(super) fn knows(&self, watch_id: i64) -> bool {
        self.watchers.contains_key(&watch_id) || self.compacted.contains(&watch_id)
    }

    /// Whether a progress request at `current` can be answered: every watcher is up to date.
    pub(super) fn is_synced_at(&self, current: i64) -> bool {
        let exact = |watcher: &Watcher| watcher.synced && watcher.start <= current;
        self.compacted.is_empty() && !self.watchers.is_empty() && self.watchers.values().all(exact)
    }

    /// Watchers that were told of everything up to `seen` go on in history, if there is more up to `current`; how many do.
    /// What was not delivered yet is read there again.
    fn fall_behind(&mut self, seen: i64, current: i64) -> i64 {
        let StreamState { watchers, deliveries, .. } = self;
        let mut lagging = 0;
        let mut lag_from = |watcher: &mut Watcher, next: i64| {
            (watcher.synced, watcher.next) = (false, next);
            lagging += 1;
        };
        // A watcher's first delivery is its oldest; after that it lags.
        for Delivery { watch_id, revision, .. } in deliveries.drain(..) {
            let watcher = watchers.get_mut(&watch_id);
            if let Some(watcher) = watcher.filter(|watcher| watcher.synced && revision >= watcher.next) {
                lag_from(watcher, revision);
            }
        }
        for watcher in watchers.values_mut().filter(|watcher| watcher.synced) {
            let next = watcher.next.max(seen + 1);
            fault!(Mutant::HistoryRepeated, let next = watcher.start);
            if next <= current {
                lag_from(watcher, next);
            }
        }
        lagging
    }

    /// Whether there is something to deliver.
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
