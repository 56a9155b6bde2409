//! Sends the events that were posted for a stream's synced watchers.

use std::cell::OnceCell;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use engine::View;
use net::front::grpc::{LARGE_RESPONSE_BYTES, StreamOut};

use super::catch_up::COPIES;
use super::events::LoopBatch;
use super::hub::Hub;
use super::response;
use super::stream_state::{Delivery, StreamState};
use super::watcher::Watcher;

/// Sends the events posted since the stream last ran. Under backpressure or without memory a watcher becomes unsynced:
/// it keeps its cursor, and reads the events from history later.
pub(super) fn deliver(
    hub: &Hub,
    stream: &mut StreamState,
    out: &mut StreamOut<'_>,
) -> Result<(), engine::Error> {
    if stream.deliveries.is_empty() {
        return Ok(());
    }
    let (view, mut events, mut sent) = (OnceCell::new(), Vec::new(), 0);
    let is_between_fragments = stream.is_between_fragments();
    for delivery in stream.deliveries.drain(..) {
        let Delivery { watch_id, revision, .. } = delivery;
        let batch = &*stream.batches[delivery.batch];
        let Some(watcher) = stream.watchers.get_mut(&watch_id) else { continue };
        if !watcher.synced || revision < watcher.next {
            continue;
        }
        let small = delivery.only_event().and_then(|at| batch.small_change(at, watcher));
        let can_send = !is_between_fragments
            && out.ready()
            && (small.is_some()
                || encode_events(hub, (batch, &delivery), watcher, &view, &mut events, out.buffer())?);
        if !can_send {
            watcher.synced = false;
            watcher.next = revision;
            stream.unsynced.insert(watch_id);
            hub.counters.lagging.fetch_add(1, Ordering::Relaxed);
            continue;
        }
        let header = (hub.header)(revision);
        sent += small.map_or(events.len(), |_| 1);
        if let Some(change) = small {
            let frame = response::with_change(&header, watch_id, change, out.buffer());
            out.send(frame);
        } else if events.len() == 1 {
            let frame = response::with_event(&header, watch_id, events.swap_remove(0), out.buffer());
            out.send(frame);
        } else {
            let limit = watcher.fragment.then_some(hub.options.fragment_bytes);
            response::send_events(&header, watch_id, &events, limit, out);
        }
        stream.sent_revision = stream.sent_revision.max(revision);
        watcher.active = true;
        watcher.next = revision + 1;
    }
    stream.batches.clear();
    hub.count_events(stream.loop_id, sent);
    Ok(())
}

/// Fills `events` for one delivery. Returns false if the budget has no room for them, or a previous value is not cached.
fn encode_events(
    hub: &Hub,
    (batch, delivery): (&LoopBatch, &Delivery),
    watcher: &Watcher,
    view: &OnceCell<View>,
    events: &mut Vec<Bytes>,
    arena: &mut BytesMut,
) -> Result<bool, engine::Error> {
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
        if bytes >= LARGE_RESPONSE_BYTES && !hub.budget.has_room(COPIES * bytes) {
            return Ok(false);
        }
        events.push(encoded);
    }
    Ok(true)
}
