//! The receiving end of a watch.

use std::collections::VecDeque;
use std::fmt;
use std::iter::FusedIterator;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use base::thresholds::crossed;
use bytes::Bytes;
use state::feeds::Feed;

use super::Event;
use crate::hub::{Next, QueuedChange, Unread, WatchId};
use crate::member::{Hold, MemberState, Parker, oldest_revision};
use crate::thresholds::{MAX_QUEUED_BYTES, MAX_QUEUED_CHANGES, SLICE_RECORDS};
use crate::{Error, Result, Revision, reserved};

/// Receives the changes of a range: each exactly once, in order, and as soon as readers see it. A change is then durable,
/// unless [`Options::sync_writes`](crate::Options::sync_writes) is off.
///
/// Every method that receives returns all events of the next revision that changed the range, so a batch is never seen
/// in part. The list is never empty. As an iterator, a watcher blocks, and ends when the store is closed.
///
/// A watcher never delays writes. If it falls behind by more than 1,024 changes or 256 KiB, it continues from the
/// history, which the store keeps for it under any [`Retention`](crate::Retention). Beyond that, its memory holds only
/// its events of one revision, which a large transaction can make many. A [`Feed`](crate::Feed) also outlasts a restart.
///
/// Its errors are final:
///
/// - [`Error::Compacted`] if it is behind by more than [`MAX_HELD_BYTES`](crate::MAX_HELD_BYTES), or if
///   [`Store::compact`](crate::Store::compact) has overtaken it. To recover, watch after a new view and read the range
///   from that view. A watcher that has received all changes of its range is never behind, unless it has begun
///   during a transaction of more than that size.
/// - [`Error::Closed`] when the store is closed and all events are received.
/// - The store's error, if the store is poisoned.
///
/// ```
/// use graven::KeyRange;
/// # let dir = tempfile::tempdir()?;
/// # let store = graven::Store::open(&dir)?;
///
/// store.put("config/color", "red")?;
/// let mut watcher = store.watch(KeyRange::prefix("config/"))?.with_previous();
/// store.put("config/color", "blue")?;
///
/// let events = watcher.recv()?; // or: watcher.recv_async().await?
/// assert_eq!(events[0].value().unwrap(), b"blue");
/// assert_eq!(events[0].previous().unwrap().value, b"red");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "dropping a watcher ends its watch"]
pub struct Watcher {
    member: Arc<MemberState>,
    id: WatchId,
    range: engine::KeyRange,
    /// The name of its feed, if it belongs to one.
    feed: Option<String>,
    wants_previous: bool,
    /// The length of a keyspace's prefix, which the keys of the events do not have.
    hidden_bytes: usize,
    /// Whole revisions, in order.
    buffer: VecDeque<QueuedChange>,
    /// The final error, and the revision that was reached before it.
    end: Option<(Error, Revision)>,
    /// While the buffer has changes whose previous values are in the history.
    hold: Option<Hold>,
}

enum Step {
    Events(Vec<Event>),
    /// A slice of the history had no events, and there may be more to read.
    Again,
    Wait,
}

impl Watcher {
    /// Watches after a revision, or from now on.
    pub(crate) fn new(
        member: &Arc<MemberState>,
        range: engine::KeyRange,
        after: Option<Revision>,
        feed: Option<&str>,
    ) -> Result<Watcher> {
        let hold = Hold::new(Arc::clone(member));
        hold.check_locked()?;
        let (id, unread) = member.hub.register(&range, after, member.reader().view().revision())?;
        let member = Arc::clone(member);
        let mut watcher = Watcher {
            member,
            id,
            range,
            feed: feed.map(str::to_owned),
            wants_previous: false,
            hidden_bytes: 0,
            buffer: VecDeque::new(),
            end: None,
            hold: None,
        };
        // A few writes to other keys since `after` must not leave an idle watcher behind.
        if let Some(unread) = unread {
            watcher.read_history(unread)?;
        }
        Ok(watcher)
    }

    pub(crate) fn without_prefix(mut self, hidden_bytes: usize) -> Watcher {
        self.hidden_bytes = hidden_bytes;
        self
    }

    /// Adds [`Event::previous`] to the events. It is read from the history, which the watcher holds for that.
    pub fn with_previous(mut self) -> Watcher {
        self.wants_previous = true;
        if self.member.check_process().is_ok() {
            self.hold = (!self.buffer.is_empty()).then(|| Hold::new(Arc::clone(&self.member)));
            self.member.hub.hold_previous(self.id, self.first_buffered());
        }
        self
    }

    fn first_buffered(&self) -> Option<Revision> {
        self.buffer.front().map(|change| change.revision)
    }

    /// Blocks until the range changes.
    pub fn recv(&mut self) -> Result<Vec<Event>> {
        Ok(self.recv_until(None)?.expect("a wait without a deadline ends with events"))
    }

    /// Like [`Watcher::recv`], but returns `None` after `timeout`.
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<Vec<Event>>> {
        self.recv_until(Instant::now().checked_add(timeout))
    }

    /// Like [`Watcher::recv`], but returns `None` if all changes so far are received.
    pub fn try_recv(&mut self) -> Result<Option<Vec<Event>>> {
        loop {
            match self.step(None)? {
                Step::Events(events) => return Ok(Some(events)),
                Step::Again => {}
                Step::Wait => return Ok(None),
            }
        }
    }

    /// Like [`Watcher::recv`], as a future for any async runtime. It is cancel safe: dropping it loses no event.
    pub async fn recv_async(&mut self) -> Result<Vec<Event>> {
        std::future::poll_fn(|context| self.poll_recv(context)).await
    }

    /// Like [`Watcher::recv_async`], for implementing a future or a stream. Only the waker of the last call is woken. A
    /// watcher that is behind reads a few thousand records per call.
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<Vec<Event>>> {
        match self.step(Some(context.waker()))? {
            Step::Events(events) => return Poll::Ready(Ok(events)),
            Step::Again => context.waker().wake_by_ref(),
            Step::Wait => {}
        }
        Poll::Pending
    }

    /// The revision up to which all changes of the range are received. It also advances with writes to other keys. To
    /// resume a watch later, pass it to [`Store::watch_after`](crate::Store::watch_after). In the child of a `fork`
    /// it may be 0.
    pub fn revision(&self) -> Revision {
        match (&self.end, self.buffer.front()) {
            (Some((_, reached)), _) => *reached,
            (None, Some(next)) => next.revision - 1,
            (None, None) if self.member.check_process().is_err() => 0,
            (None, None) => self.member.hub.delivered(self.id),
        }
    }

    fn recv_until(&mut self, deadline: Option<Instant>) -> Result<Option<Vec<Event>>> {
        let parker = Arc::<Parker>::default();
        let waker = Waker::from(Arc::clone(&parker));
        loop {
            let step = self.step(Some(&waker))?;
            let time_left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            match step {
                Step::Events(events) => return Ok(Some(events)),
                _ if time_left == Some(Duration::ZERO) => return Ok(None),
                Step::Again => {}
                Step::Wait => parker.park(time_left),
            }
        }
    }

    fn step(&mut self, waker: Option<&Waker>) -> Result<Step> {
        if let Some((error, _)) = &self.end {
            return Err(error.clone());
        }
        let hold = Hold::new(Arc::clone(&self.member));
        let step = self.try_step(waker, &hold);
        self.hold = (self.wants_previous && !self.buffer.is_empty() && step.is_ok()).then_some(hold);
        if let Err(error) = &step {
            self.end = Some((error.clone(), self.revision()));
        }
        step
    }

    fn try_step(&mut self, waker: Option<&Waker>, hold: &Hold) -> Result<Step> {
        self.member.check_process()?;
        if self.buffer.is_empty() {
            match self.member.hub.next(self.id, waker.cloned()) {
                Next::Queued(changes) => self.buffer = changes,
                Next::ReadHistory(unread) => self.read_history(unread)?,
                Next::Wait => return Ok(Step::Wait),
                Next::End(error) => return Err(error),
            }
        }
        let Some(revision) = self.first_buffered() else { return Ok(Step::Again) };
        if self.wants_previous {
            hold.check_locked()?;
        }
        let events = self.take_events(revision)?;
        Ok(if events.is_empty() { Step::Again } else { Step::Events(events) })
    }

    /// Removes the changes of the buffer's first revision, and returns their events.
    fn take_events(&mut self, revision: Revision) -> Result<Vec<Event>> {
        let changes = self.buffer.iter().take_while(|change| change.revision == revision);
        let events = changes.map(|change| Event::decode(change.kind, change.record.clone()));
        let mut events = events.collect::<Result<Vec<_>, _>>().map_err(|error| self.read_failed(error))?;
        let taken = events.len();
        events.retain(|event| !reserved::contains(event.key()));
        if self.wants_previous {
            self.read_previous(&mut events)?;
        }
        if self.hidden_bytes > 0 {
            for event in &mut events {
                event.remove_prefix(self.hidden_bytes);
            }
        }

        // The changes stay in the buffer until here, so that after an error `Watcher::revision` does not count them.
        self.buffer.drain(..taken);
        if self.buffer.is_empty() {
            // One large revision must not leave a large buffer behind.
            self.buffer = VecDeque::new();
        }
        if self.wants_previous {
            self.member.hub.hold_previous(self.id, self.first_buffered());
        }
        Ok(events)
    }

    /// Reads a slice of the history into the empty buffer. A revision is never split.
    fn read_history(&mut self, unread: Unread) -> Result<()> {
        // The program may store what it receives.
        let view = self.member.reader().view().verifying();
        if unread.first < view.contents().oldest_change() {
            return self.follow_feed(&view);
        }

        let mut found = VecDeque::new();
        let mut bytes = 0;
        let mut current = unread.first;
        let mut reached = unread.last;
        let mut changes = view.changes(unread.first);
        let mut buffer = Vec::new();
        let mut records = 0;
        while let Some(change) = changes.try_next().map_err(|error| self.read_failed(error))? {
            let revision = change.revision.main;
            if revision > unread.last {
                break;
            }
            let is_full = records >= SLICE_RECORDS.get()
                || found.len() >= MAX_QUEUED_CHANGES.get()
                || bytes >= MAX_QUEUED_BYTES.get();
            if is_full && revision != current {
                reached = revision - 1;
                crossed!(SLICE_RECORDS, reached = revision);
                break;
            }
            current = revision;
            records += 1;

            if self.range.contains(change.key) {
                let record = view.contents().read_change(&change, &mut buffer);
                let record = Bytes::copy_from_slice(record.map_err(|error| self.read_failed(error))?);
                bytes += record.len();
                found.push_back(QueuedChange { revision, kind: change.kind, record });
            }
        }

        self.buffer = found;
        self.member.hub.advance(self.id, reached, self.first_buffered());
        Ok(())
    }

    /// For a watcher that a compaction has overtaken. That has moved its feed too, unless the feed has lost an event.
    fn follow_feed(&self, view: &engine::View) -> Result<()> {
        let stored = self.feed.as_deref().map(|name| Feed::get(view.contents(), name)).transpose();
        match stored.map_err(|error| self.read_failed(error))?.flatten() {
            Some(feed) if feed.position >= view.contents().oldest_change() => {
                self.member.hub.advance(self.id, feed.position, None);
                Ok(())
            }
            _ => Err(Error::Compacted { oldest: oldest_revision(view) }),
        }
    }

    fn read_previous(&self, events: &mut [Event]) -> Result<()> {
        let view = self.member.reader().view().verifying();
        let oldest = oldest_revision(&view);
        for event in events.iter_mut().filter(|event| !event.creates_key()) {
            if event.revision() <= oldest {
                return Err(Error::Compacted { oldest });
            }
            event.read_previous(&view).map_err(|error| self.read_failed(error))?;
        }
        Ok(())
    }

    fn read_failed(&self, error: engine::Error) -> Error {
        self.member.read_failed(error)
    }
}

impl Iterator for Watcher {
    type Item = Result<Vec<Event>>;

    /// Like [`Watcher::recv`], but ends instead of returning [`Error::Closed`], and after any other error.
    fn next(&mut self) -> Option<Self::Item> {
        if self.end.is_some() {
            return None;
        }
        match self.recv() {
            Err(Error::Closed) => None,
            received => Some(received),
        }
    }
}

impl FusedIterator for Watcher {}

impl Drop for Watcher {
    fn drop(&mut self) {
        // In the child of a `fork`, the hub's lock may be held forever.
        if self.member.check_process().is_ok() {
            // Its end releases the lock of a closed store, if only this watcher has kept that.
            let _hold = Hold::new(Arc::clone(&self.member));
            self.member.hub.unregister(&self.range, self.id);
        }
    }
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watcher")
            .field("range", &self.range)
            .field("revision", &self.revision())
            .finish_non_exhaustive()
    }
}
