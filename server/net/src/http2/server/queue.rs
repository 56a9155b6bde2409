//! The response bytes of one stream that wait for flow control or for their turn.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::{Buf, Bytes, BytesMut};

use super::encoder::Block;
use super::output::{MIN_SHARED_BYTES, Output};
use crate::http2::frame::DEFAULT_FRAME_BYTES;

#[derive(Default)]
pub(super) struct SendQueue {
    chunks: VecDeque<Bytes>,
    /// Follows `chunks`. Small payloads are copied here, because each could keep a far larger allocation alive.
    copied: BytesMut,
    bytes: usize,
    /// The unsent bytes of each message. No frame spans two of them.
    messages: VecDeque<usize>,
    /// When the stream was last seen to make progress, and the bytes that it has sent since.
    progress: Option<(Instant, usize)>,
    /// This queue's part of `Connection::blocked_bytes`.
    pub(super) blocked: usize,
    /// Sent after the last byte, if the stream is finished.
    pub(super) trailers: Option<Block>,
}

impl SendQueue {
    /// The payload bytes.
    pub(super) fn len(&self) -> usize {
        self.bytes
    }

    /// The payload bytes and the trailers.
    pub(super) fn memory(&self) -> usize {
        self.bytes + self.trailers.as_ref().map_or(0, Block::bytes)
    }

    /// Adds bytes that begin a frame.
    pub(super) fn push_message(&mut self, parts: [Bytes; 2]) {
        self.messages.push_back(0);
        parts.into_iter().for_each(|part| self.push(part));
    }

    /// Adds bytes that may share a frame with the previous ones.
    pub(super) fn push(&mut self, data: Bytes) {
        match self.messages.back_mut() {
            Some(last) => *last += data.len(),
            None => self.messages.push_back(data.len()),
        }
        self.bytes += data.len();
        let is_small = data.len() < MIN_SHARED_BYTES;
        if !self.copied.is_empty() && (!is_small || self.copied.len() + data.len() > DEFAULT_FRAME_BYTES) {
            self.chunks.push_back(std::mem::take(&mut self.copied).freeze());
        }
        if is_small {
            self.copied.extend_from_slice(&data);
        } else {
            self.chunks.push_back(data);
        }
    }

    /// Moves up to `max` bytes of the first message into a DATA frame. Returns their number.
    pub(super) fn write_frame(&mut self, stream: u32, max: usize, output: &mut Output) -> usize {
        let message = self.messages.front_mut().expect("every queued byte belongs to a message");
        let length = max.min(*message);
        *message -= length;
        self.messages.pop_front_if(|rest| *rest == 0);
        output.begin_data(stream, length);
        let mut rest = length;
        while rest > 0
            && let Some(chunk) = self.chunks.front_mut()
        {
            let part = rest.min(chunk.len());
            output.take_payload(chunk, part);
            self.chunks.pop_front_if(|chunk| chunk.is_empty());
            rest -= part;
        }
        output.frames().extend_from_slice(&self.copied[..rest]);
        self.copied.advance(rest);
        self.bytes -= length;
        if let Some((_, sent)) = &mut self.progress {
            *sent += length;
        }
        length
    }

    /// The time of the last call at which another `min_bytes` had been sent, or of the first call.
    pub(super) fn last_progress(&mut self, min_bytes: usize, now: Instant) -> Instant {
        self.progress.take_if(|(_, sent)| *sent >= min_bytes);
        self.progress.get_or_insert((now, 0)).0
    }
}
