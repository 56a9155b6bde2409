//! Keeps a compaction from discarding what watchers and feeds have yet to read.
//!
//! Each of them holds the revision before its next event, which also has the previous values. A feed knows only its
//! position, so its next event is sought in the history. The compaction's entry moves the feed past the changes of other
//! keys. So a feed on a quiet range holds nothing, and one whose position is compacted has really missed an event.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use api::etcdserverpb::CompactionRequest;
use base::threads::lock;
use prost::Message as _;
use state::feeds::{Feed, FeedChange};
use state::kv::Operation;

use super::oldest_revision;
use crate::member::propose::Proposals;
use crate::member::request::{Origin, Request};
use crate::{Error, Revision, reserved};

pub(super) struct Holds {
    /// See [`MAX_HELD_BYTES`](crate::MAX_HELD_BYTES).
    max_bytes: u64,
    /// The target of a compaction that has stopped short of it, or 0.
    wanted: AtomicI64,
    /// Whether a watcher was the cause. It does not report its progress, so the compaction is tried again.
    waits_for_watcher: AtomicBool,
    last_retry: Mutex<Instant>,
}

/// How far the feeds let a compaction go.
struct FeedHolds {
    target: Revision,
    /// A feed that has lowered the target.
    holder: Option<String>,
    advances: Vec<FeedChange>,
}

impl Holds {
    pub(super) fn new(max_bytes: u64) -> Holds {
        let last_retry = Mutex::new(Instant::now());
        Holds { max_bytes, wanted: 0.into(), waits_for_watcher: false.into(), last_retry }
    }

    pub(super) fn wanted(&self) -> Revision {
        self.wanted.load(Relaxed)
    }

    #[inline]
    pub(super) fn waits_for_watcher(&self) -> bool {
        self.waits_for_watcher.load(Relaxed)
    }

    pub(super) fn is_retry_due(&self, interval: Duration) -> bool {
        let mut last_retry = lock(&self.last_retry);
        let is_due = self.waits_for_watcher() && last_retry.elapsed() >= interval;
        if is_due {
            *last_retry = Instant::now();
        }
        is_due
    }

    /// Compacts as far toward `target` as the holds allow. The compaction becomes durable with a later sync.
    pub(super) fn compact(
        &self,
        proposals: &Proposals,
        target: Revision,
        origin: Origin,
    ) -> Result<(), Error> {
        let shared = &*proposals.shared;
        let target = target.max(self.wanted.swap(0, Relaxed));
        let had_waited = self.waits_for_watcher.swap(false, Relaxed);
        // A feed that this view lacks is created at a revision from the target on.
        let view = shared.reader().view();
        let oldest = oldest_revision(&view);
        if target <= oldest {
            return Ok(());
        }

        let failed = |error| shared.read_failed(error);
        let floor = self.oldest_holdable(&view).map_err(failed)?;
        // The watchers come first too, so that the feeds do not read the history that those hold again and again.
        let by_watchers = shared.hub.oldest_held(target, floor);
        let feeds = FeedHolds::find(&view, by_watchers, floor).map_err(failed)?;
        drop(view);
        let allowed = shared.hub.begin_compaction(feeds.target, floor);
        if allowed < target {
            self.wanted.fetch_max(target, Relaxed);
        }
        if allowed < target && feeds.holder.is_none() {
            self.waits_for_watcher.store(true, Relaxed);
            if !had_waited {
                shared.timer.set_now();
            }
        }
        if allowed <= oldest {
            return Ok(());
        }
        propose(proposals, allowed, feeds.advances, |request| request.with_origin(origin).without_sync())
    }

    /// A hold of an older revision is ignored: it is compacted already, or beyond the limit.
    fn oldest_holdable(&self, view: &engine::View) -> Result<Revision, engine::Error> {
        let oldest = oldest_revision(view);
        if view.data_bytes() <= self.max_bytes {
            return Ok(oldest);
        }
        Ok(view.contents().revision_before_last_bytes(self.max_bytes)?.unwrap_or(oldest).max(oldest))
    }
}

/// Durably compacts at `revision`, unless a feed holds an older one.
pub(super) fn compact_exactly(proposals: &Proposals, revision: Revision) -> Result<(), Error> {
    let shared = &*proposals.shared;
    let view = shared.reader().view();
    let feeds = FeedHolds::find(&view, revision, 0).map_err(|error| shared.read_failed(error))?;
    drop(view);
    if let Some(name) = feeds.holder {
        let reason = format!(
            "the feed {name:?} needs the history from revision {}; acknowledge its events, or call Store::remove_feed",
            feeds.target
        );
        return Err(Error::Rejected { reason });
    }
    propose(proposals, revision, feeds.advances, |request| request)
}

fn propose(
    proposals: &Proposals,
    revision: Revision,
    advances: Vec<FeedChange>,
    adjust: impl for<'a> FnOnce(Request<'a>) -> Request<'a>,
) -> Result<(), Error> {
    let body = CompactionRequest { revision, physical: false }.encode_to_vec();
    match proposals.propose(adjust(Request::encoded(Operation::Compaction, &body).with_feeds(advances))) {
        // Another thread has compacted further.
        Ok(_) | Err(Error::Compacted { .. }) => Ok(()),
        Err(error) => {
            proposals.shared.hub.cancel_compaction();
            Err(error)
        }
    }
}

impl FeedHolds {
    /// Reads the history up to the first event of any feed. A hold of a revision below `floor` is ignored.
    fn find(view: &engine::View, target: Revision, floor: Revision) -> Result<FeedHolds, engine::Error> {
        let mut holds = FeedHolds { target, holder: None, advances: Vec::new() };
        let feeds = Feed::all(view.contents())?.into_iter();
        let mut behind: Vec<_> = feeds
            .filter(|(_, feed)| (oldest_revision(view)..target).contains(&feed.position))
            .map(|(name, feed)| (name, feed.position, feed.range()))
            .collect();
        let Some(first) = behind.iter().map(|(_, position, _)| position + 1).min() else { return Ok(holds) };

        // The result is stored, so it must not rest on unverified bytes.
        let mut changes = view.contents().verifying().changes(first);
        while !behind.is_empty()
            && let Some(change) = changes.try_next()?
            && change.revision.main <= holds.target
        {
            let before = change.revision.main - 1;
            behind.retain(|(name, position, range)| {
                if *position > before || !range.contains(change.key) || reserved::contains(change.key) {
                    return true;
                }
                if before >= floor {
                    holds.target = before;
                    holds.holder = Some(name.clone());
                }
                before >= floor
            });
        }
        let passed = behind.iter().filter(|(_, position, _)| *position < holds.target);
        holds.advances = passed.map(|(name, ..)| FeedChange::advance(name, holds.target)).collect();
        Ok(holds)
    }
}
