//! Keeps the history that a compaction removes, for watchers that the member itself has made fall behind.
//!
//! A large revision, a lack of memory or an uncached page sends a watcher to the history although its client reads. etcd
//! would have its events in memory, where no compaction reaches them. So apply posts each compaction to the loops, in
//! order with the events, and with the views that still have the history. A *delayed* stream holds on to those until it
//! has caught up. It reads no history while the store has a compaction whose post is still to come.
//!
//! A view keeps memory and disk space. So apply takes the views back once no stream has used them for a while, or when
//! they expire like those of long ranges. Their watchers are then canceled as compacted.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use base::threads::lock;
use engine::View;

use crate::limits::UNREAD_RESPONSE_TIMEOUT;

pub(crate) struct Compaction {
    pub(super) revision: i64,
    /// Each with the first revision whose changes it has.
    views: Mutex<Vec<(i64, View)>>,
    is_used: AtomicBool,
}

impl Compaction {
    /// `before` and `after` are the views around the batch with the compaction. Only maintenance removes records, so
    /// `after` has all changes of that batch.
    pub(crate) fn in_batch(before: View, after: View) -> Arc<Compaction> {
        let (revision, first_of_batch) = (after.contents().compact_revision(), before.revision() + 1);
        Compaction::new(revision, vec![(before.contents().oldest_change(), before), (first_of_batch, after)])
    }

    /// The compaction of a snapshot, whose earlier history this member has never had.
    pub(crate) fn in_snapshot(revision: i64) -> Arc<Compaction> {
        Compaction::new(revision, Vec::new())
    }

    fn new(revision: i64, views: Vec<(i64, View)>) -> Arc<Compaction> {
        Arc::new(Compaction { revision, views: Mutex::new(views), is_used: AtomicBool::new(false) })
    }

    /// A view with the changes of `revision`, if the compaction has removed them or their previous values.
    pub(crate) fn view_with(&self, revision: i64) -> Option<View> {
        let views = lock(&self.views);
        let found = views.iter().find(|(first, view)| (*first..=view.revision()).contains(&revision));
        found.filter(|_| revision <= self.revision).map(|(_, view)| view.clone())
    }

    /// A stream that holds the views has advanced.
    pub(crate) fn mark_used(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }
}

/// The compactions whose views a stream may still hold, each with the time of its last use.
#[derive(Default)]
pub(crate) struct HeldCompactions(Vec<(Weak<Compaction>, Option<Instant>)>);

impl HeldCompactions {
    pub(crate) fn add(&mut self, compaction: &Arc<Compaction>) {
        self.0.push((Arc::downgrade(compaction), None));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Drops the views that have expired, or that no stream uses.
    pub(crate) fn release(&mut self, now: impl Fn() -> Instant) {
        self.0.retain_mut(|(compaction, used_at)| {
            let Some(compaction) = compaction.upgrade() else { return false };
            if compaction.is_used.swap(false, Ordering::Relaxed) {
                *used_at = None;
            }
            let now = now();
            let is_unused = now >= *used_at.get_or_insert(now) + UNREAD_RESPONSE_TIMEOUT;
            let mut views = lock(&compaction.views);
            views.retain(|(_, view)| !is_unused && !view.is_expired());
            !views.is_empty()
        });
    }
}
