//! Serves one revision that has too many changes for one slice of `catch_up`.
//!
//! A first pass over its records measures the events of each watcher. Then the watchers get theirs, one after the other.
//! Each step reads one slice, and holds no view afterward, so the loop's other calls go on.
//!
//! | a watcher | gets | memory |
//! |---|---|---|
//! | with `fragment` | each slice as a fragment, as fast as its client reads | one fragment |
//! | without | one response, because a client resumes after the revision of its last event | that response |
//! | without, beyond the budget | each slice as a *piece* of that response, whose length the first pass has found | one piece |
//!
//! A watcher is canceled if its response exceeds gRPC's limit, or if it needs pieces and the transport has none. Between
//! two *parts*, fragments or pieces, the stream sends nothing else, because the client would mix that up with them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::task::Poll;

use api::etcdserverpb::WatchResponse;
use engine::{ChangeKind, ChangeRef, Contents, Revision, View};
use net::front::grpc::{
    Claim, Code, Frame, LARGE_RESPONSE_BYTES, MemoryBudget, Reservation, Status, StreamOut,
};
use state::watch_index::Index;

use super::catch_up::{
    Candidates, HistoryFetch, SLICE_BYTES, SLICE_COMPARISONS, StreamIndex, cancel, cancel_as_compacted,
};
use super::events::StoredEvent;
use super::hub::Hub;
use super::response;
use super::stream_state::{StreamState, Watcher};
use crate::wire::{check_message_size, max_message_bytes};

/// A revision with more records is large, and is read in slices of this many.
pub(super) const MAX_RECORDS: i64 = if cfg!(test) { 64 } else { 4096 };

/// So is a revision with more bytes for one watcher.
pub(super) const MAX_STEP_BYTES: usize = 16 << 20;

/// The fields of a response besides its events take less than this.
const HEAD_BYTES: usize = 64;

/// Clients resume after this code.
pub(super) const INTERRUPTED: Status = Status::fixed(
    Code::Unavailable,
    "etcdserver: a large watch response cannot be completed; resume the watch",
);

/// The most bytes of events in a response that is built as a whole.
pub(super) fn max_whole_bytes(budget: &MemoryBudget) -> usize {
    budget.overdraft_limit().min(max_message_bytes() - HEAD_BYTES)
}

pub(super) struct LargeRevision {
    revision: i64,
    /// Whether the first pass has found the previous values, which a compaction at the revision removes.
    has_previous: bool,
    /// The sub revision at which the first pass continues, until it is complete.
    unmeasured: Option<i64>,
    /// The watchers that have yet to get the revision, by their ids. Never empty.
    receivers: BTreeMap<i64, Receiver>,
    /// For the first of them.
    response: PartialResponse,
}

#[derive(Clone, Default)]
struct Receiver {
    /// The sub revisions from its first unread event to its last.
    subs: Range<i64>,
    /// The size of its events. They are counted only until they exceed `max_bytes`.
    bytes: usize,
    /// The most that one response to it may have.
    max_bytes: usize,
    /// The most that is built at once. More is sent in parts.
    max_built_bytes: usize,
}

impl Receiver {
    fn has_parts(&self) -> bool {
        self.bytes > self.max_built_bytes
    }

    fn slice_bytes(&self) -> usize {
        self.max_built_bytes.min(SLICE_BYTES)
    }
}

#[derive(Default)]
struct PartialResponse {
    /// The encoded events that are not sent yet.
    events: Vec<u8>,
    event_count: usize,
    reservation: Option<Reservation>,
    has_sent_part: bool,
    /// The bytes that the pieces have yet to bring.
    missing_bytes: usize,
}

impl LargeRevision {
    /// For the unsynced watchers that need `revision` next. There must be one.
    pub(super) fn new(
        hub: &Hub,
        view: &View,
        stream: &StreamState,
        revision: i64,
        out: &StreamOut<'_>,
    ) -> LargeRevision {
        let mut receivers = BTreeMap::new();
        for (watch_id, watcher) in stream.unsynced_watchers().filter(|(_, watcher)| watcher.next <= revision)
        {
            let max_built_bytes = if watcher.fragment {
                hub.options.fragment_bytes.saturating_sub(HEAD_BYTES).min(SLICE_BYTES)
            } else {
                max_whole_bytes(&hub.budget)
            };
            let may_have_pieces = !watcher.fragment && out.accepts_pieces();
            let max_bytes = if may_have_pieces { max_message_bytes() - HEAD_BYTES } else { max_built_bytes };
            receivers.insert(watch_id, Receiver { max_bytes, max_built_bytes, ..Receiver::default() });
        }
        let has_previous = has_previous(view, revision);
        LargeRevision {
            revision,
            has_previous,
            unmeasured: Some(0),
            receivers,
            response: PartialResponse::default(),
        }
    }

    /// Whether a watcher has some parts of the revision, but not the last one.
    pub(super) fn is_between_parts(&self) -> bool {
        self.response.has_sent_part
    }

    /// Whether this watcher has some pieces. It must then get the others, or the stream must end.
    pub(super) fn is_between_pieces_of(&self, watch_id: i64) -> bool {
        self.response.missing_bytes > 0 && self.first_watch_id() == watch_id
    }

    /// Whether it holds memory for a response. That is completed even under backpressure, because others may wait for it.
    pub(super) fn is_building(&self) -> bool {
        self.response.reservation.is_some()
    }

    /// Forgets a watcher. Returns `None` if it was the last one.
    pub(super) fn without(mut self: Box<Self>, watch_id: i64) -> Option<Box<LargeRevision>> {
        if self.first_watch_id() == watch_id {
            self.response = PartialResponse::default();
        }
        self.receivers.remove(&watch_id);
        (!self.receivers.is_empty()).then_some(self)
    }

    fn first_watch_id(&self) -> i64 {
        *self.receivers.keys().next().expect("there is a receiver")
    }
}

/// Advances the stream's large revision by one slice. If that has to wait for memory, it leaves its claim in `stream`.
pub(super) fn slice(
    hub: &Hub,
    newest: &View,
    number: u64,
    stream: &mut StreamState,
    index: &mut Index<(u64, i64)>,
    claim: Option<Claim>,
    out: &mut StreamOut<'_>,
) -> Result<(), engine::Error> {
    let large = stream.large_revision.as_deref().expect("the caller has checked it");
    let watch_id = large.first_watch_id();
    let (revision, is_between_pieces) = (large.revision, large.is_between_pieces_of(watch_id));
    let view = stream.view_with(revision, newest);
    let is_as_measured = view.as_ref().is_some_and(|view| has_previous(view, revision) == large.has_previous);
    if is_between_pieces && !is_as_measured {
        out.finish(INTERRUPTED);
        return Ok(());
    }
    let Some(view) = view else {
        // The first watcher may have fragments, so it comes first. `catch_up` cancels the others.
        stream.large_revision = None;
        stream.fetch = None;
        stream.send_held_replies(out);
        cancel_as_compacted(hub, newest.contents().oldest_change(), watch_id, stream, index, out);
        return Ok(());
    };
    if !is_as_measured && !large.is_between_parts() {
        // `catch_up` begins again.
        stream.large_revision = None;
        return Ok(());
    }
    if stream.is_fetching() || !(large.is_building() || out.ready()) {
        return Ok(());
    }
    if let Some(sub) = large.unmeasured {
        let from = Revision::new(large.revision, sub);
        return measure(hub, &view, from, stream, StreamIndex { index, stream: number });
    }

    match reserve(hub, stream, claim) {
        Poll::Pending => Ok(()),
        Poll::Ready(Ok(())) => send(hub, &view, stream, out),
        Poll::Ready(Err(_)) if is_between_pieces => {
            out.finish(INTERRUPTED);
            Ok(())
        }
        Poll::Ready(Err(status)) => {
            stream.client.log_canceled_for_memory(stream.watchers[&watch_id].next, &status, out.now());
            stream.sent_revision = stream.sent_revision.max(newest.revision());
            let reply = WatchResponse {
                header: Some((hub.header)(newest.revision())),
                watch_id,
                compact_revision: newest.contents().oldest_change().max(revision + 1),
                cancel_reason: format!("{}; a watcher with fragment has no such limit", status.message),
                ..WatchResponse::default()
            };
            cancel(hub, stream, index, reply, out);
            Ok(())
        }
    }
}

fn has_previous(view: &View, revision: i64) -> bool {
    revision > view.contents().compact_revision()
}

/// One slice of the first pass. At its end, the watchers without events are past the revision.
fn measure(
    hub: &Hub,
    view: &View,
    from: Revision,
    stream: &mut StreamState,
    index: StreamIndex<'_>,
) -> Result<(), engine::Error> {
    let read = |contents| measure_slice(contents, from, stream, index);
    let Some(measured) = read_if_cached(view.contents(), from, stream, read) else {
        start_fetch(hub, view, from, stream);
        return Ok(());
    };
    let (receivers, next) = measured?;

    let large = stream.large_revision.as_mut().expect("the caller has checked it");
    for (stored, receiver) in large.receivers.values_mut().zip(receivers) {
        *stored = receiver;
    }
    large.unmeasured = next;
    if next.is_none() {
        let without_events = large.receivers.iter().filter(|(_, receiver)| receiver.subs.is_empty());
        for watch_id in without_events.map(|(watch_id, _)| *watch_id).collect::<Vec<_>>() {
            finish(stream, watch_id, from.main);
        }
    }
    Ok(())
}

/// Returns the receivers with the events of one more slice, and the sub revision after it unless the revision has ended.
fn measure_slice(
    contents: Contents<'_>,
    from: Revision,
    stream: &StreamState,
    index: StreamIndex<'_>,
) -> Result<(Vec<Receiver>, Option<i64>), engine::Error> {
    let large = stream.large_revision.as_ref().expect("the caller has checked it");
    let watchers: Vec<&Watcher> = large.receivers.keys().map(|watch_id| &stream.watchers[watch_id]).collect();
    let mut receivers: Vec<Receiver> = large.receivers.values().cloned().collect();
    let mut candidates = Candidates::new(index, large.receivers.keys().copied());

    let mut changes = contents.changes_from(from);
    while let Some(change) = changes.try_next()?.filter(|change| change.revision.main == from.main) {
        let sub = change.revision.sub;
        if sub - from.sub >= MAX_RECORDS || candidates.visited >= SLICE_COMPARISONS {
            return Ok((receivers, Some(sub)));
        }
        for &position in candidates.find(change.key, watchers.len()) {
            let receiver = &mut receivers[position];
            if !is_for(watchers[position], &change) {
                continue;
            }
            if receiver.subs.is_empty() {
                receiver.subs.start = sub;
            }
            receiver.subs.end = sub + 1;
            if receiver.bytes <= receiver.max_bytes {
                receiver.bytes += event_for(watchers[position], &change, contents)?.encoded_len();
            }
        }
    }
    Ok((receivers, None))
}

/// Gets the memory for the next response of the first receiver, unless it has that.
fn reserve(hub: &Hub, stream: &mut StreamState, claim: Option<Claim>) -> Poll<Result<(), Status>> {
    let large = stream.large_revision.as_mut().expect("the caller has checked it");
    let watch_id = large.first_watch_id();
    let receiver = &large.receivers[&watch_id];
    if receiver.bytes > receiver.max_bytes && !stream.watchers[&watch_id].fragment {
        check_message_size(receiver.bytes + HEAD_BYTES)?;
        return Poll::Ready(Err(hub.budget.too_large()));
    }
    let bytes = if receiver.has_parts() { receiver.slice_bytes() } else { receiver.bytes };
    if bytes < LARGE_RESPONSE_BYTES || large.response.reservation.is_some() {
        return Poll::Ready(Ok(()));
    }

    let mut claim = claim.unwrap_or_else(|| hub.budget.claim());
    let Poll::Ready(granted) = claim.poll_with_overdraft(bytes, &stream.waker.clone().into()) else {
        stream.claim = Some((claim, bytes));
        return Poll::Pending;
    };
    large.response.reservation = Some(granted?);
    large.response.events.reserve_exact(bytes);
    Poll::Ready(Ok(()))
}

/// Encodes one slice for the first receiver, and sends what is complete.
fn send(
    hub: &Hub,
    view: &View,
    stream: &mut StreamState,
    out: &mut StreamOut<'_>,
) -> Result<(), engine::Error> {
    let large = stream.large_revision.as_ref().expect("the caller has checked it");
    let watch_id = large.first_watch_id();
    let receiver = &large.receivers[&watch_id];
    let watcher = &stream.watchers[&watch_id];
    let from = Revision::new(large.revision, receiver.subs.start);
    let (has_parts, bytes) = (receiver.has_parts(), receiver.bytes);
    let has_pieces = has_parts && !watcher.fragment;
    let read = |contents| select_slice(contents, from, watcher, receiver);
    let Some(selected) = read_if_cached(view.contents(), from, stream, read) else {
        start_fetch(hub, view, from, stream);
        return Ok(());
    };
    let (events, next) = selected?;

    let large = stream.large_revision.as_mut().expect("it was found above");
    let partial = &mut large.response;
    let mut buffers = Default::default();
    for event in &events {
        partial.events.extend_from_slice(&event.encode(view, &mut buffers)?);
    }
    partial.event_count += events.len();
    if let Some(next) = next {
        large.receivers.get_mut(&watch_id).expect("it was found above").subs.start = next;
        if !has_parts || partial.events.is_empty() {
            return Ok(());
        }
    }

    let has_more = next.is_some();
    let mut missing_bytes = 0;
    if has_pieces {
        let expected = if partial.has_sent_part { partial.missing_bytes } else { bytes };
        let left = expected.checked_sub(partial.events.len()).filter(|left| has_more == (*left > 0));
        // A snapshot may have replaced the records since the first pass.
        let Some(left) = left else {
            out.finish(INTERRUPTED);
            return Ok(());
        };
        missing_bytes = left;
    }
    let emptied = PartialResponse { has_sent_part: has_more, missing_bytes, ..PartialResponse::default() };
    let PartialResponse { mut events, event_count, reservation, has_sent_part, .. } =
        std::mem::replace(partial, emptied);
    events.shrink_to_fit();
    let header = (hub.header)(from.main);
    let frame = if has_pieces {
        if !has_sent_part {
            let head = response::begin(&header, watch_id, out.buffer()).finish_before_pieces(bytes);
            out.send(head);
            stream.is_delayed = true;
        }
        Frame::piece(events.into())
    } else {
        response::fragment(&header, watch_id, events.into(), has_more, out.buffer())
    };
    out.send(frame);
    // From here on the connection counts the response as unsent.
    drop(reservation);
    hub.count_events(stream.loop_id, event_count);
    stream.sent_revision = stream.sent_revision.max(from.main);
    if !has_more {
        stream.watchers.get_mut(&watch_id).expect("it was found above").active = true;
        finish(stream, watch_id, from.main);
    }
    Ok(())
}

/// The next events of a watcher, and the sub revision after them unless they are its last.
fn select_slice<'v>(
    contents: Contents<'v>,
    from: Revision,
    watcher: &Watcher,
    receiver: &Receiver,
) -> Result<(Vec<StoredEvent<'v>>, Option<i64>), engine::Error> {
    let end = Revision::new(from.main, receiver.subs.end);
    let max_bytes = receiver.slice_bytes();
    let mut events = Vec::new();
    let mut bytes = 0;
    let mut changes = contents.changes_from(from);
    while let Some(change) = changes.try_next()?.filter(|change| change.revision < end) {
        let sub = change.revision.sub;
        if sub - from.sub >= MAX_RECORDS {
            return Ok((events, Some(sub)));
        }
        if !is_for(watcher, &change) {
            continue;
        }
        let event = event_for(watcher, &change, contents)?;
        bytes += event.encoded_len();
        if bytes > max_bytes && !events.is_empty() {
            return Ok((events, Some(sub)));
        }
        event.read_dictionaries(contents)?;
        events.push(event);
    }
    Ok((events, None))
}

fn is_for(watcher: &Watcher, change: &ChangeRef<'_>) -> bool {
    watcher.accepts(change.revision.main, change.kind == ChangeKind::Delete)
        && watcher.range.contains(change.key)
}

fn event_for<'v>(
    watcher: &Watcher,
    change: &ChangeRef<'v>,
    contents: Contents<'v>,
) -> Result<StoredEvent<'v>, engine::Error> {
    if watcher.previous {
        StoredEvent::with_previous(change, contents)
    } else {
        StoredEvent::new(change, contents)
    }
}

/// `None` if a page is not cached. The slice after a fetch always runs, as in `catch_up`.
fn read_if_cached<'v, T>(
    contents: Contents<'v>,
    from: Revision,
    stream: &StreamState,
    read: impl FnOnce(Contents<'v>) -> T,
) -> Option<T> {
    let is_fetched = stream.fetch.as_ref().is_some_and(|fetch| fetch.from == from);
    if is_fetched { Some(read(contents)) } else { contents.if_cached(read).ok() }
}

fn start_fetch(hub: &Hub, view: &View, from: Revision, stream: &mut StreamState) {
    let large = stream.large_revision.as_ref().expect("the caller has checked it");
    let watchers = large.receivers.keys().map(|watch_id| &stream.watchers[watch_id]);
    stream.fetch = Some(HistoryFetch::start(&hub.fetch, view.clone(), &stream.waker, from, watchers));
}

/// Moves a watcher past `revision`. It stays unsynced, and `catch_up` continues with it.
fn finish(stream: &mut StreamState, watch_id: i64, revision: i64) {
    stream.watchers.get_mut(&watch_id).expect("a removed watcher is no receiver").next = revision + 1;
    stream.large_revision = stream.large_revision.take().and_then(|large| large.without(watch_id));
    stream.fetch = None;
}
