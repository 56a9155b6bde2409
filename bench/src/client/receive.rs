//! Handles the server's frames. Any input leads to events or a [`CloseReason`], never to a panic.

use std::sync::Arc;
use std::time::Instant;

use net::http2::frame::{
    self, DEFAULT_FRAME_BYTES, FRAME_SIZES, Frame, HEADER_BYTES, Header, TooLong, flag, kind, setting,
};

use super::Failure;
use super::connection::{CONNECTION_WINDOW, CloseReason, Connection, MAX_HEADER_BYTES, STREAM_WINDOW};
use super::events::Events;
use super::known_blocks::BlockKind;
use super::stream::ResponseHeaders;

impl Connection {
    /// Processes received bytes and appends the resulting events.
    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        at: Instant,
        events: &mut Events,
    ) -> Result<(), CloseReason> {
        let mut rest = bytes;
        // Only the frame that spans two reads is copied: first its header, then its payload.
        while !self.partial_frame.is_empty() && !rest.is_empty() {
            let mut partial = std::mem::take(&mut self.partial_frame);
            let length = partial.first_chunk().map_or(0, |header| Header::decode(header).length);
            let (part, after) = rest.split_at(rest.len().min(HEADER_BYTES + length - partial.len()));
            partial.extend_from_slice(part);
            if self.frames(&partial, at, events)? == 0 {
                partial.clear();
            }
            (self.partial_frame, rest) = (partial, after);
        }
        let left = self.frames(rest, at, events)?;
        self.partial_frame.extend_from_slice(&rest[rest.len() - left..]);
        Ok(())
    }

    /// Processes the complete frames and returns the number of bytes left over.
    fn frames(&mut self, bytes: &[u8], at: Instant, events: &mut Events) -> Result<usize, CloseReason> {
        let mut rest = bytes;
        if !self.has_settings && bytes.starts_with(b"HTTP/1.") {
            return Err(CloseReason::Http1);
        }
        loop {
            while let Some(after) = self.whole_response(rest, at, events) {
                rest = after;
            }
            let frame = Frame::take(&mut rest, DEFAULT_FRAME_BYTES)
                .map_err(|TooLong| CloseReason::Protocol("a frame is larger than the maximum frame size"))?;
            let Some(frame) = frame else { return Ok(rest.len()) };
            self.frame(&frame, at, events)?;
        }
    }

    fn frame(&mut self, frame: &Frame<'_>, at: Instant, events: &mut Events) -> Result<(), CloseReason> {
        if !self.has_settings && (frame.kind != kind::SETTINGS || frame.has(flag::ACK)) {
            return Err(CloseReason::Protocol("the first frame is not SETTINGS"));
        }
        if self.partial_headers.is_some() && frame.kind != kind::CONTINUATION {
            return Err(CloseReason::Protocol("a header block is interrupted"));
        }
        let of_connection = matches!(frame.kind, kind::SETTINGS | kind::PING | kind::GOAWAY);
        let of_stream =
            matches!(frame.kind, kind::DATA | kind::HEADERS | kind::RST_STREAM | kind::CONTINUATION);
        if of_connection && frame.stream != 0 || of_stream && frame.stream == 0 {
            return Err(CloseReason::Protocol("a frame is on the wrong stream"));
        }
        if of_stream && !self.has_begun(frame.stream) {
            return Err(CloseReason::Protocol("a frame is on a stream that was never opened"));
        }
        match frame.kind {
            kind::DATA => self.data(frame, at, events),
            kind::HEADERS => self.headers(frame, at, events),
            kind::CONTINUATION => self.continuation(frame, at, events),
            kind::RST_STREAM => self.reset(frame, at, events),
            kind::SETTINGS => self.settings(frame),
            kind::PING => self.ping(frame),
            kind::GOAWAY => self.go_away(frame, at, events),
            kind::WINDOW_UPDATE => self.window_update(frame, at, events),
            kind::PUSH_PROMISE => {
                Err(CloseReason::Protocol("a PUSH_PROMISE frame, although push is disabled"))
            }
            kind::PRIORITY if frame.payload.len() != 5 => {
                Err(CloseReason::Protocol("a PRIORITY frame of wrong length"))
            }
            // Unknown frame types must be ignored.
            _ => Ok(()),
        }
    }

    fn has_begun(&self, id: u32) -> bool {
        // Streams start in id order, so all from the first queued one on are unknown to the server.
        id % 2 == 1 && id < self.waiting.front().copied().unwrap_or(self.next)
    }

    fn data(&mut self, frame: &Frame<'_>, at: Instant, events: &mut Events) -> Result<(), CloseReason> {
        let bytes = frame.unpadded().ok_or(CloseReason::Protocol("padding is longer than its frame"))?;
        let length = frame.payload.len() as i64;
        self.receive_window -= length;
        if self.receive_window < 0 {
            return Err(CloseReason::Protocol("more data than the connection's window allows"));
        }
        if self.receive_window < CONNECTION_WINDOW / 2 {
            let more = CONNECTION_WINDOW - self.receive_window;
            frame::write_u32(kind::WINDOW_UPDATE, 0, more as u32, &mut self.out);
            self.receive_window = CONNECTION_WINDOW;
        }
        let index = self.index;
        // Ignore data that was in flight when the stream was canceled or closed.
        let Some(stream) = self.streams.get_mut(&frame.stream) else { return Ok(()) };
        stream.receive_window -= length;
        if stream.receive_window < 0 {
            return Err(CloseReason::Protocol("more data than the stream's window allows"));
        }
        let tag = stream.tag;
        let taken = if stream.has_headers {
            stream.receive(bytes, |message| events.for_call(index, tag, at).message(message))
        } else {
            Err(Failure::Invalid("data before headers"))
        };
        let end_stream = frame.has(flag::END_STREAM);
        if let Err(failure) = taken {
            self.fail(frame.stream, failure, end_stream, at, events);
        } else if end_stream {
            self.fail(frame.stream, Failure::Invalid("grpc-status is missing"), end_stream, at, events);
        } else if stream.receive_window < STREAM_WINDOW / 2 {
            let more = STREAM_WINDOW - stream.receive_window;
            frame::write_u32(kind::WINDOW_UPDATE, frame.stream, more as u32, &mut self.out);
            stream.receive_window = STREAM_WINDOW;
        }
        Ok(())
    }

    fn headers(&mut self, frame: &Frame<'_>, at: Instant, events: &mut Events) -> Result<(), CloseReason> {
        let mut block = frame.unpadded().ok_or(CloseReason::Protocol("padding is longer than its frame"))?;
        if frame.has(flag::PRIORITY) {
            block = block.get(5..).ok_or(CloseReason::Protocol("a HEADERS frame of wrong length"))?;
        }
        if frame.has(flag::END_HEADERS) {
            return self.block(frame.stream, frame.has(flag::END_STREAM), block, at, events);
        }
        self.partial_headers = Some((frame.stream, frame.flags, block.to_vec()));
        Ok(())
    }

    fn continuation(
        &mut self,
        frame: &Frame<'_>,
        at: Instant,
        events: &mut Events,
    ) -> Result<(), CloseReason> {
        let Some((id, flags, mut block)) = self.partial_headers.take().filter(|(on, ..)| *on == frame.stream)
        else {
            return Err(CloseReason::Protocol("an unexpected CONTINUATION frame"));
        };
        block.extend_from_slice(frame.payload);
        // Empty frames do not count against the size limit, so they could continue forever.
        if block.len() > MAX_HEADER_BYTES || frame.payload.is_empty() && !frame.has(flag::END_HEADERS) {
            return Err(CloseReason::Protocol("an unterminated header block"));
        }
        if frame.has(flag::END_HEADERS) {
            return self.block(id, flags & flag::END_STREAM != 0, &block, at, events);
        }
        self.partial_headers = Some((id, flags, block));
        Ok(())
    }

    /// Handles a complete header block. It must be decoded even for a closed stream, because it changes the dynamic
    /// table.
    fn block(
        &mut self,
        id: u32,
        end_stream: bool,
        block: &[u8],
        at: Instant,
        events: &mut Events,
    ) -> Result<(), CloseReason> {
        let (mut head, generation) = (ResponseHeaders::default(), self.decoder.generation());
        if self.decoder.decode(block, |name, value| head.field(name, value))?.is_too_large {
            return Err(CloseReason::Protocol("headers are larger than 65536 bytes"));
        }
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        if !stream.has_headers {
            if head.status.is_some_and(|status| (100..200).contains(&status)) && !end_stream {
                return Ok(());
            }
            if let Err(failure) = head.check() {
                self.fail(id, failure, end_stream, at, events);
                return Ok(());
            }
            stream.has_headers = true;
            if !end_stream {
                self.known_blocks.remember(BlockKind::Headers, block, generation);
                return Ok(());
            }
        } else if !end_stream {
            self.fail(id, Failure::Invalid("trailers without END_STREAM"), end_stream, at, events);
            return Ok(());
        }
        match head.result() {
            Ok(()) => {
                self.known_blocks.remember(BlockKind::Trailers, block, generation);
                if let Some(stream) = self.close(id, true) {
                    stream.succeed(events.for_call(self.index, stream.tag, at));
                    self.recycle(stream);
                }
            }
            Err(failure) => self.fail(id, failure, end_stream, at, events),
        }
        Ok(())
    }

    fn fail(&mut self, id: u32, failure: Failure, server_is_done: bool, at: Instant, events: &mut Events) {
        let Some(stream) = self.close(id, server_is_done) else { return };
        match &mut self.awaiting_login {
            Some(calls) if failure.is_token_rejection() => calls.push((stream, failure)),
            _ => {
                events.for_call(self.index, stream.tag, at).failed(failure);
                self.recycle(stream);
            }
        }
    }

    fn reset(&mut self, frame: &Frame<'_>, at: Instant, events: &mut Events) -> Result<(), CloseReason> {
        let code = frame.u32().ok_or(CloseReason::Protocol("an RST_STREAM frame of wrong length"))?;
        if let Some(stream) = self.streams.get_mut(&frame.stream) {
            // A reset closes both directions.
            stream.end_sent = true;
            self.fail(frame.stream, Failure::Reset(code), true, at, events);
        }
        Ok(())
    }

    fn settings(&mut self, frame: &Frame<'_>) -> Result<(), CloseReason> {
        if frame.has(flag::ACK) {
            return if frame.payload.is_empty() {
                Ok(())
            } else {
                Err(CloseReason::Protocol("a SETTINGS acknowledgment has a payload"))
            };
        }
        let settings = frame.settings().ok_or(CloseReason::Protocol("a SETTINGS frame of wrong length"))?;
        for (name, value) in settings {
            match name {
                setting::HEADER_TABLE_SIZE => self.encoder.limit(value as usize),
                setting::ENABLE_PUSH if value != 0 => {
                    return Err(CloseReason::Protocol("a server must not enable push"));
                }
                setting::MAX_CONCURRENT_STREAMS => self.limits.streams = value,
                setting::INITIAL_WINDOW_SIZE => self.initial_window(i64::from(value))?,
                setting::MAX_FRAME_SIZE if FRAME_SIZES.contains(&value) => self.limits.frame = value as usize,
                setting::MAX_FRAME_SIZE => {
                    return Err(CloseReason::Protocol("an invalid maximum frame size"));
                }
                _ => {}
            }
        }
        self.has_settings = true;
        frame::write_header(0, kind::SETTINGS, flag::ACK, 0, &mut self.out);
        self.start_waiting();
        self.send_blocked();
        Ok(())
    }

    /// Applies a change of the initial window size to all open streams (RFC 9113, 6.9.2).
    fn initial_window(&mut self, window: i64) -> Result<(), CloseReason> {
        if window > frame::MAX_WINDOW {
            return Err(CloseReason::Protocol("a window that is too large"));
        }
        let change = window - self.limits.stream_window;
        self.limits.stream_window = window;
        for stream in self.streams.values_mut() {
            stream.send_window += change;
            if stream.send_window > frame::MAX_WINDOW {
                return Err(CloseReason::Protocol("a window that is too large"));
            }
        }
        Ok(())
    }

    fn ping(&mut self, frame: &Frame<'_>) -> Result<(), CloseReason> {
        if frame.payload.len() != 8 {
            return Err(CloseReason::Protocol("a PING frame of wrong length"));
        }
        if !frame.has(flag::ACK) {
            frame::write_header(8, kind::PING, flag::ACK, 0, &mut self.out);
            self.out.extend_from_slice(frame.payload);
        }
        Ok(())
    }

    fn go_away(&mut self, frame: &Frame<'_>, at: Instant, events: &mut Events) -> Result<(), CloseReason> {
        let Some((fixed, text)) = frame.payload.split_first_chunk::<8>() else {
            return Err(CloseReason::Protocol("a GOAWAY frame of wrong length"));
        };
        let last = u32::from_be_bytes([fixed[0], fixed[1], fixed[2], fixed[3]]) & 0x7fff_ffff;
        let code = u32::from_be_bytes([fixed[4], fixed[5], fixed[6], fixed[7]]);
        let cause = CloseReason::GoAway { code, text: String::from_utf8_lossy(text).into_owned() };
        let reason: Arc<str> = cause.to_string().into();
        // The connection accepts no new calls from here on.
        self.closing = Some(reason.clone());
        // The server may still respond on streams up to `last`. All other streams fail, and so do all queued ones.
        let rejected = self.streams.iter().filter(|(id, stream)| **id > last || stream.is_queued);
        let mut rejected: Vec<u32> = rejected.map(|(id, _)| *id).collect();
        rejected.sort_unstable();
        self.waiting.clear();
        for id in rejected {
            if let Some(stream) = self.streams.get_mut(&id) {
                stream.end_sent = true;
            }
            self.fail(id, Failure::Lost(reason.clone()), true, at, events);
        }
        Ok(())
    }

    fn window_update(
        &mut self,
        frame: &Frame<'_>,
        at: Instant,
        events: &mut Events,
    ) -> Result<(), CloseReason> {
        let more = frame.u32().ok_or(CloseReason::Protocol("a WINDOW_UPDATE frame of wrong length"))?;
        let more = i64::from(more & 0x7fff_ffff);
        if frame.stream == 0 {
            self.send_window += more;
            if more == 0 || self.send_window > frame::MAX_WINDOW {
                return Err(CloseReason::Protocol("an invalid window update"));
            }
        } else if !self.has_begun(frame.stream) {
            return Err(CloseReason::Protocol("a frame is on a stream that was never opened"));
        } else if let Some(stream) = self.streams.get_mut(&frame.stream) {
            stream.send_window += more;
            if more == 0 || stream.send_window > frame::MAX_WINDOW {
                self.fail(frame.stream, Failure::Invalid("an invalid window update"), false, at, events);
            }
        }
        self.send_blocked();
        Ok(())
    }
}
