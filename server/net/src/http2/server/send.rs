//! Responses: flow control, and the turns of the streams.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};

use super::connection::Connection;
use super::encoder::{Block, Headers};
use super::floods::PingPolicy;
use super::output::{MIN_SHARED_BYTES, Output};
use super::streams::{Response, StreamKey};
use crate::http2::frame::{self, DEFAULT_FRAME_BYTES, DEFAULT_WINDOW, flag, kind};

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
    pub(crate) fn swap_buffer(&mut self, other: &mut Vec<u8>) {
        self.output.swap_buffer(other);
    }

    /// False while the output must be written before more frames are received.
    #[inline]
    pub(crate) fn wants_input(&self) -> bool {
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
    pub(crate) fn notify_when_drained(&mut self, key: StreamKey, low_watermark: usize) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        stream.low_watermark = (stream.queued() > low_watermark).then_some(low_watermark);
        if stream.low_watermark.is_none() && self.drained.back() != Some(&key) {
            self.drained.push_back(key);
        }
    }

    /// A stream that has reached its low watermark. It may have closed since.
    #[inline]
    pub(crate) fn next_drained(&mut self) -> Option<StreamKey> {
        self.drained.pop_front()
    }

    /// How many streams [`Connection::next_drained`] would return.
    #[inline]
    pub(crate) fn drained_streams(&self) -> usize {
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

/// Streams that the client does not read.
///
/// One connection may carry the calls of many clients, as a proxy's does. So the bytes that wait for their own stream's
/// window are *blocked*, and say nothing about the other streams. All other unsent bytes are the *backlog*.
///
/// The caller starts no calls while the backlog is large, and so limits the many small responses that it cannot budget
/// one by one. Those fit into the default window of a stream. If the client has chosen a smaller one, they could all be
/// blocked, so then complete responses stay in the backlog.
impl Connection {
    /// The part of [`Connection::unsent`] that waits for the socket or for the connection's window.
    #[inline]
    pub fn backlog(&self) -> usize {
        self.unsent() - self.blocked_bytes
    }

    /// The queued bytes of streams that have no window and have sent less than `min_bytes` in `timeout`. It visits all
    /// streams, and measures from one call to another, so it should be called at regular, long intervals.
    pub(crate) fn stalled_bytes(&mut self, min_bytes: usize, timeout: Duration, now: Instant) -> usize {
        self.stalled_streams(min_bytes, timeout, now).map(|(_, bytes)| bytes).sum()
    }

    /// The streams that `Connection::stalled_bytes` counts, each with its queued bytes. It measures only the
    /// streams that it has visited, so use it up.
    pub fn stalled_streams(
        &mut self,
        min_bytes: usize,
        timeout: Duration,
        now: Instant,
    ) -> impl Iterator<Item = (StreamKey, usize)> {
        (0..self.streams.entry_count()).filter_map(move |index| {
            let (key, stream) = self.streams.at(index);
            let queue = stream.queue.as_mut()?;
            let waited = now.saturating_duration_since(queue.last_progress(min_bytes, now));
            (stream.send_window <= 0 && waited >= timeout).then_some((key, queue.len()))
        })
    }

    /// Updates `blocked_bytes` for the stream at `index`. Sending shortens queue and window alike, so needs no update.
    pub(super) fn count_blocked(&mut self, index: u32) {
        let (_, stream) = self.streams.at(index);
        let Some(queue) = &mut stream.queue else { return };
        let window = stream.send_window.max(0) as usize;
        let may_be_blocked = stream.response == Response::Open || self.initial_send_window >= DEFAULT_WINDOW;
        let blocked = if may_be_blocked && queue.len() > window { queue.memory() - window } else { 0 };
        self.blocked_bytes = self.blocked_bytes + blocked - std::mem::replace(&mut queue.blocked, blocked);
    }
}

/// The response bytes of one stream that wait for flow control or for their turn.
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

#[cfg(test)]
mod tests {
    use super::super::{Config, Event, Fields};
    use super::*;
    use crate::http2::frame::{PREFACE, setting};

    const GET_ROOT: &[u8] = &[0x82, 0x86, 0x84];

    #[test]
    fn a_stream_without_window_is_stalled_while_another_makes_progress() {
        const BYTES: usize = 1 << 20;
        let (start, timeout) = (Instant::now(), Duration::from_secs(10));
        let mut connection = Connection::new(Config::default(), start);
        let mut exchange = |wire: &[u8], now| {
            let mut input = wire;
            while let Some(event) = connection.receive(&mut input, &mut Fields::default(), now).unwrap() {
                if let Event::Request { stream, .. } = event {
                    connection.send_data(stream, vec![0; 65_535 + BYTES].into());
                }
            }
            connection.schedule();
            connection.advance(connection.output().len());
            connection.stalled_bytes(1000, timeout, now)
        };
        let mut wire = PREFACE.to_vec();
        frame::write_settings(&[], &mut wire);
        frame::write_u32(kind::WINDOW_UPDATE, 0, 1 << 30, &mut wire);
        for stream in [1, 3] {
            frame::write(kind::HEADERS, flag::END_HEADERS, stream, GET_ROOT, &mut wire);
        }
        assert_eq!(exchange(&wire, start), 0);
        wire.clear();
        frame::write_u32(kind::WINDOW_UPDATE, 1, 1000, &mut wire);
        frame::write_u32(kind::WINDOW_UPDATE, 3, 1, &mut wire);
        assert_eq!(exchange(&wire, start + timeout / 2), 0);
        assert_eq!(exchange(&wire, start + timeout), BYTES - 2);
    }

    #[test]
    fn the_backlog_has_the_bytes_that_do_not_wait_for_their_own_stream() {
        const BYTES: usize = 100_000;
        let now = Instant::now();
        let mut connection = Connection::new(Config::default(), now);
        let mut backlog_after = |write: &dyn Fn(&mut Vec<u8>)| {
            let mut wire = Vec::new();
            write(&mut wire);
            let mut input = &wire[..];
            while let Some(event) = connection.receive(&mut input, &mut Fields::default(), now).unwrap() {
                if let Event::Request { stream, .. } = event {
                    connection.send_data(stream, vec![0; BYTES].into());
                    if stream.id() == 3 {
                        connection.finish(stream, None);
                    }
                }
            }
            connection.advance(connection.output().len());
            connection.backlog()
        };
        let window = |bytes| {
            move |wire: &mut Vec<u8>| frame::write_settings(&[(setting::INITIAL_WINDOW_SIZE, bytes)], wire)
        };
        let open =
            |id| move |wire: &mut Vec<u8>| frame::write(kind::HEADERS, flag::END_HEADERS, id, GET_ROOT, wire);
        let reset = |id| move |wire: &mut Vec<u8>| frame::write_u32(kind::RST_STREAM, id, 0, wire);
        backlog_after(&|wire| wire.extend(PREFACE));
        backlog_after(&window(10));
        assert_eq!(backlog_after(&open(1)), 10);
        assert_eq!(backlog_after(&open(3)), 10 + BYTES, "a complete response and a small window");
        assert_eq!(backlog_after(&window(70_000)), 2 * 70_000);
        assert_eq!(
            backlog_after(&|wire| frame::write_u32(kind::WINDOW_UPDATE, 1, 1 << 20, wire)),
            BYTES + 70_000
        );
        assert_eq!(backlog_after(&reset(3)), BYTES);
        assert_eq!(backlog_after(&reset(1)), 0);
    }
}
