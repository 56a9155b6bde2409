//! Counts deleted values as history. A deletion writes few bytes, but its values stay on disk until it is compacted.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use engine::ChangeKind;
use state::local::DeletionPolicy;
use threads::lock;

use super::{RECORD_OVERHEAD_BYTES, STEPS, StepCounter};
use crate::Revision;
use crate::view::oldest_revision;
use crate::watch::Hub;

/// The time that watchers get to read a large deletion from the history, before it is compacted.
const WATCHER_DELAY: Duration = Duration::from_secs(10);

pub(crate) struct Deletions {
    keep: u64,
    hub: Arc<Hub>,
    counter: StepCounter,
    history: Mutex<History>,
    /// Compactions that wait for watchers, and since when.
    due: Mutex<VecDeque<(Revision, Instant)>>,
    has_due: AtomicBool,
    /// Whether a compaction was ever due.
    pub(super) has_freed: AtomicBool,
}

/// The deletions since the last compaction.
#[derive(Default)]
struct History {
    /// The changes up to this revision are counted.
    counted: Revision,
    /// The last revision and the deleted bytes of each group of revisions, in order.
    groups: VecDeque<(Revision, u64)>,
}

impl Deletions {
    pub(super) fn new(keep: u64, step: u64, opened_at: Revision, hub: &Arc<Hub>) -> Arc<Deletions> {
        Arc::new(Deletions {
            keep,
            hub: Arc::clone(hub),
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
        if self.counter.passes_step(bytes)
            && let Some(target) = self.find_target(view)?
        {
            let mut due = lock(&self.due);
            due.push_back((target, Instant::now()));
            self.has_due.store(true, Ordering::Relaxed);
            self.has_freed.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The revision to compact at now, if any.
    pub(super) fn take_due(&self) -> Option<Revision> {
        self.due_target().inspect(|target| self.remove_due(*target))
    }

    /// Like [`Deletions::take_due`], without the delay for watchers.
    pub(super) fn take_all(&self) -> Option<Revision> {
        lock(&self.due).drain(..).map(|(target, _)| target).max()
    }

    fn due_target(&self) -> Option<Revision> {
        if !self.has_due.load(Ordering::Relaxed) {
            return None;
        }
        let delay = if self.hub.has_watchers() { WATCHER_DELAY } else { Duration::ZERO };
        lock(&self.due).iter().filter(|(_, since)| since.elapsed() >= delay).map(|(target, _)| *target).max()
    }

    fn remove_due(&self, compacted: Revision) {
        let mut due = lock(&self.due);
        due.retain(|(target, _)| *target > compacted);
        self.has_due.store(!due.is_empty(), Ordering::Relaxed);
    }

    /// The first revision after which at most `keep` bytes were deleted, unless that is the oldest one.
    fn find_target(&self, view: &engine::View) -> Result<Option<Revision>, engine::Error> {
        let (mut history, oldest) = (lock(&self.history), oldest_revision(view));
        history.groups.retain(|(revision, _)| *revision > oldest);
        let mut counted = history.counted.max(oldest);
        let mut changes = view.changes(counted + 1);
        while let Some(change) = changes.try_next()? {
            if change.kind == ChangeKind::Delete && change.revision.main > counted {
                counted = change.revision.main;
                let bytes = deleted_bytes(view, counted, self.keep.saturating_add(1))?;
                let small = self.counter.step / STEPS;
                match history.groups.back_mut() {
                    Some(group) if group.1 + bytes < small => *group = (counted, group.1 + bytes),
                    _ => history.groups.push_back((counted, bytes)),
                }
            }
        }
        history.counted = counted.max(view.revision());
        let mut total = history.groups.iter().map(|(_, bytes)| bytes).sum::<u64>();
        let mut target = None;
        while total > self.keep
            && let Some((revision, bytes)) = history.groups.pop_front()
        {
            total = total - bytes;
            target = Some(revision);
        }
        Ok(target)
    }
}

impl DeletionPolicy for Deletions {
    fn run(
        &self,
        reader: &engine::Reader,
        expired: &[Revision],
        compact: &dyn Fn(Revision),
    ) -> Result<Option<Duration>, engine::Error> {
        expired.iter().try_for_each(|revision| self.count(&reader.view(), *revision))?;
        // It stays due meanwhile, so that a write that finds it due does not return before the compaction.
        if let Some(target) = self.due_target() {
            if target > oldest_revision(&reader.view()) {
                compact(target);
            }
            self.remove_due(target);
        }
        Ok(lock(&self.due).front().map(|(_, since)| WATCHER_DELAY.saturating_sub(since.elapsed())))
    }
}

/// The size of the records that a revision has deleted. It stops counting at `enough`.
fn deleted_bytes(view: &engine::View, revision: Revision, enough: u64) -> Result<u64, engine::Error> {
    let mut changes = view.changes(revision);
    let mut bytes = 0;
    while bytes < enough
        && let Some(change) = changes.try_next()?.filter(|change| change.revision.main == revision)
    {
        if change.kind == ChangeKind::Delete
            && let Some(deleted) = view.get(change.key, revision - 1)?
        {
            bytes += (change.key.len() + deleted.value_len()?) as u64 + RECORD_OVERHEAD_BYTES;
        }
    }
    Ok(bytes)
}
