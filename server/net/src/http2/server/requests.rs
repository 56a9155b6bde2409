//! Frames that carry requests: HEADERS, CONTINUATION and DATA.

use std::time::Duration;

use super::connection::{BlockStart, Connection, Shutdown};
use super::encoder::Headers;
use super::fields::Fields;
use super::streams::{ReceiveWindow, Response, StreamKey};
use super::{ConnectionError, Event};
use crate::http2::frame::{self, Frame, code, flag, kind};
use crate::http2::hpack::Decoded;

/// A header block of up to this many times the header limit gets a response. A longer one ends the connection.
const MAX_BLOCK_FACTOR: usize = 4;

const BAD_BLOCK: ConnectionError =
    ConnectionError { code: code::COMPRESSION_ERROR, reason: "invalid header block" };
const BAD_PADDING: ConnectionError = ConnectionError::protocol("padding is longer than its frame");

impl Connection {
    /// Asks that later requests with the headers of the last [`Event::Request`] arrive as [`Event::RepeatedRequest`].
    /// Returns their number, which is below [`REMEMBERED_HEADS`](super::REMEMBERED_HEADS) and replaces its earlier
    /// meaning. `None` if the headers cannot be recognized.
    pub fn remember_head(&mut self) -> Option<usize> {
        self.repeated.remember()
    }

    /// Lets requests arrive as [`Event::RepeatedRequest`] although their `grpc-timeout` differs, if `parse` accepts it.
    /// The header limit then ignores the few bytes by which it may be longer.
    pub fn recognize_other_timeouts(&mut self, parse: fn(&[u8]) -> Option<Duration>) {
        self.repeated.parse_timeout = Some(parse);
    }

    /// The timeout of the last [`Event::RepeatedRequest`]. `None` if it is that of the remembered head.
    #[inline]
    pub fn repeated_timeout(&self) -> Option<Duration> {
        self.repeated.timeout
    }

    /// Gives the receive windows back for request bytes that the caller has consumed.
    #[inline]
    pub fn release(&mut self, key: StreamKey, bytes: usize) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        let bytes = bytes.min(stream.held as usize) as u32;
        let held_by_stream = bytes.min(stream.held_by_stream);
        stream.held -= bytes;
        stream.held_by_stream -= held_by_stream;
        if !stream.remote_closed
            && let Some(increment) = stream.receive_window.release(bytes)
        {
            frame::write_u32(kind::WINDOW_UPDATE, key.id(), increment, self.output.frames());
        }
        self.release_connection_window(bytes - held_by_stream);
    }

    /// Gives only the connection's window back for the bytes that the caller has not consumed, so that they delay no
    /// other stream. The caller must limit their sum.
    pub(crate) fn release_for_other_streams(&mut self, key: StreamKey) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        let bytes = stream.held - std::mem::replace(&mut stream.held_by_stream, stream.held);
        self.release_connection_window(bytes);
    }

    /// Like [`Connection::receive`], but only for a valid DATA frame of this stream whose payload `accept` takes.
    /// Otherwise nothing changes. A caller can so handle a request together with its headers.
    #[inline]
    pub fn receive_data_if<'i, R>(
        &mut self,
        key: StreamKey,
        input: &mut &'i [u8],
        accept: impl FnOnce(&'i [u8]) -> Option<R>,
    ) -> Option<R> {
        let mut rest = *input;
        let frame = Frame::take(&mut rest, frame::DEFAULT_FRAME_BYTES).ok()??;
        let (stream, length) = (self.streams.get_mut(key)?, frame.payload.len() as u32);
        let is_plain =
            frame.kind == kind::DATA && frame.stream == key.id() && !frame.has(flag::PADDED) && length > 0;
        let is_expected = !stream.remote_closed
            && stream.response == Response::Open
            && stream.expected_bytes.is_none()
            && self.partial_block.is_none();
        if !(is_plain
            && is_expected
            && stream.receive_window.allows(length)
            && self.receive_window.allows(length))
        {
            return None;
        }
        let accepted = accept(frame.payload)?;
        stream.receive_window.take(length);
        self.receive_window.take(length);
        stream.held += length;
        stream.remote_closed = frame.has(flag::END_STREAM);
        self.floods.progress();
        self.release(key, 0);
        *input = rest;
        Some(accepted)
    }

    #[inline]
    pub(super) fn on_headers(
        &mut self,
        frame: &Frame<'_>,
        fields: &mut Fields,
    ) -> Result<Event<'static>, ConnectionError> {
        if frame.stream.is_multiple_of(2) {
            return Err(ConnectionError::protocol("HEADERS on a stream that a client cannot open"));
        }
        let mut block = frame.unpadded().ok_or(BAD_PADDING)?;
        let mut start = BlockStart {
            id: frame.stream,
            end_stream: frame.has(flag::END_STREAM),
            depends_on_itself: false,
        };
        if frame.has(flag::PRIORITY) {
            let priority;
            (priority, block) =
                block.split_first_chunk().ok_or(ConnectionError::frame_size("HEADERS is too short"))?;
            start.depends_on_itself = dependency(priority) == frame.stream && !self.is_lenient;
        }
        if !frame.has(flag::END_HEADERS) {
            self.partial_block = Some(Box::new((start, block.to_vec())));
            return Ok(Event::Handled);
        }
        self.on_block(start, block, fields)
    }

    /// Handles any frame that arrives within a header block, and CONTINUATION outside of one.
    pub(super) fn on_continuation(
        &mut self,
        frame: &Frame<'_>,
        fields: &mut Fields,
    ) -> Result<Event<'static>, ConnectionError> {
        let continues = |start: BlockStart| frame.kind == kind::CONTINUATION && frame.stream == start.id;
        let Some(mut partial) = self.partial_block.take().filter(|partial| continues(partial.0)) else {
            return Err(ConnectionError::protocol("a header block is interrupted or has no start"));
        };
        self.floods.control_frames(1, self.now)?;
        let (start, block) = &mut *partial;
        block.extend_from_slice(frame.payload);
        let max_bytes = (self.config.max_header_bytes as usize).max(frame::DEFAULT_FRAME_BYTES);
        if block.len() > MAX_BLOCK_FACTOR * max_bytes {
            return Err(ConnectionError::flood("header_block_too_large"));
        }
        if frame.has(flag::END_HEADERS) {
            return self.on_block(*start, block, fields);
        }
        self.partial_block = Some(partial);
        Ok(Event::Handled)
    }

    #[inline]
    fn on_block(
        &mut self,
        start: BlockStart,
        block: &[u8],
        fields: &mut Fields,
    ) -> Result<Event<'static>, ConnectionError> {
        let BlockStart { id, end_stream, depends_on_itself } = start;
        if id <= self.last_stream {
            let is_valid = !self.decode(block, fields)?.is_too_large && fields.is_valid_trailers();
            return self.on_trailers(start, is_valid);
        }
        let head = self.repeated.find(block, &mut self.decoder).map_err(|_| BAD_BLOCK)?;
        // Even a block that is rejected must be decoded, because it may change the dynamic table.
        let Decoded { is_too_large, changed_table } = match head {
            Some(_) => Decoded { is_too_large: false, changed_table: false },
            None => self.decode(block, fields)?,
        };
        self.last_stream = id;
        if self.is_after_goaway(id) {
            return self.ignore_frame();
        }
        if self.streams.len() >= self.config.max_concurrent_streams as usize {
            return self.stream_error(id, code::REFUSED_STREAM);
        }
        if depends_on_itself {
            return self.stream_error(id, code::PROTOCOL_ERROR);
        }
        if let Some(head) = head {
            return Ok(Event::RepeatedRequest { stream: self.open(start, None), head, end_stream });
        }
        if is_too_large {
            self.floods.stream_error(self.now)?;
            let stream = self.open(start, None);
            self.finish(stream, Some(Headers::Fields(&[(b":status", b"431")])));
            return Ok(Event::Handled);
        }
        let length = fields.content_length().filter(|_| !self.is_lenient);
        let is_valid = if self.is_lenient { fields.is_usable_request() } else { fields.is_valid_request() };
        if !is_valid || end_stream && length.is_some_and(|length| length > 0) {
            return self.stream_error(id, code::PROTOCOL_ERROR);
        }
        match length {
            None if changed_table => self.repeated.offer_entries(),
            None => self.repeated.offer(block),
            Some(_) => {}
        }
        Ok(Event::Request { stream: self.open(start, length), end_stream })
    }

    fn decode(&mut self, block: &[u8], fields: &mut Fields) -> Result<Decoded, ConnectionError> {
        self.repeated.withdraw_offer();
        fields.clear();
        let decoded =
            self.decoder.decode(block, |name, value| fields.push(name, value)).map_err(|_| BAD_BLOCK)?;
        if decoded.changed_table {
            self.repeated.forget_blocks();
        }
        Ok(decoded)
    }

    #[inline]
    fn open(&mut self, start: BlockStart, content_length: Option<u64>) -> StreamKey {
        self.floods.progress();
        let (key, stream) = self.streams.insert(start.id);
        stream.remote_closed = start.end_stream;
        stream.send_window = self.initial_send_window;
        stream.receive_window = ReceiveWindow::new(self.config.stream_window);
        stream.expected_bytes = content_length;
        key
    }

    fn on_trailers(&mut self, start: BlockStart, is_valid: bool) -> Result<Event<'static>, ConnectionError> {
        let Some((key, stream)) = self.streams.find(start.id) else {
            if self.is_ignored(start.id) {
                return self.ignore_frame();
            }
            return Err(ConnectionError::protocol("HEADERS on a closed stream"));
        };
        if stream.remote_closed {
            return self.stream_error(start.id, code::STREAM_CLOSED);
        }
        let is_short = stream.expected_bytes.is_some_and(|rest| rest > 0);
        if !start.end_stream || start.depends_on_itself || is_short || !is_valid {
            return self.stream_error(start.id, code::PROTOCOL_ERROR);
        }
        stream.remote_closed = true;
        if stream.response == Response::Open {
            return Ok(Event::Data { stream: key, data: &[], end_stream: true });
        }
        self.discard(key);
        Ok(Event::Handled)
    }

    #[inline]
    pub(super) fn on_data<'i>(&mut self, frame: &Frame<'i>) -> Result<Event<'i>, ConnectionError> {
        if frame.stream == 0 {
            return Err(ConnectionError::protocol("DATA without a stream"));
        }
        let data = frame.unpadded().ok_or(BAD_PADDING)?;
        let (length, end_stream) = (frame.payload.len() as u32, frame.has(flag::END_STREAM));
        if !self.receive_window.take(length) {
            return Err(ConnectionError::flow_control("DATA exceeds the connection's window"));
        }
        if !data.is_empty() {
            self.floods.progress();
        } else if !end_stream {
            self.floods.control_frames(1, self.now)?;
        }
        let Some((key, stream)) = self.streams.find(frame.stream) else {
            return self.reject_data(frame, code::STREAM_CLOSED);
        };
        if stream.remote_closed {
            return self.reject_data(frame, code::STREAM_CLOSED);
        }
        if !stream.receive_window.take(length) {
            return self.reject_data(frame, code::FLOW_CONTROL_ERROR);
        }
        if let Some(expected) = &mut stream.expected_bytes {
            match expected.checked_sub(data.len() as u64) {
                Some(rest) if rest == 0 || !end_stream => *expected = rest,
                _ => return self.reject_data(frame, code::PROTOCOL_ERROR),
            }
        }
        stream.held += length;
        stream.remote_closed = end_stream;
        if stream.response != Response::Open {
            self.discard(key);
            return Ok(Event::Handled);
        }
        // Even without padding, an update may have become due, because the client has less window left.
        self.release(key, frame.payload.len() - data.len());
        Ok(Event::Data { stream: key, data, end_stream })
    }

    #[cold]
    fn reject_data(&mut self, frame: &Frame<'_>, code: u32) -> Result<Event<'static>, ConnectionError> {
        self.release_connection_window(frame.payload.len() as u32);
        if self.streams.find(frame.stream).is_none()
            && (self.is_idle(frame.stream) || self.is_ignored(frame.stream))
        {
            return self.ignore_frame();
        }
        self.stream_error(frame.stream, code)
    }

    /// Drops what has arrived on a stream that the caller has finished.
    fn discard(&mut self, key: StreamKey) {
        match self.streams.get(key) {
            Some(stream) if stream.remote_closed && stream.response == Response::Sent => {
                self.close(key);
            }
            _ => self.release(key, usize::MAX),
        }
    }

    /// Whether the client may have sent frames on this closed stream before it learned of the end.
    fn is_ignored(&self, id: u32) -> bool {
        self.is_after_goaway(id) || self.recent_resets.contains(&id)
    }

    #[inline]
    fn is_after_goaway(&self, id: u32) -> bool {
        matches!(self.shutdown, Shutdown::After(last) if id > last)
    }
}

/// The stream that priority fields depend on.
pub(super) fn dependency(&[a, b, c, d, _weight]: &[u8; 5]) -> u32 {
    u32::from_be_bytes([a & 0x7f, b, c, d])
}
