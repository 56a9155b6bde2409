//! Counts deleted values as history. A deletion writes few bytes, but its values stay on disk until it is compacted.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base::threads::lock;
use engine::ChangeKind;

use super::{RECORD_OVERHEAD_BYTES, STEPS, StepCounter, oldest_revision};
use crate::Revision;
use crate::hub::Hub;
use crate::member::MemberState;

/// The time that watchers get to read a large deletion from the history, before it is compacted.
const WATCHER_DELAY: Duration = Duration::from_secs(10);

/// Finds the compactions that deletions make due.
pub(crate) struct Deletions {
    /// The deleted bytes that the history may keep.
    keep: u64,
    counter: StepCounter,
    history: Mutex<History>,
    /// Compactions that may have to wait for watchers.
    due: Mutex<VecDeque<DueCompaction>>,
    /// Whether `due` has any, so that most writes need not take its lock.
    has_due: AtomicBool,
    /// Whether a compaction was ever due.
    pub(super) has_freed: AtomicBool,
}

struct DueCompaction {
    target: Revision,
    since: Instant,
}

/// The deletions since the last compaction.
#[derive(Default)]
struct History {
    /// The changes up to this revision are counted.
    counted: Revision,
    /// In the order of their revisions.
    groups: VecDeque<Group>,
}

/// Consecutive deletions, which are compacted together.
struct Group {
    last_revision: Revision,
    deleted_bytes: u64,
}

impl Deletions {
    pub(super) fn new(keep: u64, step: u64, opened_at: Revision) -> Arc<Deletions> {
        Arc::new(Deletions {
            keep,
            counter: StepCounter::new(step, opened_at),
            history: Mutex::default(),
            due: Mutex::default(),
            has_due: AtomicBool::new(false),
            has_freed: AtomicBool::new(false),
        })
    }

    /// Counts a revision that may have deleted keys. After each step it counts all deletions in the history, which
    /// include those of expired leases and of earlier runs.
    pub(super) fn count(&self, view: &engine::View, revision: Revision) -> Result<(), engine::Error> {
        if revision <= oldest_revision(view) {
            return Ok(());
        }
        let bytes = deleted_bytes(view, revision, self.counter.step)?;
        if self.counter.add(bytes).passes(self.counter.step)
            && let Some(target) = self.find_target(view)?
        {
            let mut due = lock(&self.due);
            due.push_back(DueCompaction { target, since: Instant::now() });
            self.has_due.store(true, Ordering::Relaxed);
            self.has_freed.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The revision to compact at now, if any.
    pub(super) fn take_due(&self, hub: &Hub) -> Option<Revision> {
        let target = self.due_target(hub)?;
        self.remove_due(target);
        Some(target)
    }

    /// Like [`Deletions::take_due`], without the delay for watchers.
    pub(super) fn take_all(&self) -> Option<Revision> {
        lock(&self.due).drain(..).map(|compaction| compaction.target).max()
    }

    fn due_target(&self, hub: &Hub) -> Option<Revision> {
        if !self.has_due.load(Ordering::Relaxed) {
            return None;
        }
        let delay = if hub.has_watchers() { WATCHER_DELAY } else { Duration::ZERO };
        let due = lock(&self.due);
        let ready = due.iter().filter(|compaction| compaction.since.elapsed() >= delay);
        ready.map(|compaction| compaction.target).max()
    }

    fn remove_due(&self, compacted: Revision) {
        let mut due = lock(&self.due);
        due.retain(|compaction| compaction.target > compacted);
        self.has_due.store(!due.is_empty(), Ordering::Relaxed);
    }

    /// The first revision after which at most `keep` bytes were deleted, unless that is the oldest one.
    fn find_target(&self, view: &engine::View) -> Result<Option<Revision>, engine::Error> {
        let mut history = lock(&self.history);
        let oldest = oldest_revision(view);
        history.groups.retain(|group| group.last_revision > oldest);

        // Count the deletions since the last call, each revision once.
        let mut counted = history.counted.max(oldest);
        let mut changes = view.changes(counted + 1);
        while let Some(change) = changes.try_next()? {
            if change.kind == ChangeKind::Delete && change.revision.main > counted {
                counted = change.revision.main;
                // A revision that exceeds `keep` is compacted whatever its size is.
                let bytes = deleted_bytes(view, counted, self.keep.saturating_add(1))?;
                history.add(counted, bytes, self.counter.step / STEPS);
            }
        }
        history.counted = counted.max(view.revision());

        Ok(history.remove_oldest_above(self.keep))
    }
}

impl History {
    /// Small deletions share a group of less than `max_group_bytes`, which keeps the groups few.
    fn add(&mut self, revision: Revision, bytes: u64, max_group_bytes: u64) {
        match self.groups.back_mut() {
            Some(group) if group.deleted_bytes + bytes < max_group_bytes => {
                group.last_revision = revision;
                group.deleted_bytes += bytes;
            }
            _ => self.groups.push_back(Group { last_revision: revision, deleted_bytes: bytes }),
        }
    }

    /// Removes the oldest groups until at most `keep` bytes are left. Returns the last revision that it has removed.
    fn remove_oldest_above(&mut self, keep: u64) -> Option<Revision> {
        let mut total: u64 = self.groups.iter().map(|group| group.deleted_bytes).sum();
        let mut last_removed = None;
        while total > keep
            && let Some(group) = self.groups.pop_front()
        {
            total -= group.deleted_bytes;
            last_removed = Some(group.last_revision);
        }
        last_removed
    }
}

impl Deletions {
    /// For the thread `graven-store`, which compacts while no caller writes. `expired` has the revisions at which leases
    /// have expired since the last call. Returns the time until a compaction may be due again.
    pub(crate) fn run(
        &self,
        shared: &MemberState,
        expired: &[Revision],
        compact: impl Fn(Revision),
    ) -> Result<Option<Duration>, engine::Error> {
        for revision in expired {
            self.count(&shared.reader().view(), *revision)?;
        }

        // It stays due meanwhile, so that a write that finds it due does not return before the compaction.
        if let Some(target) = self.due_target(&shared.hub) {
            if target > oldest_revision(&shared.reader().view()) {
                compact(target);
            }
            self.remove_due(target);
        }

        let due = lock(&self.due);
        Ok(due.front().map(|next| WATCHER_DELAY.saturating_sub(next.since.elapsed())))
    }
}

/// The size of the records that a revision has deleted. It stops counting at `enough`.
fn deleted_bytes(view: &engine::View, revision: Revision, enough: u64) -> Result<u64, engine::Error> {
    let mut changes = view.changes(revision);
    let mut bytes = 0;
    while bytes < enough
        && let Some(change) = changes.try_next()?
        && change.revision.main == revision
    {
        if change.kind == ChangeKind::Delete
            && let Some(value_len) = changes.previous_value_len(&change)?
        {
            bytes += (change.key.len() + value_len) as u64 + RECORD_OVERHEAD_BYTES;
        }
    }
    Ok(bytes)
}
