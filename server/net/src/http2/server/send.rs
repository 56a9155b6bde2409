//! Responses: flow control, and the turns of the streams.

use bytes::Bytes;

use super::connection::Connection;
use super::encoder::{Block, Headers};
use super::keepalive::PingPolicy;
use super::output::{MIN_SHARED_BYTES, Output};
use super::queue::SendQueue;
use super::streams::{Response, StreamKey};
use crate::http2::frame::{self, DEFAULT_FRAME_BYTES, flag, kind};

/// Queued bytes enter the output while it is shorter than this. A new response waits for no more than that.
const MAX_SCHEDULED_BYTES: usize = 256 << 10;
/// Small payloads skip the queue while the output is shorter than this.
const MAX_DIRECT_BYTES: usize = MAX_SCHEDULED_BYTES + (64 << 10);
/// Headers and control frames are never queued, so a client that does not read them must not be read either.
const MAX_OUTPUT_BYTES: usize = 2 * MAX_SCHEDULED_BYTES;

impl Connection {
    /// Sends the response headers. They must precede the data.
    #[inline]
    pub fn send_headers(&mut self, stream: StreamKey, headers: Headers<'_>) {
        if self.streams.get(stream).is_some_and(|stream| stream.response == Response::Open) {
            self.encoder.write(stream.id(), &headers.into(), 0, self.output.frames());
            self.count_response_frame(0);
        }
    }

    /// Sends a part of the response body. From 4 KiB on, `data` is not copied but kept until it is written.
    #[inline]
    pub fn send_data(&mut self, key: StreamKey, data: Bytes) {
        if self.skip_queue(key, data.len()) {
            self.output.push_data(key.id(), data);
        } else {
            self.enqueue(key, data.len(), |queue| queue.push(data));
        }
    }

    /// Like [`Connection::send_data`], for a gRPC message in two parts. The message begins a DATA frame, and is split
    /// only by the frame size and by flow control. Some clients decode one message per frame, as etcd sends them.
    #[inline]
    pub fn send_message(&mut self, key: StreamKey, mut parts: [Bytes; 2]) {
        let length = parts[0].len() + parts[1].len();
        if !self.skip_queue(key, length) {
            return self.enqueue(key, length, |queue| queue.push_message(parts));
        }
        self.output.begin_data(key.id(), length);
        for part in &mut parts {
            let length = part.len();
            self.output.take_payload(part, length);
        }
    }

    /// Sends a whole successful gRPC response: headers, one message and trailers. Does nothing and returns false unless
    /// the message is small and flow control allows it now.
    #[inline]
    pub fn send_small_response(&mut self, key: StreamKey, message: &[u8]) -> bool {
        if message.len() >= MIN_SHARED_BYTES || !self.skip_queue(key, message.len()) {
            return false;
        }
        self.encoder.write(key.id(), &Block::Grpc, 0, self.output.frames());
        self.count_response_frame(0);
        frame::write(kind::DATA, 0, key.id(), message, self.output.frames());
        self.write_end(key, Some(&Block::GrpcOk));
        self.release(key, usize::MAX);
        true
    }

    /// Whether `length` bytes may enter the output at once, in one frame. If so, they count as sent.
    #[inline]
    fn skip_queue(&mut self, key: StreamKey, length: usize) -> bool {
        let Some(stream) = self.streams.get_mut(key) else { return false };
        // Streams that wait for the connection's window must get a part of it.
        let reserved = if self.scheduled.is_empty() { 0 } else { DEFAULT_FRAME_BYTES as i64 };
        let has_room = match length {
            0 => false,
            1..MIN_SHARED_BYTES => self.output.len() < MAX_DIRECT_BYTES,
            MIN_SHARED_BYTES..=DEFAULT_FRAME_BYTES => {
                reserved == 0 && self.output.len() < MAX_SCHEDULED_BYTES
            }
            _ => false,
        };
        let skips = has_room
            && stream.response == Response::Open
            && stream.queue.is_none()
            && length as i64 <= stream.send_window.min(self.send_window - reserved);
        if skips {
            stream.send_window -= length as i64;
            self.send_window -= length as i64;
            self.count_response_frame(length);
        }
        skips
    }

    /// `push` adds `length` bytes to the stream's queue.
    fn enqueue(&mut self, key: StreamKey, length: usize, push: impl FnOnce(&mut SendQueue)) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        if length > 0 && stream.response == Response::Open {
            self.queued_bytes += length;
            push(stream.queue.get_or_insert_default());
            self.schedule_stream(key.slot());
        }
    }

    /// Ends the response after its data. `last` is the trailers, or the headers of a response that has nothing else.
    /// The rest of the request is discarded.
    #[inline]
    pub fn finish(&mut self, key: StreamKey, last: Option<Headers<'_>>) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        if stream.response != Response::Open {
            return;
        }
        stream.response = Response::Queued;
        stream.low_watermark = None;
        let (trailers, held) = (last.map(Block::from), stream.held as usize);
        match &mut stream.queue {
            Some(queue) => {
                self.queued_bytes += trailers.as_ref().map_or(0, Block::bytes);
                queue.trailers = trailers;
                self.count_blocked(key.slot());
            }
            None => self.write_end(key, trailers.as_ref()),
        }
        self.release(key, held);
    }

    /// Moves queued bytes to the output, as far as flow control allows. The streams take turns of about 16 KiB.
    #[inline]
    pub fn schedule(&mut self) {
        while self.send_window > 0
            && self.output.len() < MAX_SCHEDULED_BYTES
            && let Some(index) = self.scheduled.pop_front()
        {
            self.write_queued(index);
        }
        if self.streams.is_oversized() {
            self.close_streams();
        }
    }

    /// The bytes to write. Call [`Connection::schedule`] first.
    #[inline]
    pub fn output(&self) -> &Output {
        &self.output
    }

    /// Removes bytes that were written from the output.
    #[inline]
    pub fn advance(&mut self, written: usize) {
        self.output.advance(written);
    }

    /// Exchanges the output's buffer for `other` if both are empty. Connections can so share one buffer.
    #[inline]
    pub fn swap_buffer(&mut self, other: &mut Vec<u8>) {
        self.output.swap_buffer(other);
    }

    /// False while the output must be written before more frames are received.
    #[inline]
    pub fn wants_input(&self) -> bool {
        self.output.len() < MAX_OUTPUT_BYTES
    }

    /// The bytes in the output and in the queues of all streams.
    #[inline]
    pub fn unsent(&self) -> usize {
        self.queued_bytes + self.output.len()
    }

    /// The bytes of a stream that are not yet in the output.
    #[inline]
    pub fn queued(&self, stream: StreamKey) -> usize {
        self.streams.get(stream).map_or(0, |stream| stream.queued())
    }

    /// Makes [`Connection::next_drained`] return the stream once, when at most `low_watermark` of its bytes are queued.
    pub fn notify_when_drained(&mut self, key: StreamKey, low_watermark: usize) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        stream.low_watermark = (stream.queued() > low_watermark).then_some(low_watermark);
        if stream.low_watermark.is_none() && self.drained.back() != Some(&key) {
            self.drained.push_back(key);
        }
    }

    /// A stream that has reached its low watermark. It may have closed since.
    #[inline]
    pub fn next_drained(&mut self) -> Option<StreamKey> {
        self.drained.pop_front()
    }

    /// How many streams [`Connection::next_drained`] would return.
    #[inline]
    pub fn drained_streams(&self) -> usize {
        self.drained.len()
    }

    /// Gives the stream at `index` a turn, if it can send. Must follow every change of its queue or its window.
    pub(super) fn schedule_stream(&mut self, index: u32) {
        self.count_blocked(index);
        let (_, stream) = self.streams.at(index);
        if stream.queue.is_some() && stream.send_window > 0 && !stream.is_scheduled {
            stream.is_scheduled = true;
            self.scheduled.push_back(index);
        }
    }

    fn write_queued(&mut self, index: u32) {
        let (key, stream) = self.streams.at(index);
        stream.is_scheduled = false;
        let window = stream.send_window.min(self.send_window);
        let Some(queue) = stream.queue.as_mut().filter(|_| window > 0) else { return };
        let mut sent = 0;
        while sent < DEFAULT_FRAME_BYTES.min(window as usize) && queue.len() > 0 {
            let max = DEFAULT_FRAME_BYTES.min(window as usize - sent);
            let length = queue.write_frame(key.id(), max, &mut self.output);
            self.floods.response_frame(length);
            sent += length;
        }
        self.pings.iter_mut().for_each(PingPolicy::response_sent);
        let rest = queue.len();
        stream.send_window -= sent as i64;
        self.send_window -= sent as i64;
        self.queued_bytes -= sent;
        if stream.low_watermark.take_if(|low_watermark| rest <= *low_watermark).is_some() {
            self.drained.push_back(key);
        }
        match stream.queue.take_if(|_| rest == 0) {
            Some(queue) if stream.response == Response::Queued => {
                self.queued_bytes -= queue.memory();
                self.write_end(key, queue.trailers.as_ref());
            }
            _ => self.schedule_stream(index),
        }
    }

    #[inline]
    fn write_end(&mut self, key: StreamKey, trailers: Option<&Block>) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        match trailers {
            Some(block) => self.encoder.write(key.id(), block, flag::END_STREAM, self.output.frames()),
            None => frame::write_header(0, kind::DATA, flag::END_STREAM, key.id(), self.output.frames()),
        }
        stream.response = Response::Sent;
        if stream.remote_closed {
            self.close(key);
        } else {
            self.drain(key);
        }
        self.count_response_frame(0);
    }

    #[inline]
    fn count_response_frame(&mut self, bytes: usize) {
        self.pings.iter_mut().for_each(PingPolicy::response_sent);
        self.floods.response_frame(bytes);
    }
}
