//! Assembles `WatchResponse` messages, so that encoded events are only copied or shared.

use api::etcdserverpb::{ResponseHeader, WatchResponse};
use bytes::{BufMut, Bytes, BytesMut};
use net::front::grpc::{Frame, FrameBuilder, StreamOut};
use prost::Message;

use crate::wire::{self, append_header};

/// Watch id of a response that belongs to no watcher.
pub(super) const NO_WATCHER: i64 = -1;

const WATCH_ID_FIELD: u32 = 2;
const FRAGMENT_FIELD: [u8; 2] = [7 << 3, 1];

/// Sends events, each already a tagged field, in one response or in fragments of less than `limit` bytes.
pub(super) fn send_events(
    header: &ResponseHeader,
    watch_id: i64,
    events: &[Bytes],
    limit: Option<usize>,
    out: &mut StreamOut<'_>,
) {
    let mut frames = Vec::new();
    with_events(header, watch_id, events, limit, out.buffer(), |frame| frames.push(frame));
    frames.into_iter().for_each(|frame| out.send(frame));
}

/// A response with encoded events, which it shares. `has_more` makes it a fragment that is not the last.
pub(super) fn fragment(
    header: &ResponseHeader,
    watch_id: i64,
    events: Bytes,
    has_more: bool,
    buffer: &mut BytesMut,
) -> Frame {
    let head = WatchResponse { header: Some(*header), watch_id, ..WatchResponse::default() };
    encode_fragment(&head, has_more, &[events], buffer)
}

/// Begins a response, to which the caller adds its events.
#[inline]
pub(super) fn begin<'b>(
    header: &ResponseHeader,
    watch_id: i64,
    buffer: &'b mut BytesMut,
) -> FrameBuilder<'b> {
    let mut frame = Frame::build(buffer);
    append_header(header, frame.buffer());
    wire::int64(frame.buffer(), WATCH_ID_FIELD, watch_id);
    frame
}

/// Sends a response with events, each already a tagged field. With a `limit` it is split into fragments.
///
/// A fragment ends before the event that would bring it to `limit` bytes. A single event is never split. All fragments
/// but the last have `fragment` set.
fn with_events(
    header: &ResponseHeader,
    watch_id: i64,
    events: &[Bytes],
    limit: Option<usize>,
    buffer: &mut BytesMut,
    mut send: impl FnMut(Frame),
) {
    let head = WatchResponse { header: Some(*header), watch_id, ..WatchResponse::default() };
    let head_length = head.encoded_len();
    let total = head_length + events.iter().map(Bytes::len).sum::<usize>();
    let Some(limit) = limit.filter(|limit| total >= *limit && events.len() > 1) else {
        send(encode_fragment(&head, false, events, buffer));
        return;
    };
    let mut rest = events;
    loop {
        let mut length = head_length + FRAGMENT_FIELD.len();
        let mut taken = 0;
        for event in rest {
            length += event.len();
            if taken > 0 && length >= limit {
                break;
            }
            taken += 1;
        }
        let (these, others) = rest.split_at(taken);
        send(encode_fragment(&head, !others.is_empty(), these, buffer));
        if others.is_empty() {
            return;
        }
        rest = others;
    }
}

/// Joins events of `total` bytes into the parts that `with_events` sends as its fragments, which it then shares instead
/// of copying them. So a large revision is in memory only once.
pub(super) fn join(
    header: &ResponseHeader,
    watch_id: i64,
    events: impl Iterator<Item = Result<Bytes, engine::Error>>,
    mut total: usize,
    limit: Option<usize>,
) -> Result<Vec<Bytes>, engine::Error> {
    let head = WatchResponse { header: Some(*header), watch_id, fragment: true, ..WatchResponse::default() };
    let room = limit.unwrap_or(usize::MAX).saturating_sub(head.encoded_len());
    let mut parts: Vec<Vec<u8>> = Vec::new();
    for event in events {
        let event = event?;
        match parts.last_mut() {
            Some(part) if part.len() + event.len() < room => part.extend_from_slice(&event),
            full => {
                full.into_iter().for_each(Vec::shrink_to_fit);
                let mut part = Vec::with_capacity(total.min(room));
                part.extend_from_slice(&event);
                parts.push(part);
            }
        }
        total = total.saturating_sub(event.len());
    }
    Ok(parts.into_iter().map(Bytes::from).collect())
}

fn encode_fragment(head: &WatchResponse, fragment: bool, events: &[Bytes], buffer: &mut BytesMut) -> Frame {
    let mut frame = Frame::build(buffer);
    head.encode_raw(frame.buffer());
    if fragment {
        frame.buffer().put_slice(&FRAGMENT_FIELD);
    }
    // A single event is shared, not copied.
    match events {
        [one] => frame.finish_with(one.clone()),
        many => {
            frame.buffer().reserve(many.iter().map(Bytes::len).sum());
            many.iter().for_each(|event| frame.buffer().put_slice(event));
            frame.finish()
        }
    }
}

#[cfg(test)]
mod tests {
    use api::mvccpb::{Event, KeyValue};

    use super::*;

    fn event(size: usize) -> (Event, Bytes) {
        let kv = KeyValue { key: Bytes::from(vec![b'k'; size]), ..KeyValue::default() };
        let event = Event { kv: Some(kv), ..Event::default() };
        let encoded =
            WatchResponse { events: vec![event.clone()], ..WatchResponse::default() }.encode_to_vec();
        (event, encoded.into())
    }

    fn collect(events: &[Bytes], limit: Option<usize>) -> Vec<WatchResponse> {
        let header = ResponseHeader { revision: 9, ..ResponseHeader::default() };
        let (mut frames, mut arena) = (Vec::new(), BytesMut::new());
        with_events(&header, 4, events, limit, &mut arena, |frame| frames.push(frame));
        frames.iter().map(|f| WatchResponse::decode(f.message()).expect("a watch response")).collect()
    }

    #[test]
    fn one_event_has_the_bytes_of_prost() {
        for (watch_id, revision) in [(0, 0), (-7, i64::MAX), (300, 9)] {
            let header = ResponseHeader { revision, cluster_id: u64::MAX, ..ResponseHeader::default() };
            let (parsed, encoded) = event(10);
            let expected =
                WatchResponse { header: Some(header), watch_id, events: vec![parsed], ..Default::default() };
            let frame = begin(&header, watch_id, &mut BytesMut::new()).finish_with(encoded);
            assert_eq!(frame.message(), expected.encode_to_vec());
        }
    }

    #[test]
    fn whole_without_a_limit() {
        let (parsed, encoded): (Vec<_>, Vec<_>) = [10, 20, 30].map(event).into_iter().unzip();
        let responses = collect(&encoded, None);
        assert_eq!(responses.len(), 1);
        assert_eq!((responses[0].watch_id, responses[0].fragment), (4, false));
        assert_eq!(responses[0].events, parsed);
    }

    #[test]
    fn a_response_with_several_events_is_allocated_once() {
        let (events, mut arena) = (vec![event(3000).1; 5], BytesMut::new());
        let frame = encode_fragment(&WatchResponse::default(), false, &events, &mut arena);
        assert!(frame.len() > 5 * 3000);
        assert_eq!(arena.capacity(), 0, "a buffer that doubles would have room for three more events");
    }

    #[test]
    fn fragments_hold_every_event_once_and_stay_below_the_limit() {
        let (parsed, encoded): (Vec<_>, Vec<_>) = [100, 100, 500, 40, 40, 100].map(event).into_iter().unzip();
        for limit in [1, 120, 250, 300, 600, 900, 5000] {
            let responses = collect(&encoded, Some(limit));
            let header = responses[0].header.unwrap();
            let parts =
                join(&header, responses[0].watch_id, encoded.iter().cloned().map(Ok), 1000, Some(limit))
                    .unwrap();
            assert_eq!(collect(&parts, Some(limit)), responses, "limit {limit}");
            let joined: Vec<_> = responses.iter().flat_map(|r| r.events.clone()).collect();
            assert_eq!(joined, parsed, "limit {limit}");
            for (at, response) in responses.iter().enumerate() {
                assert_eq!(response.fragment, at + 1 < responses.len(), "limit {limit}");
                assert!(response.events.len() == 1 || response.encoded_len() < limit, "limit {limit}");
            }
        }
        assert_eq!(collect(&encoded, Some(1)).len(), encoded.len());
    }
}
