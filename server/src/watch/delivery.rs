//! Sends the events that were posted for a stream's synced watchers, and its progress notifications.

use std::cell::OnceCell;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use api::etcdserverpb::WatchResponse;
use bytes::{Bytes, BytesMut};
use engine::View;
use net::front::grpc::{Frame, LARGE_RESPONSE_BYTES, StreamOut};

use super::catch_up::{COPIES, SLICE_BYTES};
use super::events::{LoopBatch, append_change};
use super::hub::Hub;
use super::large_revision::MAX_STEP_BYTES;
use super::response::{self, NO_WATCHER};
use super::stream_state::{Delivery, StreamState, Watcher};

/// The most events of one revision that are encoded in one step. Each may need a lookup of its previous value.
pub(super) const MAX_EVENTS: usize = if cfg!(test) { 1024 } else { 4096 };

/// Sends the events posted since the stream last ran. Under backpressure, without memory or for a large revision a watcher
/// becomes unsynced: it keeps its cursor, and reads the events from history later.
pub(super) fn deliver(
    hub: &Hub,
    stream: &mut StreamState,
    out: &mut StreamOut<'_>,
) -> Result<(), engine::Error> {
    if stream.deliveries.is_empty() {
        return Ok(());
    }
    let (view, mut events, mut sent) = (OnceCell::new(), Vec::new(), 0);
    let is_between_parts = stream.is_between_parts();
    for delivery in stream.deliveries.drain(..) {
        let Delivery { watch_id, revision, .. } = delivery;
        let batch = &*stream.batches[delivery.batch];
        let Some(watcher) = stream.watchers.get_mut(&watch_id) else { continue };
        if !watcher.synced || revision < watcher.next {
            continue;
        }
        let small = delivery.only_event().and_then(|at| batch.small_change(at, watcher));
        let is_ready = !is_between_parts && out.ready();
        let can_send = is_ready
            && (small.is_some()
                || encode_events(hub, (batch, &delivery), watcher, &view, &mut events, out.buffer())?);
        if !can_send {
            stream.is_delayed |= is_ready;
            watcher.synced = false;
            watcher.next = revision;
            stream.unsynced.insert(watch_id);
            hub.counters.lagging.fetch_add(1, Ordering::Relaxed);
            continue;
        }
        let header = (hub.header)(revision);
        sent += small.map_or(events.len(), |_| 1);
        if let Some(change) = small {
            // The usual response. A small event is cheaper to encode for each watcher than to share.
            let mut frame = response::begin(&header, watch_id, out.buffer());
            append_change(change, None, frame.buffer());
            let frame = frame.finish();
            out.send(frame);
        } else if events.len() == 1 {
            let frame = response::begin(&header, watch_id, out.buffer()).finish_with(events.swap_remove(0));
            out.send(frame);
        } else {
            let limit = watcher.fragment.then_some(hub.options.fragment_bytes);
            response::send_events(&header, watch_id, &events, limit, out);
            stream.is_delayed |= events.iter().map(Bytes::len).sum::<usize>() >= SLICE_BYTES;
        }
        stream.sent_revision = stream.sent_revision.max(revision);
        watcher.active = true;
        watcher.next = revision + 1;
    }
    stream.batches.clear();
    hub.count_events(stream.loop_id, sent);
    Ok(())
}

/// Fills `events` for one delivery. Returns false if they are too large for one step or for the budget, or a previous value
/// is not cached.
fn encode_events(
    hub: &Hub,
    (batch, delivery): (&LoopBatch, &Delivery),
    watcher: &Watcher,
    view: &OnceCell<View>,
    events: &mut Vec<Bytes>,
    arena: &mut BytesMut,
) -> Result<bool, engine::Error> {
    if delivery.event_count() > MAX_EVENTS {
        return Ok(false);
    }
    events.clear();
    let mut bytes = 0;
    for at in delivery.events() {
        let encoded = if watcher.previous {
            let contents = || view.get_or_init(|| hub.reader.view()).contents();
            let Some(encoded) = batch.encoded_with_previous(at, contents, arena)? else {
                return Ok(false);
            };
            encoded
        } else {
            batch.encoded(at, arena)
        };
        bytes += encoded.len();
        if bytes >= LARGE_RESPONSE_BYTES && (bytes > MAX_STEP_BYTES || !hub.budget.has_room(COPIES * bytes)) {
            return Ok(false);
        }
        events.push(encoded);
    }
    Ok(true)
}

pub(super) struct Progress {
    interval: Duration,
    /// `None` while no watcher wants periodic notifications.
    next_tick: Option<Instant>,
}

impl Progress {
    /// Adds up to 10% of jitter by the stream's number, so that streams do not all tick together.
    pub(super) fn new(interval: Duration, stream: u64) -> Progress {
        let jitter = interval / 1000 * (stream.wrapping_mul(37) % 100) as u32;
        Progress { interval: interval.saturating_add(jitter), next_tick: None }
    }

    pub(super) fn start_ticks(&mut self, now: Instant) {
        self.next_tick.get_or_insert_with(|| now + self.interval);
    }

    pub(super) fn next_tick(&self) -> Option<Instant> {
        self.next_tick
    }

    /// Sends the notifications that are due.
    ///
    /// A notification names the revision up to which this loop has seen all events. It follows `deliver`, so synced
    /// watchers have received their events up to there. But history is read from the store, ahead of the posts, so a
    /// response may already have named a higher revision. The notification must not go backward, so it then waits, and
    /// this returns the revision that it waits for.
    pub(super) fn send(
        &mut self,
        hub: &Hub,
        stream: &mut StreamState,
        seen: &mut i64,
        out: &mut StreamOut<'_>,
    ) -> Option<i64> {
        // A watcher that became unsynced after the request must catch up first.
        let requested_at = stream.progress_requested_at.filter(|at| stream.is_synced_at(*at));
        let ticks = self.next_tick.is_some_and(|at| at <= out.now());
        if (requested_at.is_none() && !ticks) || stream.is_between_parts() {
            return None;
        }
        *seen = hub.router.advance(stream.loop_id, *seen);
        let (seen, from) = (*seen, stream.sent_revision.max(requested_at.unwrap_or(0)));
        if seen < from {
            return Some(from);
        }
        stream.sent_revision = seen;
        let header = Some((hub.header)(seen));
        let notify = |watch_id, out: &mut StreamOut<'_>| {
            let reply = WatchResponse { header, watch_id, ..WatchResponse::default() };
            let frame = Frame::encode(&reply, out.buffer());
            out.send(frame);
        };
        if requested_at.is_some() {
            stream.progress_requested_at = None;
            notify(NO_WATCHER, out);
        }
        if ticks {
            let mut quiet = Vec::new();
            for (watch_id, watcher) in &mut stream.watchers {
                let active = std::mem::take(&mut watcher.active);
                if watcher.progress && watcher.synced && !active && seen >= watcher.start {
                    quiet.push(*watch_id);
                }
            }
            quiet.sort_unstable();
            for watch_id in quiet {
                if out.ready() {
                    notify(watch_id, out);
                }
            }
            let wanted = stream.watchers.values().any(|watcher| watcher.progress);
            self.next_tick = wanted.then(|| out.now() + self.interval);
        }
        None
    }
}
