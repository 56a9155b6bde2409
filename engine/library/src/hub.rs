//! Passes the applied changes to the watchers of their keys.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::task::Waker;

use base::threads::lock;
use base::thresholds::crossed;
use bytes::Bytes;
use engine::{Change, ChangeKind, KeyRange};
use state::watch_index::{Index, Registration};

use crate::thresholds::{MAX_QUEUED_BYTES, MAX_QUEUED_CHANGES, WATCHED_KEYS_PER_LOCK};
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
    /// The last revision whose changes are only in the history. While it is above `revision`, its watchers are sought.
    in_history: Revision,
    /// A compaction at this revision is done or in flight.
    compacting_to: Revision,
    /// Why no more changes follow.
    end: Option<Error>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct WatchId(usize);

/// The state of one watcher.
#[derive(Default)]
struct WatcherState {
    registration: Registration,
    /// The watcher does not want changes up to this revision, or has them in `unread`.
    after: Revision,
    /// Whole revisions, in order.
    queue: VecDeque<QueuedChange>,
    queued_bytes: usize,
    /// These revisions follow those in the queue.
    unread: Option<Unread>,
    /// It reads the previous values of its events from the history, also of those that it has in memory.
    wants_previous: bool,
    /// The first revision in the watcher's own buffer, or an earlier one. Only up to date with `wants_previous`.
    buffered: Option<Revision>,
    waker: Option<Waker>,
}

pub(crate) struct QueuedChange {
    pub(crate) revision: Revision,
    pub(crate) kind: ChangeKind,
    /// An encoded `mvccpb.KeyValue`.
    pub(crate) record: Bytes,
}

/// The revisions that a watcher must read from the history, both inclusive.
#[derive(Clone, Copy)]
pub(crate) struct Unread {
    pub(crate) first: Revision,
    pub(crate) last: Revision,
}

/// What a watcher has to do next.
pub(crate) enum Next {
    Queued(VecDeque<QueuedChange>),
    ReadHistory(Unread),
    Wait,
    End(Error),
}

impl Hub {
    /// Call it after the replay of the log.
    pub(crate) fn opened(&self, revision: Revision) {
        lock(&self.0).revision = revision;
    }

    pub(crate) fn has_watchers(&self) -> bool {
        !lock(&self.0).index.is_empty()
    }

    /// Whether a watcher of a closed store has events left for which it must read the history.
    pub(crate) fn needs_history(&self) -> bool {
        let state = lock(&self.0);
        let needs = |watcher: &WatcherState| {
            watcher.unread.is_some() || (watcher.wants_previous && !watcher.queue.is_empty())
        };
        state.end == Some(Error::Closed) && state.watchers.iter().any(needs)
    }

    /// Without `after`, the watch starts after all that is published or `visible` to readers. Also returns the
    /// revisions that the watcher must read from the history, and fails if it is too late to hold them.
    pub(crate) fn register(
        &self,
        range: &KeyRange,
        after: Option<Revision>,
        visible: Revision,
    ) -> Result<(WatchId, Option<Unread>), Error> {
        let mut state = lock(&self.0);
        if after.is_some_and(|after| after < state.compacting_to) {
            return Err(Error::Compacted { oldest: state.compacting_to });
        }
        let after = after.unwrap_or(state.revision.max(visible));
        let id = state.vacant.pop().unwrap_or_else(|| {
            state.watchers.push(WatcherState::default());
            WatchId(state.watchers.len() - 1)
        });
        // The search for the watchers of a revision in the history may have passed this range already.
        let published = state.revision.max(state.in_history);
        let unread = (after < published).then(|| Unread { first: after + 1, last: published });
        let after = after.max(published);
        let registration = state.index.register(range, id);
        state.watchers[id.0] = WatcherState { registration, after, unread, ..WatcherState::default() };
        Ok((id, unread))
    }

    /// From now on, the watcher holds the history from before its events. `buffered` is the first revision in its buffer.
    pub(crate) fn hold_previous(&self, id: WatchId, buffered: Option<Revision>) {
        let watcher = &mut lock(&self.0).watchers[id.0];
        watcher.wants_previous = true;
        watcher.buffered = buffered;
    }

    /// The oldest revision from `floor` on that a watcher holds, or `target` if that is older.
    pub(crate) fn oldest_held(&self, target: Revision, floor: Revision) -> Revision {
        lock(&self.0).oldest_held(target, floor)
    }

    /// Like [`Hub::oldest_held`]. From now on, no watch can begin before the result.
    pub(crate) fn begin_compaction(&self, target: Revision, floor: Revision) -> Revision {
        let mut state = lock(&self.0);
        let allowed = state.oldest_held(target, floor);
        state.compacting_to = state.compacting_to.max(allowed);
        allowed
    }

    pub(crate) fn cancel_compaction(&self) {
        lock(&self.0).compacting_to = 0;
    }

    pub(crate) fn unregister(&self, range: &KeyRange, id: WatchId) {
        let mut state = lock(&self.0);
        state.vacant.push(id);
        let watcher = std::mem::take(&mut state.watchers[id.0]);
        state.index.unregister(range, watcher.registration);
        // The watcher's waker is dropped after the lock is released.
        drop(state);
    }

    /// After [`Next::Wait`], `waker` is woken when there is something to do.
    pub(crate) fn next(&self, id: WatchId, mut waker: Option<Waker>) -> Next {
        let state = &mut *lock(&self.0);
        let watcher = &mut state.watchers[id.0];

        // A poisoned store ends the watch at once. A closed store first delivers the remaining changes.
        if let Some(error) = &state.end
            && *error != Error::Closed
        {
            return Next::End(error.clone());
        }
        if !watcher.queue.is_empty() {
            watcher.queued_bytes = 0;
            watcher.buffered = watcher.queue.front().map(|change| change.revision);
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

    /// Records that the watcher has read the history up to `revision`. `buffered` is the first revision that it has found.
    pub(crate) fn advance(&self, id: WatchId, revision: Revision, buffered: Option<Revision>) {
        let watcher = &mut lock(&self.0).watchers[id.0];
        watcher.buffered = buffered;
        watcher.unread = match watcher.unread {
            Some(Unread { last, .. }) if revision < last => Some(Unread { first: revision + 1, last }),
            _ => None,
        };
    }

    /// The newest revision up to which the hub has nothing more for the watcher.
    pub(crate) fn delivered(&self, id: WatchId) -> Revision {
        let state = lock(&self.0);
        let watcher = &state.watchers[id.0];
        if let Some(change) = watcher.queue.front() {
            change.revision - 1
        } else if let Some(unread) = watcher.unread {
            unread.first - 1
        } else {
            state.revision.max(watcher.after)
        }
    }

    /// The last revision that the hub has taken.
    pub(crate) fn revision(&self) -> Revision {
        lock(&self.0).revision
    }

    /// Sends the watchers of a revision's keys to the history. The others must stay up to date, or a compaction could end
    /// their watches. The lock is released after each slice, because the revision may have millions of keys.
    fn find_watchers(&self, view: &engine::View, revision: Revision) -> Result<(), engine::Error> {
        let mut changes = view.changes(revision);
        let max_keys = WATCHED_KEYS_PER_LOCK.get();
        loop {
            let mut keys = Vec::with_capacity(max_keys);
            while keys.len() < max_keys
                && let Some(change) = changes.try_next()?
                && change.revision.main == revision
            {
                keys.push(change.key);
            }

            let mut state = lock(&self.0);
            let HubState { index, watchers, vacant, .. } = &mut *state;
            for key in &keys {
                index.stab(key, |id| watchers[id.0].add_unread(revision));
            }
            // A vacant state has the revision 0.
            let others = watchers.iter().filter(|watcher| watcher.after < revision).count();
            if keys.len() < max_keys || others == vacant.len() {
                return Ok(());
            }
            crossed!(WATCHED_KEYS_PER_LOCK, return Ok(()));
        }
    }
}

/// The calls of the thread that applies.
impl Hub {
    /// Takes all changes of a batch, in revision order. Readers see them, and their writers have no response yet.
    pub(crate) fn publish(&self, changes: &[Change]) {
        let mut wakers = Vec::new();
        let mut state = lock(&self.0);
        let HubState { index, watchers, revision, .. } = &mut *state;
        if let Some(last) = changes.last() {
            *revision = last.revision.main;
        }
        for change in changes {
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
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Moves on to `revision` if there is no watcher, and returns whether it has. The changes are then not needed.
    pub(crate) fn skip(&self, revision: Revision) -> bool {
        let mut state = lock(&self.0);
        let has_no_watchers = state.index.is_empty();
        if has_no_watchers {
            state.revision = revision;
        }
        has_no_watchers
    }

    /// For a revision whose changes are too many for [`Hub::publish`]. Watchers read them from the history.
    pub(crate) fn published_in_history(&self, reader: &engine::Reader, revision: Revision) {
        if self.skip(revision) {
            return;
        }
        lock(&self.0).in_history = revision;
        // After a direct load, or in a reader beside another process, the revision's keys may be unknown.
        let view = reader.view();
        let has_found_all =
            revision >= view.contents().oldest_change() && self.find_watchers(&view, revision).is_ok();
        drop(view);

        let mut state = lock(&self.0);
        state.revision = revision;
        let mut wakers = Vec::new();
        for watcher in &mut state.watchers {
            // Each watcher then meets the error itself, and reports it. A vacant state has the revision 0.
            if !has_found_all && watcher.after > 0 {
                watcher.add_unread(revision);
            }
            if watcher.unread.is_some() {
                wakers.extend(watcher.waker.take());
            }
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    #[cfg(test)]
    pub(crate) fn last_in_history(&self) -> Revision {
        lock(&self.0).in_history
    }

    /// Only the first call counts. Only after a failed read may a batch that was in flight still follow.
    pub(crate) fn end(&self, error: &Error) {
        let mut state = lock(&self.0);
        state.end.get_or_insert_with(|| error.clone());
        let wakers: Vec<_> = state.watchers.iter_mut().filter_map(|watcher| watcher.waker.take()).collect();
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl HubState {
    fn oldest_held(&self, target: Revision, floor: Revision) -> Revision {
        if self.index.is_empty() {
            return target;
        }
        let held = self.watchers.iter().filter_map(WatcherState::held).filter(|held| *held >= floor);
        // Readers see a revision before its watchers are known.
        held.fold(target.min(self.revision), Revision::min)
    }
}

impl WatcherState {
    /// The revision before the first one for which the watcher needs the history.
    fn held(&self) -> Option<Revision> {
        let in_memory = self.buffered.or(self.queue.front().map(|change| change.revision));
        let first = in_memory.filter(|_| self.wants_previous).or(self.unread.map(|unread| unread.first));
        first.map(|first| first - 1)
    }

    /// Only the first call for a revision counts, because the watcher may have read it by the second.
    fn add_unread(&mut self, revision: Revision) {
        if revision > self.after {
            self.after = revision;
            let first = self.unread.map_or(revision, |unread| unread.first);
            self.unread = Some(Unread { first, last: revision });
        }
    }

    /// All watchers of the change share `copy`. The original record would keep a much larger buffer alive.
    fn push(&mut self, change: &Change, copy: &mut Option<Bytes>) {
        let revision = change.revision.main;
        if let Some(unread) = &mut self.unread {
            // A queued change would overtake those in the history.
            unread.last = revision;
            return;
        }

        if self.queue.len() >= MAX_QUEUED_CHANGES.get() {
            crossed!(MAX_QUEUED_CHANGES, return);
        } else if self.queued_bytes + change.record.len() > MAX_QUEUED_BYTES.get() {
            crossed!(MAX_QUEUED_BYTES, return);
        } else {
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
