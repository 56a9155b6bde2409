//! Moves a stream to another loop. Its watchers stay synced, so they need no history that a compaction could remove.
//!
//! The ranges are first routed to both loops. The stream takes the events that were posted to the old loop until then,
//! and gets the later ones on the new loop. An event that reaches both is below the cursor the second time.

use base::mutants::fault;
use base::threads::lock;
use net::front::loops::LoopId;

use super::hub::Hub;

impl Hub {
    /// Call it on the thread of `from`.
    pub(super) fn move_stream(&self, number: u64, from: LoopId, to: LoopId) {
        let _moving = lock(&self.moving);
        // The new loop handles no post until it has the stream.
        let mut new = self.state(to);
        self.state(from).streams[&number]
            .watchers
            .values()
            .for_each(|watcher| self.router.add(to, &watcher.range));
        // A batch that is being routed may have missed these ranges.
        let routed = self.routing(|router| router.routed());
        fault!(WatchFault::MoveLeavesPosts, self.router.drain(from, drop));
        self.deliver_posts(from);

        let mut old = self.state(from);
        let mut stream = old.streams.remove(&number).expect("the stream is registered while it lives");
        old.await_progress.remove(&number);
        if !stream.watchers.is_empty() {
            // A loop's first watcher may have advanced it past batches that are not routed yet.
            let seen = old.seen.max(routed);
            fault!(WatchFault::MoveSkipsAhead, let seen = seen.max(new.seen));
            new.seen = if new.index.is_empty() { seen } else { new.seen.min(seen) };
        }
        for (watch_id, watcher) in &mut stream.watchers {
            old.index.unregister(&watcher.range, watcher.registration);
            self.router.remove(from, &watcher.range);
            watcher.registration = new.index.register(&watcher.range, (number, *watch_id));
            fault!(WatchFault::MoveDoublesEvents, continue);
            watcher.open = None;
        }
        stream.loop_id = to;
        stream.waker.wake();
        new.streams.insert(number, stream);
    }
}
