//! Unsynced watchers catch up by reading history from their cursor, one bounded slice at a time.

mod history_fetch;
mod stream_index;

use std::sync::atomic::Ordering;
use std::task::Poll;

use api::etcdserverpb::WatchResponse;
use base::mutants::fault;
use bytes::Bytes;
use engine::{ChangeKind, Contents, Revision, View};
use net::front::grpc::{Claim, Frame, LARGE_RESPONSE_BYTES, MemoryBudget, StreamOut};
use state::lost_revisions::LostRevisions;
use state::watch_index::Index;

use super::events::StoredEvent;
use super::hub::Hub;
use super::large_revision::{self, LargeRevision};
use super::response::{self, send_events};
use super::stream_state::{StreamState, Watcher};
pub(super) use history_fetch::HistoryFetch;
pub(super) use stream_index::{Candidates, StreamIndex};

/// The records read in one slice: about a millisecond.
const SLICE_RECORDS: usize = 4096;
/// The comparisons of a record with a watcher in one slice.
pub(super) const SLICE_COMPARISONS: usize = 64 * SLICE_RECORDS;
/// The bytes collected for one watcher in one slice.
pub(super) const SLICE_BYTES: usize = 512 * 1024;
/// The bytes for all watchers in one slice. A revision is never split, so a large one serves only some of the watchers.
const SLICE_TOTAL_BYTES: usize = 4 << 20;
/// Revisions in one response, as in etcd.
const SLICE_REVISIONS: usize = 1000;

/// Events are encoded, and then copied into their response.
pub(super) const COPIES: usize = 2;

/// The events of one slice, which are still in the store.
struct Selection<'v> {
    events: Vec<StoredEvent<'v>>,
    receivers: Vec<Receiver>,
    /// The sum over the receivers.
    bytes: usize,
    /// The last revision that was read.
    reached: i64,
    /// Set in place of the other fields if the next revision is left to `large_revision`.
    large_revision: Option<i64>,
}

struct Receiver {
    watch_id: i64,
    /// Indexes into `Selection::events`.
    events: Vec<usize>,
    bytes: usize,
}

/// Advances the unsynced watchers of a stream by one slice. They share one pass over the history. If the slice has to
/// wait for memory, it sends nothing and leaves its claim in `stream`.
pub(super) fn slice(
    hub: &Hub,
    newest: &View,
    number: u64,
    stream: &mut StreamState,
    index: &mut Index<(u64, i64)>,
    claim: Option<(Claim, usize)>,
    out: &mut StreamOut<'_>,
) -> Result<(), engine::Error> {
    cancel_lost(hub, newest.contents(), stream, index, out)?;
    cancel_compacted(hub, newest.contents().oldest_change(), stream, index, out);
    if !out.ready() || stream.is_fetching() {
        return Ok(());
    }
    let from = stream.unsynced_watchers().map(|(_, watcher)| watcher.next).min().unwrap_or(i64::MAX);
    // If apply has just taken the view back, the next slice cancels the watcher.
    let Some(view) = stream.view_with(from, newest) else { return Ok(()) };
    // Selecting a large revision is expensive, so a stream that waits does not repeat it at each wake.
    let mut earlier = None;
    if let Some((mut claim, bytes)) = claim {
        let Poll::Ready(result) = claim.poll_with_overdraft(bytes, &stream.waker.clone().into()) else {
            stream.claim = Some((claim, bytes));
            return Ok(());
        };
        earlier = result.ok().map(|granted| (granted, bytes.max(max_slice_bytes(&hub.budget))));
    }
    let Some(selection) = select_or_fetch(hub, &view, from, stream, StreamIndex { index, stream: number })?
    else {
        return Ok(());
    };
    if let Some(revision) = selection.large_revision {
        stream.large_revision = Some(Box::new(LargeRevision::new(hub, &view, stream, revision, out)));
        return Ok(());
    }
    // The watchers may have changed during the wait.
    let mut reservation = earlier.and_then(|(granted, bytes)| (selection.bytes <= bytes).then_some(granted));
    if reservation.is_none() && selection.bytes >= LARGE_RESPONSE_BYTES {
        let mut claim = hub.budget.claim();
        match claim.poll_with_overdraft(selection.bytes, &stream.waker.clone().into()) {
            Poll::Ready(Ok(granted)) => reservation = Some(granted),
            // The budget has shrunk since the selection, which the next slice repeats.
            Poll::Ready(Err(_)) => return Ok(()),
            Poll::Pending => {
                stream.claim = Some((claim, selection.bytes));
                return Ok(());
            }
        }
    }
    let is_oversized = selection.bytes > max_slice_bytes(&hub.budget);
    if let Some(reservation) = reservation.as_mut().filter(|_| !is_oversized) {
        // The second copy exists only briefly, so it is counted without waiting.
        reservation.resize(COPIES * selection.bytes);
    }
    send(hub, &selection, is_oversized, &view, stream, out)?;
    // From here on the connection counts the responses as unsent.
    drop(reservation);
    stream.unsynced.retain(|watch_id| {
        let watcher = stream.watchers.get_mut(watch_id).expect("a removed watcher leaves the set");
        if watcher.next > newest.revision() {
            watcher.synced = true;
            watcher.was_synced = true;
            hub.counters.lagging.fetch_sub(1, Ordering::Relaxed);
        }
        !watcher.synced
    });
    Ok(())
}

fn max_slice_bytes(budget: &MemoryBudget) -> usize {
    SLICE_TOTAL_BYTES.min(budget.limit() / 4)
}

/// `None` if the history is not cached. The stream is then woken when it is.
fn select_or_fetch<'v>(
    hub: &Hub,
    view: &'v View,
    from: i64,
    stream: &mut StreamState,
    index: StreamIndex<'_>,
) -> Result<Option<Selection<'v>>, engine::Error> {
    let fetched = stream.fetch.as_ref().and_then(|fetch| Some(fetch.from.main..=fetch.until()?));
    let fetched = fetched.filter(|fetched| fetched.contains(&from));
    let until = fetched.as_ref().map_or(i64::MAX, |fetched| *fetched.end());
    let select = |view| select(view, stream, index, &hub.budget, until);
    // The first slice after a fetch always runs, so a stream advances even if its pages are evicted at once.
    let is_first = fetched.is_some_and(|fetched| *fetched.start() == from);
    let selection =
        if is_first { Some(select(view.contents())) } else { view.contents().if_cached(select).ok() };
    if selection.is_none() {
        let from = Revision::new(from, 0);
        let watchers = stream.unsynced_watchers().map(|(_, watcher)| watcher);
        stream.fetch = Some(HistoryFetch::start(&hub.fetch, view.clone(), &stream.waker, from, watchers));
    }
    selection.transpose()
}

/// Finds the events of the next slice, up to revision `until`. If they exceed `max_slice_bytes`, they are one revision
/// for one receiver.
fn select<'v>(
    view: Contents<'v>,
    stream: &StreamState,
    index: StreamIndex<'_>,
    budget: &MemoryBudget,
    until: i64,
) -> Result<Selection<'v>, engine::Error> {
    let is_behind = |(_, watcher): &(i64, &Watcher)| watcher.next <= view.revision();
    let receiver = |(watch_id, watcher)| (Receiver { watch_id, events: Vec::new(), bytes: 0 }, watcher);
    let mut behind: Vec<(Receiver, &Watcher)> =
        stream.unsynced_watchers().filter(is_behind).map(receiver).collect();
    // The watchers at the end are the first to be left out, so those that are furthest behind always advance.
    behind.sort_by_key(|(_, watcher)| watcher.next);
    let reached = view.revision();
    let mut selection =
        Selection { events: Vec::new(), receivers: Vec::new(), bytes: 0, reached, large_revision: None };
    let Some(from) = behind.first().map(|(_, watcher)| watcher.next) else { return Ok(selection) };
    let (max_bytes, max_whole_bytes) = (max_slice_bytes(budget), large_revision::max_whole_bytes(budget));
    let mut candidates = Candidates::new(index, behind.iter().map(|(receiver, _)| receiver.watch_id));
    let (mut records, mut revisions, mut last, mut largest) = (0, 0, 0, 0);
    // The revision before `last`, and the first receiver's events and bytes up to it.
    let (mut previous, mut previous_events, mut previous_bytes) = (0, 0, 0);
    let mut changes = view.changes(from);
    while let Some(change) = changes.try_next()? {
        if change.revision.main != last {
            let is_large = largest >= SLICE_BYTES || selection.bytes >= max_bytes / 2;
            let is_past_end = revisions > 0 && change.revision.main > until;
            let is_long = records >= SLICE_RECORDS || candidates.visited >= SLICE_COMPARISONS;
            if is_large || is_past_end || is_long || revisions >= SLICE_REVISIONS {
                selection.reached = last;
                break;
            }
            (previous, previous_events, previous_bytes) = (last, behind[0].0.events.len(), behind[0].0.bytes);
            last = change.revision.main;
            revisions += 1;
        }
        if change.revision.sub >= large_revision::MAX_RECORDS {
            selection.large_revision = Some(last);
            break;
        }
        records += 1;
        // The event's indexes without and with the previous key-value.
        let mut found = [None; 2];
        for position in candidates.find(change.key, behind.len()) {
            let (receiver, watcher) = &mut behind[*position];
            if !watcher.accepts(last, change.kind == ChangeKind::Delete)
                || !watcher.range.contains(change.key)
            {
                continue;
            }
            let found = &mut found[usize::from(watcher.previous)];
            if found.is_none() {
                let event = match watcher.previous {
                    false => StoredEvent::new(&change, view)?,
                    true => StoredEvent::with_previous(&change, view)?,
                };
                event.read_dictionaries(view)?;
                selection.events.push(event);
            }
            let at = *found.get_or_insert(selection.events.len() - 1);
            let bytes = selection.events[at].encoded_len();
            receiver.events.push(at);
            receiver.bytes += bytes;
            selection.bytes += bytes;
            largest = largest.max(receiver.bytes);
        }
        while selection.bytes > max_bytes && behind.len() > 1 {
            selection.bytes -= behind.pop().map_or(0, |(receiver, _)| receiver.bytes);
        }
        if selection.bytes > max_bytes && previous_bytes > 0 {
            // The slice ends before this revision.
            let (receiver, _) = &mut behind[0];
            receiver.events.truncate(previous_events);
            (receiver.bytes, selection.bytes, selection.reached) = (previous_bytes, previous_bytes, previous);
            break;
        }
        if selection.bytes > max_whole_bytes.min(large_revision::MAX_STEP_BYTES) {
            selection.large_revision = Some(last);
            break;
        }
    }
    if selection.large_revision.is_some() && revisions > 1 {
        // The revisions before it get a slice of their own.
        return select(view, stream, index, budget, previous);
    }
    selection.receivers = behind.into_iter().map(|(receiver, _)| receiver).collect();
    selection.receivers.sort_by_key(|receiver| receiver.watch_id);
    Ok(selection)
}

/// Sends the selected events, and advances the cursors. Each event is encoded once. An oversized selection
/// has one receiver, and gets no second copy.
fn send(
    hub: &Hub,
    selection: &Selection<'_>,
    is_oversized: bool,
    view: &View,
    stream: &mut StreamState,
    out: &mut StreamOut<'_>,
) -> Result<(), engine::Error> {
    let mut buffers = Default::default();
    let mut encode = |at: &usize| selection.events[*at].encode(view, &mut buffers);
    let header = (hub.header)(selection.reached);
    let mut encoded: Vec<Option<Bytes>> = vec![None; selection.events.len()];
    for Receiver { watch_id, events, bytes } in &selection.receivers {
        let watcher = stream.watchers.get_mut(watch_id).expect("no watcher was removed since the selection");
        if !events.is_empty() {
            let limit = watcher.fragment.then_some(hub.options.fragment_bytes);
            let parts: Vec<Bytes> = if is_oversized {
                response::join(&header, *watch_id, events.iter().map(&mut encode), *bytes, limit)?
            } else {
                let encode_once = |at: &usize| match &mut encoded[*at] {
                    Some(event) => Ok(event.clone()),
                    empty => encode(at).map(|event| empty.insert(event).clone()),
                };
                events.iter().map(encode_once).collect::<Result<_, _>>()?
            };
            stream.sent_revision = stream.sent_revision.max(selection.reached);
            send_events(&header, *watch_id, &parts, limit, out);
            hub.count_events(stream.loop_id, events.len());
            watcher.active = true;
        }
        watcher.next = watcher.next.max(selection.reached + 1);
    }
    Ok(())
}

/// Cancels the watchers that start at a revision which a restore has lost, because their clients know another history.
/// A watcher from an earlier revision passes over the lost ones.
fn cancel_lost(
    hub: &Hub,
    view: Contents<'_>,
    stream: &mut StreamState,
    index: &mut Index<(u64, i64)>,
    out: &mut StreamOut<'_>,
) -> Result<(), engine::Error> {
    let at_start = stream.unsynced_watchers().filter(|(_, watcher)| watcher.next == watcher.start);
    let at_start: Vec<(i64, i64)> = at_start.map(|(id, watcher)| (id, watcher.start)).collect();
    if at_start.is_empty() {
        return Ok(());
    }
    let lost = LostRevisions::load(view)?;
    for (watch_id, start) in at_start {
        if let Some(kept) = lost.first_kept_after(start) {
            cancel_as_compacted(hub, kept.max(view.oldest_change()), watch_id, stream, index, out);
        }
    }
    Ok(())
}

/// Cancels the watchers whose next revision is compacted, because they would miss events.
fn cancel_compacted(
    hub: &Hub,
    compacted: i64,
    stream: &mut StreamState,
    index: &mut Index<(u64, i64)>,
    out: &mut StreamOut<'_>,
) {
    fault!(
        Mutant::CompactionNotTold,
        stream.watchers.values_mut().filter(|_| !out.ready()).for_each(|w| w.next = w.next.max(compacted))
    );
    let is_held = |watcher: &Watcher| watcher.was_synced && stream.held_view(watcher.next).is_some();
    let lost =
        stream.unsynced_watchers().filter(|(_, watcher)| watcher.next < compacted && !is_held(watcher));
    let lost: Vec<i64> = lost.map(|(id, _)| id).collect();
    for watch_id in lost {
        cancel_as_compacted(hub, compacted, watch_id, stream, index, out);
    }
}

pub(super) fn cancel_as_compacted(
    hub: &Hub,
    compacted: i64,
    watch_id: i64,
    stream: &mut StreamState,
    index: &mut Index<(u64, i64)>,
    out: &mut StreamOut<'_>,
) {
    stream.compacted.insert(watch_id);
    let header = Some((hub.header)(0));
    let reply = WatchResponse { header, watch_id, compact_revision: compacted, ..Default::default() };
    cancel(hub, stream, index, reply, out);
}

/// Removes the unsynced watcher that `reply` names, and tells the client.
pub(super) fn cancel(
    hub: &Hub,
    stream: &mut StreamState,
    index: &mut Index<(u64, i64)>,
    reply: WatchResponse,
    out: &mut StreamOut<'_>,
) {
    let watcher = stream.remove(reply.watch_id).expect("the caller has just found it");
    index.unregister(&watcher.range, watcher.registration);
    hub.forget(stream.loop_id, &watcher.range);
    hub.counters.lagging.fetch_sub(1, Ordering::Relaxed);
    let frame = Frame::encode(&WatchResponse { canceled: true, ..reply }, out.buffer());
    out.send(frame);
}
