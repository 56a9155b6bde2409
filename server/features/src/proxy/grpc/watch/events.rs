//! The events of one response from a member, encoded once for all watchers.

use api::etcdserverpb::{ResponseHeader, WatchResponse};
use api::mvccpb::Event;
use bytes::{Bytes, BytesMut};
use net::front::grpc::Frame;
use prost::Message;

use crate::proxy::grpc::namespace::Namespace;

const EVENTS_FIELD: u32 = 11;
/// A member's default `--max-request-bytes`, which is below its own size of a fragment.
const FRAGMENT_BYTES: usize = 1536 << 10;

pub(super) struct Events {
    encoded: Bytes,
    /// The revision of each event, and its offset in `encoded`.
    index: Vec<(i64, usize)>,
}

impl Events {
    pub(super) fn new(events: Vec<Event>, namespace: &Namespace) -> Events {
        let mut encoded =
            Vec::with_capacity(prost::encoding::message::encoded_len_repeated(EVENTS_FIELD, &events));
        let mut index = Vec::with_capacity(events.len());
        for mut event in events {
            namespace.strip_all(event.kv.iter_mut().chain(&mut event.prev_kv));
            index.push((event.kv.as_ref().map_or(0, |kv| kv.mod_revision), encoded.len()));
            prost::encoding::message::encode(EVENTS_FIELD, &event, &mut encoded);
        }
        Events { encoded: encoded.into(), index }
    }

    pub(super) fn count(&self) -> usize {
        self.index.len()
    }

    pub(super) fn last_revision(&self) -> i64 {
        self.index.last().map_or(0, |(revision, _)| *revision)
    }

    /// The position and revision of the first event at or after `cursor`.
    pub(super) fn first_from(&self, cursor: i64) -> Option<(usize, i64)> {
        let position = self.index.partition_point(|(revision, _)| *revision < cursor);
        Some((position, self.index.get(position)?.0))
    }

    /// The responses with the events from `position` on. There is only one, unless `may_fragment` is set.
    pub(super) fn frames(
        &self,
        mut position: usize,
        header: ResponseHeader,
        watch_id: i64,
        may_fragment: bool,
    ) -> Vec<Frame> {
        let offset =
            |position: usize| self.index.get(position).map_or(self.encoded.len(), |(_, offset)| *offset);
        let limit = if may_fragment { FRAGMENT_BYTES } else { usize::MAX };
        let mut frames = Vec::new();
        while position < self.count() {
            let start = offset(position);
            position += 1;
            while position < self.count() && offset(position + 1) - start <= limit {
                position += 1;
            }
            let fragment = position < self.count();
            let head = WatchResponse { header: Some(header), watch_id, fragment, ..WatchResponse::default() };
            // Not an arena, of which one unread frame would keep a whole chunk alive.
            let mut buffer = BytesMut::with_capacity(64);
            let mut frame = Frame::build(&mut buffer);
            head.encode_raw(frame.buffer());
            frames.push(frame.finish_with(self.encoded.slice(start..offset(position))));
        }
        frames
    }
}
