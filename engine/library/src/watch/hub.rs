//! Passes the applied changes to the watchers of their keys.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use bytes::Bytes;
use engine::{Change, ChangeKind, KeyRange};
use state::local::{self, ChangeSink};
use state::watch_index::{Index, Registration};

use crate::limits::{MAX_QUEUED_BYTES, MAX_QUEUED_CHANGES};
use crate::{Error, Revision};

/// A waker runs the program's code, so none is woken or dropped under this lock.
#[derive(Default)]
pub(crate) struct Hub(Mutex<HubState>);

#[derive(Default)]
struct HubState {
    index: Index<WatchId>,
    /// By [`WatchId`].
    watchers: Vec<WatcherState>,
    /// The ids of dropped watchers, for new ones.
    vacant: Vec<WatchId>,
    /// All changes up to this revision have been published.
    revision: Revision,
    /// Why no more changes follow.
    end: Option<Error>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct WatchId(usize);

/// The state of one watcher.
#[derive(Default)]
struct WatcherState {
    registration: Registration,
    /// The watcher does not want changes up to this revision.
    after: Revision,
    /// Whole revisions, in order.
    queue: VecDeque<QueuedChange>,
    queued_bytes: usize,
    /// These revisions follow those in the queue.
    unread: Option<Unread>,
    waker: Option<Waker>,
}

pub(super) struct QueuedChange {
    pub(super) revision: Revision,
    pub(super) kind: ChangeKind,
    /// An encoded `mvccpb.KeyValue`.
    pub(super) record: Bytes,
}

/// The revisions that a watcher must read from the history, both inclusive.
#[derive(Clone, Copy)]
pub(super) struct Unread {
    pub(super) first: Revision,
    pub(super) last: Revision,
}

/// What a watcher has to do next.
pub(super) enum Next {
    Queued(VecDeque<QueuedChange>),
    ReadHistory(Unread),
    Wait,
    End(Error),
}

impl Hub {
    pub(crate) fn opened_at(&self, revision: Revision) {
        let mut state = self.lock();
        state.revision = state.revision.max(revision);
    }

    pub(crate) fn has_watchers(&self) -> bool {
        !self.lock().index.is_empty()
    }

    /// Without `after`, the watch starts after all that is published or `visible` to readers. Also returns the
    /// revisions that the watcher must read from the history.
    pub(super) fn register(
        &self,
        range: &KeyRange,
        after: Option<Revision>,
        visible: Revision,
    ) -> (WatchId, Option<Unread>) {
        let mut state = self.lock();
        let after = after.unwrap_or(state.revision.max(visible));
        let id = state.vacant.pop().unwrap_or_else(|| {
            state.watchers.push(WatcherState::default());
            WatchId(state.watchers.len() - 1)
        });
        let unread = (after < state.revision).then(|| Unread { first: after + 1, last: state.revision });
        let registration = state.index.register(range, id);
        state.watchers[id.0] = WatcherState { registration, after, unread, ..WatcherState::default() };
        (id, unread)
    }

    pub(super) fn unregister(&self, range: &KeyRange, id: WatchId) {
        let mut state = self.lock();
        state.vacant.push(id);
        let watcher = std::mem::take(&mut state.watchers[id.0]);
        state.index.unregister(range, watcher.registration);
        // The watcher's waker is dropped after the lock is released.
        drop(state);
    }

    /// After [`Next::Wait`], `waker` is woken when there is something to do.
    pub(super) fn next(&self, id: WatchId, mut waker: Option<Waker>) -> Next {
        let state = &mut *self.lock();
        let watcher = &mut state.watchers[id.0];

        // A poisoned store ends the watch at once. A closed store first delivers the remaining changes.
        if let Some(error) = &state.end
            && *error != Error::Closed
        {
            return Next::End(error.clone());
        }
        if !watcher.queue.is_empty() {
            watcher.queued_bytes = 0;
            return Next::Queued(std::mem::take(&mut watcher.queue));
        }
        if let Some(unread) = watcher.unread {
            return Next::ReadHistory(unread);
        }
        if let Some(closed) = &state.end {
            return Next::End(closed.clone());
        }

        // The old waker moves into the parameter, which is dropped after the lock's guard.
        std::mem::swap(&mut watcher.waker, &mut waker);
        Next::Wait
    }

    /// Records that the watcher has read the history up to `revision`.
    pub(super) fn advance(&self, id: WatchId, revision: Revision) {
        let watcher = &mut self.lock().watchers[id.0];
        watcher.unread = match watcher.unread {
            Some(Unread { last, .. }) if revision < last => Some(Unread { first: revision + 1, last }),
            _ => None,
        };
    }

    /// The newest revision up to which the hub has nothing more for the watcher.
    pub(super) fn delivered(&self, id: WatchId) -> Revision {
        let state = self.lock();
        let watcher = &state.watchers[id.0];
        if let Some(change) = watcher.queue.front() {
            change.revision - 1
        } else if let Some(unread) = watcher.unread {
            unread.first - 1
        } else {
            state.revision.max(watcher.after)
        }
    }

    fn lock(&self) -> MutexGuard<'_, HubState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ChangeSink for Hub {
    fn publish(&self, changes: &mut Vec<Change>) {
        let mut wakers = Vec::new();
        let mut state = self.lock();
        let HubState { index, watchers, revision, .. } = &mut *state;
        if let Some(last) = changes.last() {
            *revision = last.revision.main;
        }
        for change in changes.iter() {
            let mut copy = None;
            index.stab(&change.key, |id| {
                let watcher = &mut watchers[id.0];
                if change.revision.main > watcher.after {
                    watcher.push(change, &mut copy);
                    wakers.extend(watcher.waker.take());
                }
            });
        }
        drop(state);
        for waker in wakers {
            waker.wake();
        }
    }

    fn skip(&self, revision: i64) -> bool {
        let mut state = self.lock();
        let has_no_watchers = state.index.is_empty();
        if has_no_watchers {
            state.revision = revision;
        }
        has_no_watchers
    }

    fn ended(&self, error: &local::Error) {
        let mut state = self.lock();
        state.end = Some(Error::from_member(error.clone()));
        let wakers: Vec<_> = state.watchers.iter_mut().filter_map(|watcher| watcher.waker.take()).collect();
        drop(state);
        for waker in wakers {
            waker.wake();
        }
    }
}

impl WatcherState {
    /// All watchers of the change share `copy`. The original record would keep a much larger buffer alive.
    fn push(&mut self, change: &Change, copy: &mut Option<Bytes>) {
        let revision = change.revision.main;
        if let Some(unread) = &mut self.unread {
            // A queued change would overtake those in the history.
            unread.last = revision;
            return;
        }

        let has_room = self.queue.len() < MAX_QUEUED_CHANGES
            && self.queued_bytes + change.record.len() <= MAX_QUEUED_BYTES;
        if has_room {
            let record = copy.get_or_insert_with(|| Bytes::copy_from_slice(&change.record)).clone();
            self.queued_bytes += record.len();
            self.queue.push_back(QueuedChange { revision, kind: change.kind, record });
            return;
        }

        // The queue has only whole revisions, so all of this one is left to the history.
        while let Some(partial) = self.queue.pop_back_if(|queued| queued.revision == revision) {
            self.queued_bytes -= partial.record.len();
        }
        self.unread = Some(Unread { first: revision, last: revision });
    }
}
