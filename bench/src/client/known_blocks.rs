//! Handles the three frames of a successful unary response in one step, if its headers and trailers are known.
//!
//! Every gRPC server sends the same few bytes for them, once their fields are in the dynamic table. Anything else is
//! left to `super::receive`.

use std::time::Instant;

use net::http2::frame::{DEFAULT_FRAME_BYTES, Frame, flag, kind};

use super::connection::{CONNECTION_WINDOW, Connection};
use super::events::Events;
use super::stream::{CallKind, take};

/// The blocks that were last found to mean success. Each is empty until then.
#[derive(Default)]
pub(super) struct KnownBlocks {
    /// The decoder's generation for which they are valid.
    generation: u64,
    headers: Vec<u8>,
    trailers: Vec<u8>,
}

#[derive(Clone, Copy)]
pub(super) enum BlockKind {
    Headers,
    Trailers,
}

impl KnownBlocks {
    /// `generation` is that from before the block was decoded, so a block that changes the table is never found.
    pub(super) fn remember(&mut self, block_kind: BlockKind, block: &[u8], generation: u64) {
        if std::mem::replace(&mut self.generation, generation) != generation {
            self.headers.clear();
            self.trailers.clear();
        }
        block.clone_into(match block_kind {
            BlockKind::Headers => &mut self.headers,
            BlockKind::Trailers => &mut self.trailers,
        });
    }
}

impl Connection {
    /// Returns the input after the response. `None` if it does not start with one; then nothing has changed.
    #[inline]
    pub(super) fn whole_response<'b>(
        &mut self,
        mut rest: &'b [u8],
        at: Instant,
        events: &mut Events,
    ) -> Option<&'b [u8]> {
        let mut next = |kind: u8, flags: u8| {
            let frame = Frame::take(&mut rest, DEFAULT_FRAME_BYTES).ok()??;
            (frame.kind == kind && frame.flags == flags && !frame.payload.is_empty()).then_some(frame)
        };
        let headers = next(kind::HEADERS, flag::END_HEADERS)?;
        let data = next(kind::DATA, 0)?;
        let trailers = next(kind::HEADERS, flag::END_HEADERS | flag::END_STREAM)?;
        let (id, known, length) = (headers.stream, &self.known_blocks, data.payload.len() as i64);
        // The blocks are too short for `memcmp` to pay.
        let is_expected = (data.stream, trailers.stream) == (id, id)
            && known.generation == self.decoder.generation()
            && headers.payload.iter().eq(&known.headers)
            && trailers.payload.iter().eq(&known.trailers)
            && self.partial_headers.is_none()
            && self.receive_window - length >= CONNECTION_WINDOW / 2;
        let mut body = data.payload;
        let message = take(&mut body).ok()??;
        let stream = self.streams.get(&id).filter(|_| is_expected && body.is_empty())?;
        if stream.call_kind != CallKind::Unary || stream.has_headers || stream.is_queued {
            return None;
        }
        let stream = self.close(id, true)?;
        self.receive_window -= length;
        events.for_call(self.index, stream.tag, at).response(message);
        self.recycle(stream);
        Some(rest)
    }
}
