//! The response bytes of one stream that wait for flow control or for their turn.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::{Bytes, BytesMut};

use super::encoder::Block;
use super::output::MIN_SHARED_BYTES;
use crate::frame::DEFAULT_FRAME_BYTES;

#[derive(Default)]
pub(super) struct SendQueue {
    chunks: VecDeque<Bytes>,
    /// Follows `chunks`. Small payloads are copied here, because each could keep a far larger allocation alive.
    copied: BytesMut,
    bytes: usize,
    /// When the stream was last seen to make progress, and the bytes that it has sent since.
    progress: Option<(Instant, usize)>,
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

    pub(super) fn push(&mut self, data: Bytes) {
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

    /// Removes up to `max` bytes.
    pub(super) fn pop(&mut self, max: usize) -> Bytes {
        let data = match self.chunks.front_mut() {
            Some(chunk) if chunk.len() > max => chunk.split_to(max),
            Some(_) => self.chunks.pop_front().unwrap_or_default(),
            None => self.copied.split_to(max.min(self.copied.len())).freeze(),
        };
        self.bytes -= data.len();
        if let Some((_, sent)) = &mut self.progress {
            *sent += data.len();
        }
        data
    }

    /// The time of the last call at which another `min_bytes` had been sent, or of the first call.
    pub(super) fn last_progress(&mut self, min_bytes: usize, now: Instant) -> Instant {
        self.progress.take_if(|(_, sent)| *sent >= min_bytes);
        self.progress.get_or_insert((now, 0)).0
    }
}
