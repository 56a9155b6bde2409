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
pub(crate) struct Hub(Mutex<State>);

#[derive(Default)]
struct State {
    index: Index<WatchId>,
    slots: Vec<Slot>,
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
struct Slot {
    registration: Registration,
    /// The watcher does not want changes up to this revision.
    after: Revision,
    /// Whole revisions, in order.
    queue: VecDeque<QueuedChange>,
    queued_bytes: usize,
    /// Follows the queue.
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
            state.slots.push(Slot::default());
            WatchId(state.slots.len() - 1)
        });
        let unread = (after < state.revision).then(|| Unread { first: after + 1, last: state.revision });
        let registration = state.index.register(range, id);
        state.slots[id.0] = Slot { registration, after, unread, ..Slot::default() };
        (id, unread)
    }

    pub(super) fn unregister(&self, range: &KeyRange, id: WatchId) {
        let mut state = self.lock();
        state.vacant.push(id);
        let slot = std::mem::take(&mut state.slots[id.0]);
        state.index.unregister(range, slot.registration);
        drop(state);
    }

    /// After [`Next::Wait`], `waker` is woken when there is something to do.
    pub(super) fn next(&self, id: WatchId, mut waker: Option<Waker>) -> Next {
        let state = &mut *self.lock();
        let slot = &mut state.slots[id.0];
        match &state.end {
            Some(error) if *error != Error::Closed => Next::End(error.clone()),
            _ if !slot.queue.is_empty() => {
                slot.queued_bytes = 0;
                Next::Queued(std::mem::take(&mut slot.queue))
            }
            _ if let Some(unread) = slot.unread => Next::ReadHistory(unread),
            Some(closed) => Next::End(closed.clone()),
            None => {
                // Parameters are dropped after the lock's guard.
                std::mem::swap(&mut slot.waker, &mut waker);
                Next::Wait
            }
        }
    }

    /// Records that the watcher has read the history up to `revision`.
    pub(super) fn advance(&self, id: WatchId, revision: Revision) {
        let slot = &mut self.lock().slots[id.0];
        let rest = slot.unread.map(|unread| Unread { first: revision + 1, ..unread });
        slot.unread = rest.filter(|rest| rest.first <= rest.last);
    }

    /// The newest revision up to which the hub has nothing more for the watcher.
    pub(super) fn delivered(&self, id: WatchId) -> Revision {
        let state = self.lock();
        let slot = &state.slots[id.0];
        let next =
            slot.queue.front().map(|change| change.revision).or(slot.unread.map(|unread| unread.first));
        next.map_or(state.revision.max(slot.after), |next| next - 1)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ChangeSink for Hub {
    fn publish(&self, changes: &mut Vec<Change>) {
        let mut wakers = Vec::new();
        let mut state = self.lock();
        let State { index, slots, revision, .. } = &mut *state;
        *revision = changes.last().map_or(*revision, |change| change.revision.main);
        for change in changes.iter() {
            let mut copy = None;
            index.stab(&change.key, |id| {
                let slot = &mut slots[id.0];
                if change.revision.main > slot.after {
                    slot.push(change, &mut copy);
                    wakers.extend(slot.waker.take());
                }
            });
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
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
        let wakers: Vec<_> = state.slots.iter_mut().filter_map(|slot| slot.waker.take()).collect();
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Slot {
    /// All watchers of the change share `copy`. The original record would keep a much larger buffer alive.
    fn push(&mut self, change: &Change, copy: &mut Option<Bytes>) {
        let revision = change.revision.main;
        if let Some(unread) = &mut self.unread {
            unread.last = revision;
        } else if self.queue.len() < MAX_QUEUED_CHANGES
            && self.queued_bytes + change.record.len() <= MAX_QUEUED_BYTES
        {
            let record = copy.get_or_insert_with(|| Bytes::copy_from_slice(&change.record)).clone();
            self.queued_bytes += record.len();
            self.queue.push_back(QueuedChange { revision, kind: change.kind, record });
        } else {
            while let Some(partial) = self.queue.pop_back_if(|queued| queued.revision == revision) {
                self.queued_bytes -= partial.record.len();
            }
            self.unread = Some(Unread { first: revision, last: revision });
        }
    }
}
