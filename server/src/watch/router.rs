//! Posts each batch to the loops that may watch one of its keys, and lets the other loops advance without a post.
//!
//! The apply stage stores for each loop the revision of its last post, and then the revision up to which it has routed.
//! A loop reads them in the opposite order. If it has handled that post, no batch up to the routed revision is still to
//! come for it. A loop reads them only for a progress notification.
//!
//! If the notification needs a later revision, the loop marks itself as waiting and reads them again. The apply stage
//! checks that mark after it has routed, so one of the two sees the other.

use std::sync::{Arc, Mutex};

use base::mutants::fault;
use base::threads::lock;
use engine::KeyRange;
use net::front::loops::{LoopId, LoopInbox, PostQueue};

use super::atomic::{AtomicI64, AtomicU64, Ordering, fence};
use super::changed_keys::ChangedKeys;
use super::compaction::Compaction;
use super::events::EventBatch;
use super::filter::{Filter, MAX_LOOPS};

/// A message from the apply stage to an event loop. All kinds share one queue, so they arrive in order.
pub(super) enum Post {
    Events(Arc<EventBatch>),
    SnapshotInstalled {
        /// The last revision before the snapshot that was in a batch.
        routed: i64,
        revision: i64,
        keys: Arc<ChangedKeys>,
    },
    Compacted(Arc<Compaction>),
    /// A permission may have been revoked.
    PermissionsChanged,
    /// The routed revision has advanced while the loop was waiting.
    Routed,
}

/// One thread at a time routes, in the order of the revisions.
pub(super) struct Router {
    queue: PostQueue<Post>,
    routes: Box<[Route]>,
    groups: Box<[Group]>,
    routed: Revision,
}

/// [`MAX_LOOPS`] loops with a bit each, so that a batch costs nothing for the loops that it is not for.
struct Group {
    filter: Filter,
    /// The loops that have watchers. The others get no posts.
    watching: AtomicU64,
    waiting: AtomicU64,
}

#[derive(Default)]
struct Route {
    watchers: Mutex<usize>,
    posted: Revision,
}

/// Written for each batch, so it has its own cache line.
#[derive(Default)]
#[repr(align(128))]
struct Revision(AtomicI64);

impl Router {
    pub(super) fn new(inbox: &LoopInbox) -> Router {
        let routes: Box<[Route]> = (0..inbox.loops()).map(|_| Route::default()).collect();
        let group = |routes: &[Route]| Group {
            filter: Filter::new(routes.len()),
            watching: AtomicU64::new(0),
            waiting: AtomicU64::new(0),
        };
        let groups = routes.chunks(MAX_LOOPS).map(group).collect();
        Router { queue: PostQueue::new(inbox), routes, groups, routed: Revision::default() }
    }

    /// Call it after readers can see the batch.
    pub(super) fn route(&self, batch: EventBatch) {
        let (last, batch) = (batch.last(), Arc::new(batch));
        // Pairs with the fence in `add`: either we see the watcher here, or the watcher sees the batch's revision there.
        fence(Ordering::SeqCst);
        let keys = || batch.changes().iter().map(|change| &change.key[..]);
        for id in self.watching(|group, all| group.filter.find(keys(), all)) {
            self.routes[id.index()].posted.0.store(last, Ordering::Relaxed);
            self.queue.post(id, Post::Events(Arc::clone(&batch)));
        }
        self.routed.0.store(last, Ordering::Release);
        // Pairs with the fence in `set_waiting`.
        fence(Ordering::SeqCst);
        fault!(WatchFault::LeavesLoopWaiting, return);
        for id in self.watching(|group, all| all & group.waiting.load(Ordering::Relaxed)) {
            self.queue.post(id, Post::Routed);
        }
    }

    fn routed(&self) -> i64 {
        self.routed.0.load(Ordering::Acquire)
    }

    pub(super) fn installed(&self, revision: i64, keys: &Arc<ChangedKeys>) {
        fence(Ordering::SeqCst);
        let routed = self.routed();
        for id in self.watching(|_, all| all) {
            self.routes[id.index()].posted.0.store(revision, Ordering::Relaxed);
            self.queue.post(id, Post::SnapshotInstalled { routed, revision, keys: Arc::clone(keys) });
        }
        self.routed.0.store(revision, Ordering::Release);
    }

    pub(super) fn compacted(&self, compaction: &Arc<Compaction>) {
        fence(Ordering::SeqCst);
        self.watching(|_, all| all)
            .for_each(|id| self.queue.post(id, Post::Compacted(Arc::clone(compaction))));
    }

    pub(super) fn permissions_changed(&self) {
        fence(Ordering::SeqCst);
        self.watching(|_, all| all).for_each(|id| self.queue.post(id, Post::PermissionsChanged));
    }

    pub(super) fn has_watchers(&self) -> bool {
        fence(Ordering::SeqCst);
        self.watching(|_, all| all).next().is_some()
    }

    /// The loops that `select` chooses from the bits of those with watchers.
    fn watching(&self, select: impl Fn(&Group, u64) -> u64) -> impl Iterator<Item = LoopId> {
        self.groups.iter().enumerate().flat_map(move |(at, group)| {
            let mut bits = select(group, group.watching.load(Ordering::Relaxed));
            std::iter::from_fn(move || {
                let lowest = bits.trailing_zeros() as usize;
                bits &= bits.checked_sub(1)?;
                Some(LoopId((at * MAX_LOOPS + lowest) as u16))
            })
        })
    }

    /// A loop's group, and its place there.
    fn group(&self, id: LoopId) -> (&Group, usize) {
        (&self.groups[id.index() / MAX_LOOPS], id.index() % MAX_LOOPS)
    }

    /// Adds a watcher. Read the current revision after this, never before.
    pub(super) fn add(&self, id: LoopId, range: &KeyRange) {
        let ((group, at), mut watchers) = (self.group(id), lock(&self.routes[id.index()].watchers));
        group.filter.add(at, range);
        *watchers += 1;
        if *watchers == 1 {
            group.watching.fetch_or(1 << at, Ordering::Relaxed);
        }
        fence(Ordering::SeqCst);
    }

    pub(super) fn remove(&self, id: LoopId, range: &KeyRange) {
        let ((group, at), mut watchers) = (self.group(id), lock(&self.routes[id.index()].watchers));
        group.filter.remove(at, range);
        *watchers -= 1;
        if *watchers == 0 {
            group.watching.fetch_and(!(1 << at), Ordering::Relaxed);
        }
    }

    pub(super) fn drain(&self, id: LoopId, handle: impl FnMut(Post)) {
        self.queue.drain(id, handle);
    }

    /// The revision up to which a loop has all its events, if it has handled its posts up to `seen`.
    pub(super) fn advance(&self, id: LoopId, seen: i64) -> i64 {
        let routed = self.routed();
        let has_queued = self.routes[id.index()].posted.0.load(Ordering::Relaxed) > seen;
        fault!(WatchFault::IgnoresQueuedBatch, let has_queued = false);
        if has_queued { seen } else { seen.max(routed) }
    }

    pub(super) fn is_waiting(&self, id: LoopId) -> bool {
        let (group, at) = self.group(id);
        group.waiting.load(Ordering::Relaxed) & (1 << at) != 0
    }

    /// A waiting loop gets a post after each batch. Call `advance` after it starts to wait.
    pub(super) fn set_waiting(&self, id: LoopId, is_waiting: bool) {
        let (group, at) = self.group(id);
        if is_waiting {
            group.waiting.fetch_or(1 << at, Ordering::Relaxed);
        } else {
            group.waiting.fetch_and(!(1 << at), Ordering::Relaxed);
        }
        fence(Ordering::SeqCst);
    }
}
