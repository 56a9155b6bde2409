//! Posts each batch to the loops that may watch one of its keys, and lets the other loops advance without a post.
//!
//! The apply stage stores for each loop the revision of its last post, and then the revision up to which it has routed.
//! A loop reads them in the opposite order. If it has handled that post, no batch up to the routed revision is still to
//! come for it. A loop reads them only for a progress notification.
//!
//! If the notification needs a later revision, the loop marks itself as waiting and reads them again. The apply stage
//! checks that mark after it has routed, so one of the two sees the other.

use std::sync::Arc;

use engine::KeyRange;
use front::loops::{LoopId, LoopInbox, PostQueue};
use mutants::fault;

use super::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering, fence};
use super::events::EventBatch;
use super::filter::{Filter, MAX_LOOPS};

/// A message from the apply stage to an event loop. All kinds share one queue, so they arrive in order.
pub(super) enum Post {
    Events(Arc<EventBatch>),
    SnapshotInstalled {
        /// The last revision before the snapshot that was in a batch.
        routed: i64,
        revision: i64,
    },
    /// A permission may have been revoked.
    PermissionsChanged,
    /// The routed revision has advanced while the loop was waiting.
    Routed,
}

/// One thread at a time routes, in the order of the revisions.
pub(super) struct Router {
    queue: PostQueue<Post>,
    routes: Box<[Route]>,
    /// One for every [`MAX_LOOPS`] loops.
    filters: Box<[Filter]>,
    routed: Revision,
}

#[derive(Default)]
struct Route {
    /// While this is zero, the loop gets no posts.
    watchers: AtomicUsize,
    is_waiting: AtomicBool,
    posted: Revision,
}

/// Written for each batch, so it has its own cache line.
#[derive(Default)]
#[repr(align(128))]
struct Revision(AtomicI64);

impl Router {
    pub(super) fn new(inbox: &LoopInbox) -> Router {
        let routes: Box<[Route]> = (0..inbox.loops()).map(|_| Route::default()).collect();
        let filters = routes.chunks(MAX_LOOPS).map(|routes| Filter::new(routes.len())).collect();
        Router { queue: PostQueue::new(inbox), routes, filters, routed: Revision::default() }
    }

    /// Call it after readers can see the batch.
    pub(super) fn route(&self, batch: EventBatch) {
        let (last, batch) = (batch.last(), Arc::new(batch));
        // Pairs with the fence in `add`: either we see the watcher here, or the watcher sees the batch's revision there.
        fence(Ordering::SeqCst);
        for (group, (routes, filter)) in self.routes.chunks(MAX_LOOPS).zip(&self.filters).enumerate() {
            let watching =
                routes.iter().rev().fold(0, |mask, route| mask << 1 | u64::from(route.has_watchers()));
            let touched = filter.find(batch.changes().iter().map(|change| &change.key[..]), watching);
            for (at, route) in routes.iter().enumerate().filter(|(at, _)| touched & (1 << *at) != 0) {
                route.posted.0.store(last, Ordering::Relaxed);
                self.queue.post(LoopId((group * MAX_LOOPS + at) as u16), Post::Events(Arc::clone(&batch)));
            }
        }
        self.routed.0.store(last, Ordering::Release);
        // Pairs with the fence in `set_waiting`.
        fence(Ordering::SeqCst);
        for (id, route) in self.watching() {
            let is_waiting = route.is_waiting.load(Ordering::Relaxed);
            fault!(WatchFault::LeavesLoopWaiting, let is_waiting = false);
            if is_waiting {
                self.queue.post(id, Post::Routed);
            }
        }
    }

    pub(super) fn installed(&self, revision: i64) {
        fence(Ordering::SeqCst);
        let routed = self.routed.0.load(Ordering::Relaxed);
        for (id, route) in self.watching() {
            route.posted.0.store(revision, Ordering::Relaxed);
            self.queue.post(id, Post::SnapshotInstalled { routed, revision });
        }
        self.routed.0.store(revision, Ordering::Release);
    }

    pub(super) fn permissions_changed(&self) {
        fence(Ordering::SeqCst);
        self.watching().for_each(|(id, _)| self.queue.post(id, Post::PermissionsChanged));
    }

    pub(super) fn has_watchers(&self) -> bool {
        fence(Ordering::SeqCst);
        self.routes.iter().any(Route::has_watchers)
    }

    fn watching(&self) -> impl Iterator<Item = (LoopId, &Route)> {
        let all = self.routes.iter().enumerate();
        all.filter(|(_, route)| route.has_watchers()).map(|(at, route)| (LoopId(at as u16), route))
    }

    /// Adds a watcher. Read the current revision after this, never before.
    pub(super) fn add(&self, id: LoopId, range: &KeyRange) {
        self.filters[id.index() / MAX_LOOPS].add(id.index() % MAX_LOOPS, range);
        self.routes[id.index()].watchers.fetch_add(1, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    pub(super) fn remove(&self, id: LoopId, range: &KeyRange) {
        self.filters[id.index() / MAX_LOOPS].remove(id.index() % MAX_LOOPS, range);
        self.routes[id.index()].watchers.fetch_sub(1, Ordering::Relaxed);
    }

    pub(super) fn drain(&self, id: LoopId, handle: impl FnMut(Post)) {
        self.queue.drain(id, handle);
    }

    /// The revision up to which a loop has all its events, if it has handled its posts up to `seen`.
    pub(super) fn advance(&self, id: LoopId, seen: i64) -> i64 {
        let routed = self.routed.0.load(Ordering::Acquire);
        let has_queued = self.routes[id.index()].posted.0.load(Ordering::Relaxed) > seen;
        fault!(WatchFault::IgnoresQueuedBatch, let has_queued = false);
        if has_queued { seen } else { seen.max(routed) }
    }

    pub(super) fn is_waiting(&self, id: LoopId) -> bool {
        self.routes.get(id.index()).is_some_and(|route| route.is_waiting.load(Ordering::Relaxed))
    }

    /// A waiting loop gets a post after each batch. Call `advance` after it starts to wait.
    pub(super) fn set_waiting(&self, id: LoopId, is_waiting: bool) {
        self.routes[id.index()].is_waiting.store(is_waiting, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }
}

impl Route {
    fn has_watchers(&self) -> bool {
        self.watchers.load(Ordering::Relaxed) > 0
    }
}
