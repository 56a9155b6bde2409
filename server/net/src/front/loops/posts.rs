//! Typed messages from any thread to the services on a loop.

use std::sync::{Arc, Mutex};

use base::threads::lock;

use super::shrink_after_burst;
use crate::front::call::{Inbox, Inboxes, LoopId};

/// A handle to the inboxes of all loops, from which a [`PostQueue`] is made.
#[derive(Clone)]
pub struct LoopInbox {
    pub(crate) inboxes: Arc<Inboxes>,
}

impl LoopInbox {
    /// The number of loops.
    pub fn loops(&self) -> usize {
        self.inboxes.len()
    }
}

/// One FIFO queue per loop for items of type `P`, usually an enum of the services. Clones share the queues.
///
/// After a post the loop calls `Services::drain_posts`, which must call [`PostQueue::drain`]. The services own the
/// queue, so the front end does not need to know `P`.
pub struct PostQueue<P> {
    queues: Arc<[LoopQueue<P>]>,
}

/// Aligned so that the locks of two loops do not share a cache line.
#[repr(align(128))]
struct LoopQueue<P> {
    inbox: Arc<Inbox>,
    buffers: Mutex<Buffers<P>>,
}

/// `drain` swaps the two, so that posting does not allocate in the steady state.
struct Buffers<P> {
    queued: Vec<P>,
    spare: Vec<P>,
}

impl<P> PostQueue<P> {
    /// Creates an empty queue for each loop.
    pub fn new(loops: &LoopInbox) -> PostQueue<P> {
        let queue = |inbox: &Arc<Inbox>| LoopQueue {
            inbox: inbox.clone(),
            buffers: Mutex::new(Buffers { queued: Vec::new(), spare: Vec::new() }),
        };
        PostQueue { queues: loops.inboxes.iter().map(queue).collect() }
    }

    /// Queues `item` for one loop, and wakes the loop if it is parked. Drops the item if there is no such loop.
    pub fn post(&self, to: LoopId, item: P) {
        if let Some(queue) = self.queues.get(to.index()) {
            lock(&queue.buffers).queued.push(item);
            queue.inbox.signal_posts();
        }
    }

    /// Whether the loop starts on demand, and has no thread now. If it has had one, loop 0 drains its posts.
    pub fn is_deferred(&self, id: LoopId) -> bool {
        self.queues.get(id.index()).is_some_and(|queue| queue.inbox.parking.is_deferred())
    }

    /// Passes the items queued for loop `id` to `handle`, oldest first. `handle` may post: the next drain gets those
    /// items.
    pub fn drain(&self, id: LoopId, handle: impl FnMut(P)) {
        let Some(queue) = self.queues.get(id.index()) else { return };
        let mut items = {
            let Buffers { queued, spare } = &mut *lock(&queue.buffers);
            if queued.is_empty() {
                return;
            }
            std::mem::replace(queued, std::mem::take(spare))
        };
        let used = items.len();
        items.drain(..).for_each(handle);
        shrink_after_burst(&mut items, used);
        lock(&queue.buffers).spare = items;
    }
}

impl<P> Clone for PostQueue<P> {
    fn clone(&self) -> PostQueue<P> {
        PostQueue { queues: self.queues.clone() }
    }
}
